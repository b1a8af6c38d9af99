/** Adds a source to a service-intentions entry and returns the whole entry, because writing an entry replaces the previous one. */
import { shellWord } from '../../lib/text/shell-word.ts'

/** A service-intentions entry in the API's form. */
export interface IntentionsEntry {
  Kind?: string
  Name?: string
  Sources?: readonly IntentionsSource[] | null
  [member: string]: unknown
}

export interface IntentionsSource {
  Name?: string
  Peer?: string
  Partition?: string
  [member: string]: unknown
}

/** Members that the agent sets. */
const ofEntry = new Set(['CreateIndex', 'ModifyIndex', 'Hash', 'Partition', 'Namespace'])
const ofSource = new Set(['Precedence', 'Type', 'Namespace', 'LegacyID', 'LegacyCreateTime', 'LegacyUpdateTime', 'LegacyMeta'])

/** Replaces the source if the entry has it already. */
export function entryWithSource(entry: IntentionsEntry | undefined, destination: string, source: IntentionsSource): string {
  const isOther = (each: IntentionsSource) =>
    each['SamenessGroup'] || each.Name !== source.Name || (each.Peer ?? '') !== (source.Peer ?? '') || each.Partition !== source.Partition
  const others = (entry?.Sources ?? []).filter(isOther).map(each => without(each, ofSource))
  return JSON.stringify({
    Kind: 'service-intentions',
    Name: destination,
    ...(entry && without(entry, ofEntry)),
    Sources: [...others, source],
  })
}

/** Returns the `share` or `unshare` command, which is the shorter way to allow or deny a peer's caller. */
export function shareCommand(action: 'allow' | 'deny', caller: string, destination: string): string {
  return `isthmus ${action === 'allow' ? 'share' : 'unshare'} ${shellWord(destination)} --with ${shellWord(caller)}`
}

function without(members: Readonly<Record<string, unknown>>, names: ReadonlySet<string>): Record<string, unknown> {
  return Object.fromEntries(Object.entries(members).filter(([name]) => !names.has(name)))
}
