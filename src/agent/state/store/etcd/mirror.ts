/**
 * The in-memory copy of the store's records, as of the newest revision from etcd. All reads are served from here. Values are stored once:
 * watches and lists share them.
 */
import { compareUtf8 } from '../../../../lib/collections/order.ts'
import type { Entry } from '../store.ts'
import { SortedKeys } from '../../../lib/sorted-keys.ts'

export interface MirroredEntry extends Entry {
  /** Id of the etcd lease; 0 for none. */
  lease: bigint
}

export class Mirror {
  readonly #entries = new Map<string, MirroredEntry>()
  readonly #keys = new SortedKeys()
  /** Keys with a lease. There are few. */
  readonly #leased = new Map<string, bigint>()
  /** Deleted prefixes, with their keys that are still in `#entries`. */
  #unswept: { prefix: string; keys: string[] }[] = []

  get size(): number {
    return this.#unswept.reduce((size, { keys }) => size - keys.length, this.#entries.size)
  }

  get(key: string): MirroredEntry | undefined {
    return this.#unswept.some(({ prefix }) => key.startsWith(prefix)) ? undefined : this.#entries.get(key)
  }

  put(entry: MirroredEntry): void {
    if (!this.#entries.has(entry.key)) this.#keys.add(entry.key)
    this.#entries.set(entry.key, entry)
    if (entry.lease !== 0n) this.#leased.set(entry.key, entry.lease)
    else if (this.#leased.size > 0) this.#leased.delete(entry.key)
  }

  delete(key: string): void {
    if (this.#entries.delete(key)) this.#keys.remove(key)
    this.#leased.delete(key)
  }

  /** Deletes all records under a prefix, with immediate effect on reads. Nothing under it may be put or deleted until `sweep` has finished. */
  deletePrefix(prefix: string): void {
    this.#unswept.push({ prefix, keys: this.#keys.removeUnder(prefix) })
    for (const key of this.#leased.keys()) if (key.startsWith(prefix)) this.#leased.delete(key)
  }

  /** Frees the records of deleted prefixes. */
  *sweep(): Generator<void, void> {
    for (const { keys } of this.#unswept) {
      while (keys.length > 0) {
        yield
        this.#entries.delete(keys.pop()!)
      }
    }
    this.#unswept = []
  }

  leasedKeys(): string[] {
    return [...this.#leased.keys()]
  }

  leasedBy(lease: bigint): MirroredEntry[] {
    return [...this.#leased].flatMap(([key, id]) => (id === lease ? [this.#entries.get(key)!] : []))
  }

  *under(prefix: string): Generator<MirroredEntry, void> {
    for (const key of this.#keys.from(prefix)) {
      if (!key.startsWith(prefix)) return
      yield this.#entries.get(key)!
    }
  }

  /** Yields the entries from `from` to `to`, both included. */
  *between(from: string, to: string): Generator<MirroredEntry, void> {
    for (const key of this.#keys.from(from)) {
      if (compareUtf8(key, to) > 0) return
      yield this.#entries.get(key)!
    }
  }
}
