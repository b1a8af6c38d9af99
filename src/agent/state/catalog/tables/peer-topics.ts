/**
 * Topics (change notifications) for one peer's part of the exports and intentions. One entry may name a thousand peers, and a change for
 * one peer must not wake the readers for all others. These topics have the same index as the config entries of their kind, or as the
 * sameness groups or the revocations if that is higher.
 */
import { isSameJson } from '../../../../lib/collections/same-json.ts'
import { withChangedPeers } from '../../../../mesh/config/changed-peers.ts'
import type { ConfigEntry } from '../../../../mesh/config/config-entry.ts'
import type { Topics } from './topics.ts'
import { isInAuditMode } from '../../../../mesh/authorization/intention-sources.ts'
import { membersOnlyIn, type SamenessGroup } from '../../../../mesh/config/sameness-group.ts'

/** Topic name prefix for each kind of config entry. */
const classes = { 'exported-services': 'peer-exports', 'service-intentions': 'peer-intentions' } as const

export function peerTopic(kind: keyof typeof classes, peer: string): string {
  return `${classes[kind]}/${peer}`
}

export const revocationTopic = 'revocation'
/** Changes when a revocation begins or ceases to withhold an export. */
export const withheldTopic = 'withheld/exports'

export function delegatePeerTopics(topics: Topics, hasRevocations: () => boolean): void {
  const ofGroups = () => topics.indexOf('config/sameness-group')
  // Under a revocation, any config entry may decide what a peer gets.
  const ofRevocations = () => Math.max(topics.indexOf(revocationTopic), hasRevocations() ? topics.indexOf('config') : 1)
  for (const [kind, className] of Object.entries(classes))
    topics.delegate(className, () => Math.max(topics.indexOf(`config/${kind}`), ofGroups(), ofRevocations()))
  topics.delegate('withheld', ofRevocations)
  topics.delegate('failover', ofGroups)
}

export const defaultGroupTopic = 'failover/default-group'

/** Wakes the readers for the peers that have joined or left a sameness group, and those of the default group if it is that. */
export function touchGroupTopics(topics: Topics, [before, after]: readonly (SamenessGroup | undefined)[], partition: string): void {
  if (before?.defaultForFailover || after?.defaultForFailover) topics.touch(defaultGroupTopic)
  for (const { peer } of [...membersOnlyIn(before, after, partition), ...membersOnlyIn(after, before, partition)])
    for (const className of peer ? Object.values(classes) : []) topics.touch(`${className}/${peer}`)
}

/** Wakes the readers for each peer whose part of the entry changed. Call it for every change of a config entry. */
export function touchPeerTopics(topics: Topics, before: ConfigEntry | undefined, after: ConfigEntry | undefined): void {
  const kind = (before ?? after)?.kind
  if (kind !== 'exported-services' && kind !== 'service-intentions') return
  const [one, other] = withAffectedPeers(before, after)
  const [old, now] = [partsByPeer(one), partsByPeer(other)]
  for (const [peer, parts] of now) if (!isSameJson(parts, old.get(peer))) topics.touch(peerTopic(kind, peer))
  for (const peer of old.keys()) if (!now.has(peer)) topics.touch(peerTopic(kind, peer))
}

/** Like `withChangedPeers`, but keeps all peers if a setting of the whole entry has changed. */
export function withAffectedPeers<Entry extends ConfigEntry | undefined>(before: Entry, after: Entry): [Entry, Entry] {
  const settingsOf = (entry: Entry) => entry?.kind === 'service-intentions' && [entry.jwt, isInAuditMode(entry)]
  return isSameJson(settingsOf(before), settingsOf(after)) ? withChangedPeers(before, after) : [before, after]
}

function partsByPeer(entry: ConfigEntry | undefined): Map<string, unknown[]> {
  const parts = new Map<string, unknown[]>()
  const add = (peer: string | undefined, part: unknown) => peer && (parts.get(peer)?.push(part) ?? parts.set(peer, [part]))
  if (entry?.kind === 'exported-services')
    for (const { name, consumers } of entry.services) for (const { peer } of consumers) add(peer, name)
  if (entry?.kind === 'service-intentions') for (const source of entry.sources) add(source.peer, [entry.jwt, isInAuditMode(entry), source])
  return parts
}
