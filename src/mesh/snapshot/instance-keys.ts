/**
 * Derives the keys of the endpoints behind a mesh gateway (catalog/keyed-instances.ts). The exporter and its gateways each derive them from
 * the same endpoints, so a snapshot needs no keys. The derivation must stay the same in all releases.
 */
import { sha256 } from '../../lib/text/sha256.ts'
import { keyedLimits } from '../catalog/keyed-instances.ts'
import type { Endpoint } from './snapshot.ts'

export function instanceKeyOf({ id }: Pick<Endpoint, 'id'>): string {
  return sha256(id).slice(0, keyedLimits.keyLength)
}

const indexes = new WeakMap<readonly Endpoint[], ReadonlyMap<string, Endpoint>>()

/** Returns the healthy endpoints of a list, by key. */
export function keyedEndpoints(endpoints: readonly Endpoint[]): ReadonlyMap<string, Endpoint> {
  let index = indexes.get(endpoints)
  if (index === undefined) {
    index = new Map(endpoints.filter(each => each.healthy).map(each => [instanceKeyOf(each), each]))
    indexes.set(endpoints, index)
  }
  return index
}
