/**
 * Lists the guests of a partition, for problem reports, metrics and the reports of the CA. A guest is a partner that runs no mesh, and
 * calls shared services over HTTPS with client certificates.
 */
import { listed } from '../../../lib/text/listed.ts'
import type { Guest } from '../../../mesh/peering/guest.ts'
import { hasEnded, type StoredPeering } from '../../../mesh/peering/peering.ts'
import type { Tables } from './tables/tables.ts'

export type GuestPeering = StoredPeering & { guest: Guest }

export function guestsOf(tables: Tables): GuestPeering[] {
  return tables.peerings().value.filter((each): each is GuestPeering => each.guest !== undefined && !hasEnded(each))
}

/**
 * Returns the names of the guests that verify the mesh gateways with a root of the cluster's CA. A guest gets a new root only if the
 * operator sends it one.
 */
export function guestsTrustingRoots(tables: Tables): string[] {
  return tables.configEntry('mesh', 'mesh').value?.guests?.certificate ? [] : guestsOf(tables).map(each => each.name)
}

/** Returns a text such as `the guests acme, globex`. */
export function namedGuests(given: readonly string[]): string {
  const names = [...new Set(given)]
  return `the guest${names.length > 1 ? 's' : ''} ${listed(names)}`
}
