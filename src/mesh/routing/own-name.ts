/**
 * The members of a sameness group may share their files, so a cluster's entries can name that cluster as a peer. Such a name is no peer: a
 * route or split to it is local, and reports leave it out.
 */
import type { ConfigEntry } from '../config/config-entry.ts'
import type { SamenessGroup } from '../config/sameness-group.ts'
import { isSameName } from '../names/service-name.ts'

/** The facts that decide whether a name is the cluster's own. Without an agent, no peering is known. */
export interface Membership {
  groups?: (() => readonly SamenessGroup[]) | undefined
  hasPeering?: ((name: string) => boolean) | undefined
}

/** True if the peer has the name of this datacenter, a sameness group lists it, and no peering has it. Nothing is read for other names. */
export function isOwnName(peer: string | undefined, datacenter: string, { groups, hasPeering }: Membership): boolean {
  if (!peer || !isSameName(peer, datacenter)) return false
  const name = peer.toLowerCase()
  return groups?.().some(({ members }) => members.some(each => each.peer === name)) === true && hasPeering?.(name) !== true
}

/** Returns a router or splitter without the cluster's own name in its destinations, and any other entry as it is. */
export function withoutOwnName(entry: ConfigEntry, datacenter: string, membership: Membership): ConfigEntry {
  const local = <To extends { peer?: string | undefined }>(to: To): To =>
    isOwnName(to.peer, datacenter, membership) ? { ...to, peer: undefined } : to
  if (entry.kind === 'service-splitter') return { ...entry, splits: entry.splits?.map(local) }
  if (entry.kind !== 'service-router') return entry
  return { ...entry, routes: entry.routes?.map(each => ({ ...each, destination: each.destination && local(each.destination) })) }
}
