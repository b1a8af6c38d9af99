/**
 * Virtual addresses from 240.0.0.1 upward, one for each local service with mesh endpoints, and for each name that a peer exports. Each
 * address has its own key, so that two processes cannot assign it twice. That key, the reservation, stays when the service goes, so a name
 * that returns gets its address again, and no other name ever does.
 */
import { randomInt } from 'node:crypto'
import type { NodeService } from '../../../mesh/catalog/service.ts'
import { isHostOfUp } from '../../../mesh/catalog/single-host.ts'
import type { UpstreamName } from '../../../mesh/snapshot/snapshot.ts'
import type { Compare, Op } from '../store/store.ts'
import { putRecord, type Proposal } from './commit.ts'
import { keys } from './keys.ts'
import type { VirtualIp } from './records.ts'
import { addressOf, maxOffset, offsetOf } from './tables/reservation-table.ts'
import type { Tables } from './tables/tables.ts'

export const virtualAddressTag = 'consul-virtual'

/** Adds the virtual address to a service under the tag that clients read. */
export function withVirtualAddress(service: NodeService, address: string): NodeService {
  const tag = { address, port: service.port ?? 0 }
  return { ...service, taggedAddresses: { ...service.taggedAddresses, [virtualAddressTag]: tag } }
}

/** Limits the records that a peer can leave behind by exporting ever new names. */
const maxUnusedPerPeer = 10_000

export class VirtualIps {
  readonly #tables: Tables
  #last = 0
  /**
   * True if the sequence continues at a random position. The programs of a host of `isthmus up` keep an address while the host is set up
   * anew or restored, and a sequence from 240.0.0.1 would then lead them to another partner.
   */
  #isScattered = false

  constructor(tables: Tables) {
    this.#tables = tables
  }

  /** The address of a service, and the operations that reserve it if it is new. A new record also gets the fields of `more`. */
  claim(peer: string, service: string, more: Omit<VirtualIp, 'address'> = {}): { address: string; compare: Compare[]; ops: Op[] } {
    const known = this.#tables.virtualIp(service, peer).value
    if (known !== undefined) return { address: known, compare: [], ops: [] }
    const reserved = this.#tables.reservations.of({ peer, service }).value
    const address = reserved?.address ?? this.#next()
    const records: [string, object][] = [[keys.virtualIp(peer, service), { address, ...more }]]
    if (!reserved) records.push([keys.virtualAddress(address), { peer, service }])
    return { address, compare: records.map(([key]) => ({ key, modRevision: 0 })), ops: records.map(each => putRecord(...each)) }
  }

  /** The write that records that a peer lists a name, and gives the name an address if it has none. */
  list(peer: string, service: string): { compare: Compare[]; ops: Op[] } {
    const known = this.#tables.importedName(service, peer).value
    if (!known) return this.claim(peer, service, { isListed: true })
    const listed: VirtualIp = { address: known.address, isListed: true }
    return { compare: [], ops: known.isListed ? [] : [putRecord(keys.virtualIp(peer, service), listed)] }
  }

  /** Reserves `derived` for a name that has no address yet, or the next address of the sequence if `derived` is taken. */
  reserve(name: UpstreamName, derived: string): Proposal<void> {
    const { reservations } = this.#tables
    if (reservations.of(name).value) return { result: undefined }
    const key = keys.virtualAddress(reservations.at(derived).value ? this.#next() : derived)
    return { result: undefined, compare: [{ key, modRevision: 0 }], ops: [putRecord(key, { ...name, isDerived: true })] }
  }

  /** The operations that take the address of a service out of use. It stays reserved. */
  release(peer: string, service: string): Op[] {
    return this.#tables.virtualIp(service, peer).value === undefined ? [] : [{ op: 'delete', key: keys.virtualIp(peer, service) }]
  }

  /** The operations that delete a peer's oldest unused reservations. The highest stays, so the sequence does not return to them. */
  surplus(peer: string, limit = maxUnusedPerPeer): Op[] {
    return this.#tables.reservations
      .all()
      .filter(each => each.peer === peer && !this.#tables.virtualIpHolder(each.address))
      .map(each => offsetOf(each.address))
      .sort((a, b) => b - a)
      .slice(limit)
      .map(offset => ({ op: 'delete', key: keys.virtualAddress(addressOf(offset)) }))
  }

  #next(): string {
    const tables = this.#tables
    if (!this.#isScattered) {
      this.#last = Math.max(this.#last, tables.reservations.highestOffset)
      this.#isScattered = this.#last >= maxOffset || tables.gateways().value.some(({ node }) => isHostOfUp(node.meta))
      if (this.#isScattered) this.#last = randomInt(maxOffset)
    }
    for (;;) {
      this.#last = (this.#last % maxOffset) + 1
      const address = addressOf(this.#last)
      if (!tables.virtualIpHolder(address) && !tables.reservations.at(address).value) return address
    }
  }
}
