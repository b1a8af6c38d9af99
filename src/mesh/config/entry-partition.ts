/**
 * Admin partitions in config entries. A stored entry never names its own partition, neither at the top level nor in intention sources,
 * upstream overrides or the services of gateways. A stored `partition` field therefore always names another partition.
 */
import { otherPartition, partitionNameProblem } from '../names/partition-name.ts'
import type { ConfigEntry } from './config-entry.ts'

export function isPartitionKey(key: string, value: unknown): value is string {
  return key.toLowerCase() === 'partition' && typeof value === 'string'
}

/** The top-level `Partition` of an entry that is not parsed yet, in lower case; undefined if it names none. */
export function partitionOfEntry(document: unknown): string | undefined {
  if (typeof document !== 'object' || document === null) return undefined
  for (const [key, value] of Object.entries(document)) if (isPartitionKey(key, value) && value !== '') return value.toLowerCase()
  return undefined
}

/** Returns the reason why a `Partition` field is invalid, or undefined if it is valid or empty. The partition need not exist. */
export function partitionProblem(given: string | undefined): string | undefined {
  return given ? partitionNameProblem(given.toLowerCase()) : undefined
}

/** Removes the `partition` field from `member` if it names the partition `own`. */
export function relativeTo<T extends { partition?: string | undefined }>(member: T, own: string): T {
  if (member.partition === undefined) return member
  const { partition: given, ...rest } = member
  const partition = otherPartition(given, own)
  return (partition === undefined ? rest : { ...rest, partition }) as T
}

export function withoutOwnPartition(entry: ConfigEntry, own: string): ConfigEntry {
  const relative = <T extends { partition?: string | undefined }>(members: T[]) => members.map(each => relativeTo(each, own))
  switch (entry.kind) {
    case 'service-intentions':
      return { ...entry, sources: relative(entry.sources) }
    case 'service-defaults': {
      const overrides = entry.upstreamConfig?.overrides
      return overrides ? { ...entry, upstreamConfig: { ...entry.upstreamConfig, overrides: relative(overrides) } } : entry
    }
    case 'ingress-gateway':
      return { ...entry, listeners: entry.listeners?.map(each => ({ ...each, services: relative(each.services) })) ?? null }
    case 'http-route':
      return { ...entry, rules: entry.rules?.map(each => ({ ...each, services: relative(each.services) })) ?? null }
    case 'tcp-route':
      return { ...entry, services: entry.services && relative(entry.services) }
    default:
      return entry
  }
}
