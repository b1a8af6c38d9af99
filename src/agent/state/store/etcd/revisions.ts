/**
 * Converts between the revisions of etcd and those of the store. They differ because other users of etcd raise its revisions, and because a
 * store that continues another one starts higher. The offset between them grows at known points, which are stored in the key `revisions`.
 * The newest point is the write of that key itself, so decoding needs the key's own revision.
 */
import { randomUUID } from 'node:crypto'

/** From the revision `etcd` on, the store's revision is etcd's revision plus `offset`. */
interface Point {
  etcd: number
  offset: number
}

interface StoredPoints {
  store?: string | undefined
  points: readonly Point[]
  /** The write of this value gets a store revision greater than `after`. */
  after: number
}

export class Revisions {
  readonly #points: readonly Point[]
  /** The revision of etcd at which the stored key was written; 0 if there is none. */
  readonly modRevision: number
  /** An id that distinguishes this store from one that was created later under the same prefix. */
  readonly store: string | undefined

  private constructor(points: readonly Point[], modRevision: number, store?: string) {
    this.store = store
    this.#points = points
    this.modRevision = modRevision
  }

  static decode(value: Uint8Array, modRevision: number): Revisions {
    const { points, after, store } = JSON.parse(Buffer.from(value).toString()) as StoredPoints
    const offset = Math.max(points.at(-1)?.offset ?? -Infinity, after + 1 - modRevision)
    return new Revisions([...points, { etcd: modRevision, offset }], modRevision, store)
  }

  /** The value of the key for a write that gets a revision above `after`. */
  encodeNext(after: number): Buffer {
    return Buffer.from(JSON.stringify({ points: this.#points, after, store: this.store } satisfies StoredPoints))
  }

  static readonly none = new Revisions([], 0)

  static ofNewStore(): Revisions {
    return new Revisions([], 0, randomUUID())
  }

  toStore(etcd: number): number {
    return etcd + (this.#points.findLast(point => point.etcd <= etcd)?.offset ?? 0)
  }

  /** Converts a store revision to the etcd revision. If there is no exact match, returns the newest one below it. */
  toEtcd(store: number): { revision: number; isExact: boolean } {
    const points = this.#points
    const at = points.findLastIndex(point => point.etcd + point.offset <= store)
    if (at < 0) return { revision: 0, isExact: store === 0 }
    const next = points[at + 1]
    const revision = store - points[at]!.offset
    return next && revision >= next.etcd ? { revision: next.etcd - 1, isExact: false } : { revision, isExact: true }
  }
}
