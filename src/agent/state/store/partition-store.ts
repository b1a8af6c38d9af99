/**
 * The store as one admin partition sees it: the usual keys, stored under a prefix. Code that has this store cannot name a record of another
 * partition. Each write is conditional on the partition's existence, so that no record outlives its deletion.
 */
import { MeshError } from '../../../lib/errors.ts'
import { StoreLayer } from './store-layer.ts'
import { floorPrefix } from './store.ts'
import type { Compare, CompareRange, Entry, Op, Store, Txn, TxnResult, Watch, WatchHandler } from './store.ts'

export const everyPartition = 'partition/'
const everyFloor = `${floorPrefix}${everyPartition}`

/** The record that exists as long as the partition accepts writes. */
export const existenceKey = 'exists'

/**
 * Returns the stored key for a key of a partition. For a floor (see `FloorRule`), the partition's prefix follows `floor/`, because engines
 * store all floors under that prefix.
 */
export function storedKey(partition: string, key: string): string {
  return key.startsWith(floorPrefix) ? `${everyFloor}${partition}/${key.slice(floorPrefix.length)}` : `${everyPartition}${partition}/${key}`
}

export function storedCondition(partition: string, condition: Compare | CompareRange): Compare | CompareRange {
  return 'from' in condition
    ? { ...condition, from: storedKey(partition, condition.from), to: storedKey(partition, condition.to) }
    : { ...condition, key: storedKey(partition, condition.key) }
}

/** The reverse of `storedKey`; undefined for the keys of the default partition and of the cluster. */
export function placeOf(stored: string): { partition: string; key: string } | undefined {
  const isFloor = stored.startsWith(everyFloor)
  if (!isFloor && !stored.startsWith(everyPartition)) return undefined
  const from = (isFloor ? everyFloor : everyPartition).length
  const slash = stored.indexOf('/', from)
  if (slash < 0) return undefined
  return { partition: stored.slice(from, slash), key: `${isFloor ? floorPrefix : ''}${stored.slice(slash + 1)}` }
}

/** Removes the partition's prefix from a stored key, if it has one. */
export function keyInPartition(stored: string): string {
  return placeOf(stored)?.key ?? stored
}

/** Removes all records and floors of a partition. */
export function deletionOf(partition: string): Op[] {
  return ['', floorPrefix].map(prefix => ({ op: 'delete-prefix', prefix: storedKey(partition, prefix) }))
}

export class PartitionStore extends StoreLayer {
  readonly #partition: string
  readonly #existsSince: () => number | undefined

  /** `existsSince` returns the revision of `existenceKey`; undefined once the partition is deleted. */
  constructor(engine: Store, partition: string, existsSince: () => number | undefined) {
    super(engine)
    this.#partition = partition
    this.#existsSince = existsSince
  }

  override async get(key: string): Promise<Entry | undefined> {
    const entry = await this.engine.get(this.#stored(key))
    return entry && { ...entry, key }
  }

  /** An empty prefix does not cover floors. */
  override async list(prefix: string): Promise<{ entries: Entry[]; revision: number }> {
    const { entries, revision } = await this.engine.list(this.#stored(prefix))
    return { entries: entries.map(seen), revision }
  }

  override async txn(txn: Txn): Promise<TxnResult> {
    const modRevision = this.#existsSince()
    if (modRevision === undefined) throw this.#deleted()
    const key = this.#stored(existenceKey)
    const compare = (txn.compare ?? []).map(each => storedCondition(this.#partition, each))
    const ops = txn.ops.map((op): Op =>
      op.op === 'delete-prefix' ? { ...op, prefix: this.#stored(op.prefix) } : { ...op, key: this.#stored(op.key) },
    )
    const result = await this.engine.txn({ ...txn, compare: [...compare, { key, modRevision }], ops })
    if (!result.ok && (await this.engine.get(key))?.modRevision !== modRevision) throw this.#deleted()
    return result
  }

  override watch(prefix: string, afterRevision: number, handler: WatchHandler): Watch {
    return this.engine.watch(this.#stored(prefix), afterRevision, {
      onBatch: ({ revision, events }) => handler.onBatch({ revision, events: events.map(seen) }),
      onCompacted: revision => handler.onCompacted(revision),
    })
  }

  /** Does nothing, because the cluster owns the engine. */
  override close(): Promise<void> {
    return Promise.resolve()
  }

  #stored(key: string): string {
    return storedKey(this.#partition, key)
  }

  #deleted(): MeshError {
    return new MeshError('not-found', `the partition ${this.#partition} was deleted`)
  }
}

function seen<T extends { key: string }>(entry: T): T {
  return { ...entry, key: keyInPartition(entry.key) }
}
