/**
 * The in-memory table of the virtual addresses that were ever assigned. A reservation outlives its service, because clients may hold the
 * address for any time. An address has one name. A name may have several addresses, for example after a restore.
 */
import { nameKey } from '../../../../mesh/names/service-name.ts'
import type { UpstreamName } from '../../../../mesh/snapshot/snapshot.ts'
import { RecordTable } from './record-table.ts'
import type { Change } from '../records.ts'
import type { Reading, Topics } from './topics.ts'

export interface Reservation extends UpstreamName {
  address: string
  /** The name had no sidecar in this partition when it got the address (see snapshots/derived-addresses.ts). */
  isDerived?: true
}

/** The sequence of addresses ends below 250.0.0.0, where stand-in and derived addresses begin. */
export const maxOffset = 10 * 2 ** 24 - 1

export class ReservationTable {
  /** The position of the highest reserved address in the sequence. */
  highestOffset = 0
  readonly #topics: Topics
  readonly #byAddress: RecordTable<Reservation>
  readonly #byName = new Map<string, string>()

  constructor(topics: Topics) {
    this.#topics = topics
    this.#byAddress = new RecordTable(topics, 'virtual-address')
  }

  clear(): void {
    this.#byAddress.clear()
    this.#byName.clear()
  }

  apply(change: Change): void {
    const address = change.path[0]!
    const before = this.at(address).value
    if (before && this.#byName.get(keyOf(before)) === address) this.#byName.delete(keyOf(before))
    const value = change.value === undefined ? undefined : { ...(change.value as Reservation), address }
    this.#byAddress.apply({ ...change, value })
    if (value) this.#byName.set(keyOf(value), address)
    if (offsetOf(address) <= maxOffset) this.highestOffset = Math.max(this.highestOffset, offsetOf(address))
  }

  at(address: string): Reading<Reservation | undefined> {
    return this.#byAddress.get(address)
  }

  /** For a name without a reservation, the topics cover all addresses. */
  of(name: UpstreamName): Reading<Reservation | undefined> {
    const address = this.#byName.get(keyOf(name))
    return address === undefined ? this.#topics.read(undefined, 'virtual-address') : this.at(address)
  }

  all(): Reservation[] {
    return [...this.#byAddress.values()]
  }
}

function keyOf({ partition = '', peer, service }: UpstreamName): string {
  return `${partition}/${peer}/${nameKey(service)}`
}

export function addressOf(offset: number): string {
  const value = 0xf0000000 + offset
  return [24, 16, 8, 0].map(shift => (value >>> shift) & 255).join('.')
}

export function offsetOf(address: string): number {
  return address.split('.').reduce((value, part) => value * 256 + Number(part), 0) - 0xf0000000
}
