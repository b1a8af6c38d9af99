/** Warns of a route, split, redirect, failover or group member that names a peer which does not exist. That is no error, because the peering may follow. */
import { nearName } from '../../lib/text/near-name.ts'
import { shellWord } from '../../lib/text/shell-word.ts'
import type { ConfigEntry } from '../config/config-entry.ts'

const maxNotes = 5

/**
 * `peers` returns the names of all peerings, or undefined if the writer may not read them. A group may list this cluster's `datacenter`, so
 * that all members can have the same entry.
 */
export function unknownPeerNotes(entry: ConfigEntry, peers: () => readonly string[] | undefined, datacenter?: string): string[] {
  const named = new Set(targetsOf(entry).flatMap(each => each?.peer?.toLowerCase() || []))
  if (entry.kind === 'sameness-group' && datacenter) named.delete(datacenter)
  const known = named.size === 0 ? undefined : peers()
  if (known === undefined) return []
  return [...named]
    .filter(peer => !known.includes(peer))
    .slice(0, maxNotes)
    .map(peer => {
      const near = nearName(peer, known)
      const advice = near === undefined ? '"isthmus peering list" shows the names' : `did you mean ${shellWord(near)}?`
      return `there is no peering ${shellWord(peer)} yet, so no call can go there; ${advice}`
    })
}

type Target = Partial<Record<'service' | 'peer' | 'partition', string | undefined>>

export function targetsOf(entry: ConfigEntry): readonly (Target | undefined)[] {
  if (entry.kind === 'service-router') return (entry.routes ?? []).map(each => each.destination)
  if (entry.kind === 'service-splitter') return entry.splits ?? []
  if (entry.kind === 'sameness-group') return entry.members
  if (entry.kind !== 'service-resolver') return []
  return [
    entry.redirect,
    ...Object.values(entry.failover ?? {}).flatMap((each): Target[] => (each.targets?.length ? each.targets : [each])),
  ]
}
