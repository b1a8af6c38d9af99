/**
 * Divides a capacity among peers without preemption. Half of the capacity is reserved, in equal parts for each peer and for the local
 * cluster (whose name is the empty string). The other half is first come, first served. A peer cannot use what is reserved for another
 * party.
 */
export class FairShare {
  readonly #peers: () => readonly string[]
  #total = 0
  readonly #used = new Map<string, number>()

  /** `peers` returns the peers that get a reserve. It is called only while at least half of the capacity is in use. */
  constructor(peers: () => readonly string[]) {
    this.#peers = peers
  }

  get total(): number {
    return this.#total
  }

  /** Whether `peer` may use one more unit of the capacity. Always true for the local cluster, which only configured limits restrict. */
  hasRoom(peer: string, capacity: number): boolean {
    if (peer === '' || this.#total * 2 < capacity) return true
    if (this.isWithinReserve(peer, capacity)) return this.#total < capacity
    const reserve = this.#reserve(capacity)
    const unused = (party: string) => Math.max(0, reserve - (this.#used.get(party) ?? 0))
    return this.#total + this.#peers().reduce((sum, each) => sum + unused(each), unused('')) < capacity
  }

  isWithinReserve(peer: string, capacity: number): boolean {
    return (this.#used.get(peer) ?? 0) < this.#reserve(capacity)
  }

  add(peer: string, count: number): void {
    this.#total += count
    this.#used.set(peer, (this.#used.get(peer) ?? 0) + count)
  }

  /** Counts one unit for `peer` until `holder` closes. */
  hold(peer: string, holder: { once(event: 'close', listener: () => void): unknown }): void {
    this.add(peer, 1)
    holder.once('close', () => this.add(peer, -1))
  }

  #reserve(capacity: number): number {
    return Math.max(1, Math.floor(capacity * reservedPart(this.#peers())))
  }
}

export function reservedPart(peers: readonly string[]): number {
  return 0.5 / (peers.length + 1)
}
