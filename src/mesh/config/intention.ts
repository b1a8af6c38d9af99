/**
 * Intentions in the API's form: one object for each source of a service-intentions entry, which is what is stored. Requests are authorized
 * in mesh/authorization/authorize.ts.
 */
import * as z from 'zod'
import { JwtRequirement, Permission, type IntentionSource, type ServiceIntentions } from './intention-entry.ts'
import { compareText } from '../../lib/collections/order.ts'
import { withMeta } from '../../lib/shape.ts'
import { decidingSource, isSameName } from '../names/service-name.ts'
import { defaultPartition } from '../names/partition-name.ts'

export const Intention = z.object({
  /** Only intentions created with an id have dates. */
  createdAt: z.string().optional(),
  updatedAt: z.string().optional(),
  id: z.string().optional(),
  description: z.string().optional(),
  sourceNs: withMeta(z.string().default('default'), { wire: 'SourceNS' }),
  sourceName: z.string().default(''),
  destinationNs: withMeta(z.string().default('default'), { wire: 'DestinationNS' }),
  destinationName: z.string().default(''),
  /** Set for a source in another partition. API responses may name both partitions: see `withPartitions`. */
  sourcePartition: z.string().optional(),
  destinationPartition: z.string().optional(),
  sourcePeer: z.string().optional(),
  sourceSamenessGroup: z.string().optional(),
  sourceType: z.string().default('consul'),
  action: z.string().optional(),
  permissions: z.array(Permission).optional(),
  /** JWT requirement of the whole entry, not of this source alone. */
  jwt: JwtRequirement.optional(),
  meta: z.record(z.string(), z.string()).optional(),
  precedence: z.number().int().default(0),
  createIndex: z.number().default(0),
  modifyIndex: z.number().default(0),
})
export type Intention = z.infer<typeof Intention>

/** Precedence of an intention: 9 for exact to exact, 8 for `*` to exact, 6 for exact to `*`, 5 for `*` to `*`. The peer has no effect. */
export function precedenceOf(source: string, destination: string): number {
  return (destination === '*' ? 6 : 9) - (source === '*' ? 1 : 0)
}

/** Highest precedence first; ties by peer, partition, source and destination. */
export function compareIntentions(a: Intention, b: Intention): number {
  return (
    b.precedence - a.precedence ||
    compareText(a.sourcePeer ?? '', b.sourcePeer ?? '') ||
    compareText(a.sourcePartition ?? '', b.sourcePartition ?? '') ||
    compareText(a.sourceName, b.sourceName) ||
    compareText(a.destinationName, b.destinationName)
  )
}

/** The intentions of one entry, in its order. */
export function intentionsOf(entry: ServiceIntentions): Intention[] {
  return entry.sources.map(source => ({
    createdAt: source.legacyCreateTime,
    updatedAt: source.legacyUpdateTime,
    id: source.legacyId,
    description: source.description,
    sourceNs: 'default',
    sourceName: source.name,
    destinationNs: 'default',
    destinationName: entry.name,
    ...(source.partition && { sourcePartition: source.partition }),
    sourcePeer: source.peer,
    ...(source.samenessGroup && { sourceSamenessGroup: source.samenessGroup }),
    sourceType: source.type,
    action: source.action,
    permissions: source.permissions,
    jwt: entry.jwt,
    meta: source.legacyMeta ?? entry.meta,
    precedence: source.precedence,
    createIndex: entry.createIndex,
    modifyIndex: entry.modifyIndex,
  }))
}

/** Adds both partitions to an intention for an API response, unless it concerns only `default`. A source in a peer or a group has no partition. */
export function withPartitions(intention: Intention, own: string): Intention {
  const { sourcePartition = own, sourcePeer, sourceSamenessGroup } = intention
  if (own === defaultPartition && sourcePartition === own) return intention
  return { ...intention, ...(!sourcePeer && !sourceSamenessGroup && { sourcePartition }), destinationPartition: own }
}

/** The intentions of all entries, by precedence. */
export function listIntentions(entries: readonly ServiceIntentions[]): Intention[] {
  return entries.flatMap(intentionsOf).sort(compareIntentions)
}

/**
 * Returns all intentions that apply to a service as destination or as source, by precedence. Sources in peers do not match. Pass
 * `partition` for a source in another partition.
 */
export function matchIntentions(
  entries: readonly ServiceIntentions[],
  by: 'source' | 'destination',
  name: string,
  partition?: string,
): Intention[] {
  const isMatch = (value: string) => value === '*' || isSameName(value, name)
  if (by === 'destination') return listIntentions(entries.filter(entry => isMatch(entry.name)))
  const isSource = (each: IntentionSource) => !each.peer && each.partition === partition && isMatch(each.name)
  return listIntentions(entries.map(entry => ({ ...entry, sources: entry.sources.filter(isSource) })))
}

/**
 * Returns the intention that decides between two services of this cluster, or undefined if the default applies. Pass `partition` for a
 * source in another partition.
 */
export function decidingIntention(
  entries: readonly ServiceIntentions[],
  source: string,
  destination: string,
  defaultAction: 'allow' | 'deny',
  partition?: string,
): Intention | undefined {
  const concerned = entries.filter(({ name }) => name === '*' || isSameName(name, destination))
  const local = matchIntentions(concerned, 'source', source, partition)
  return decidingFor(source, local, defaultAction)
}

/**
 * Returns the intention that decides for a caller of any cluster, or undefined if the default applies. Pass the intentions for the
 * destination and the caller's cluster, in descending precedence.
 */
export function decidingFor(caller: string, intentions: readonly Intention[], defaultAction: 'allow' | 'deny'): Intention | undefined {
  const wildcard = intentions.findIndex(each => each.sourceName === '*')
  const otherwise = intentions[wildcard]
  const named = intentions
    .slice(0, wildcard === -1 ? undefined : wildcard)
    .filter(each => isSameName(each.sourceName, caller))
    .map(each => ({ name: each.sourceName, precedence: each.precedence, action: each.action, permissions: each.permissions, each }))
  const isOpen = otherwise === undefined ? defaultAction === 'allow' : isPlainAllow(otherwise)
  return decidingSource(caller, named, isOpen)?.each ?? otherwise
}

/** True if the intention allows every request. Permissions cannot be checked without a request, so they count as not allowed. */
export function isPlainAllow({ permissions = [], action }: Intention): boolean {
  return permissions.length === 0 && action === 'allow'
}

/** Computes the result of `GET /v1/connect/intentions/check`. */
export function isConnectionAllowed(
  entries: readonly ServiceIntentions[],
  source: string,
  destination: string,
  defaultAction: 'allow' | 'deny',
  partition?: string,
): boolean {
  const intention = decidingIntention(entries, source, destination, defaultAction, partition)
  return intention ? isPlainAllow(intention) : defaultAction === 'allow'
}
