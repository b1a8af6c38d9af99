/**
 * Feeds the in-memory tables of all admin partitions from one watch of the store, so that they always show the same revision. A write
 * causes work only in the partitions that it changes.
 */
import { placeOf } from '../../store/partition-store.ts'
import { baseFloor, earlyFloor, floorPrefix, type Store, type Watch, type WatchBatch, type WatchEvent } from '../../store/store.ts'
import { spanOf } from '../../store/watch-hub.ts'
import { keys } from '../keys.ts'

/** A server counts as cut off once the store has not answered for this long. Requests then stop waiting for the store. */
export const cutOffMs = 7000

/** The part of the store that the tables need. `catchUp` and `lagMs` are optional, because a backup archive never changes. */
export type Source = Pick<Store, 'revision' | 'list' | 'watch'> & Partial<Pick<Store, 'catchUp' | 'lagMs'>>

/** The interface through which the feed updates the tables of one partition. Event keys come without the partition's prefix. */
export interface Fed<T> {
  readonly tables: T
  apply(events: readonly WatchEvent[]): void
  /** Deletes a prefix of the key-value store. */
  deleteTree(prefix: string, revision: number): void
  /** Called after all events of a revision were applied. */
  commit(revision: number): void
  clear(): void
  /** Called after all records were loaded again. */
  restart(revision: number): void
  close(): void
}

const reloadDelayMs = 500
const recordPrefix = keys.partition('')
const kvPrefix = keys.kv('')
const floorsOfAll: ReadonlySet<string> = new Set([baseFloor, earlyFloor].map(name => `${floorPrefix}${name}`))

export class TableFeed<T> {
  readonly store: Source
  readonly #default: Fed<T>
  readonly #open: (partition: string) => Fed<T>
  readonly #others = new Map<string, Fed<T>>()
  #watch: Watch | undefined
  #closed = false
  #awaited: { revision: number; resolve: () => void }[] = []
  /** The last revision that was applied. */
  revision = 0

  constructor(store: Source, open: (feed: TableFeed<T>) => Fed<T>, openOther: (partition: string, ofDefault: T) => Fed<T>) {
    this.store = store
    this.#default = open(this)
    this.#open = partition => openOther(partition, this.ofDefault)
  }

  get ofDefault(): T {
    return this.#default.tables
  }

  get hasOthers(): boolean {
    return this.#others.size > 0
  }

  /** Returns the tables of a non-default partition; undefined if it has no records, and for the default partition. */
  other(partition: string): T | undefined {
    return this.#others.get(partition)?.tables
  }

  reached(revision: number): Promise<void> {
    if (revision <= this.revision || this.#closed) return Promise.resolve()
    return new Promise(resolve => this.#awaited.push({ revision, resolve }))
  }

  /** Reads everything and watches from there. Called again when the store has dropped the history that the watch needed. */
  async load(): Promise<void> {
    this.#watch?.close()
    const { entries, revision } = await this.store.list('')
    if (this.#closed) return
    for (const each of this.#all()) each.clear()
    const present = this.#apply(entries)
    for (const [name, each] of this.#others) if (!present.get(name)?.some(isRecord)) this.#drop(name, each, revision)
    for (const each of this.#all()) each.restart(revision)
    this.#advance(revision)
    this.#watch = this.store.watch('', revision, { onBatch: batch => this.#onBatch(batch), onCompacted: () => this.#reload() })
  }

  close(): void {
    this.#closed = true
    this.#watch?.close()
    for (const each of this.#all()) each.close()
    for (const { resolve } of this.#awaited) resolve()
    this.#awaited = []
  }

  #all(): Fed<T>[] {
    return [this.#default, ...this.#others.values()]
  }

  #reload(): void {
    this.load().catch(() => {
      // Keep the tables and retry. If the store has failed permanently, its writers end the process.
      if (!this.#closed) setTimeout(() => this.#reload(), reloadDelayMs).unref()
    })
  }

  #onBatch({ events, revision, deletedPrefixes = [] }: WatchBatch): void {
    for (const { key, value } of events) {
      const name = value === null && key.startsWith(recordPrefix) ? key.slice(recordPrefix.length) : ''
      const deleted = this.#others.get(name)
      if (deleted) this.#drop(name, deleted, revision)
    }
    const changed = new Set([this.#default])
    let rest = events
    // Shortcuts for large deletions: skip the events of a dropped partition, and remove a deleted KV prefix in one step.
    for (const prefix of deletedPrefixes) {
      const place = placeOf(prefix)
      const [fed, key] = place ? [this.#others.get(place.partition), place.key] : [this.#default, prefix]
      if (fed) {
        if (!key.startsWith(kvPrefix)) continue
        fed.deleteTree(key.slice(kvPrefix.length), revision)
        changed.add(fed)
      }
      const [start, end] = spanOf(rest, prefix)
      rest = rest.toSpliced(start, end - start)
    }
    for (const name of this.#apply(rest).keys()) {
      const fed = this.#others.get(name)
      if (fed) changed.add(fed)
    }
    for (const fed of changed) fed.commit(revision)
    this.#advance(revision)
  }

  /** Applies events to their partitions. Returns the events of the non-default partitions, by partition. */
  #apply(events: readonly WatchEvent[]): Map<string, WatchEvent[]> {
    const own: WatchEvent[] = []
    const byPartition = new Map<string, WatchEvent[]>()
    const eventsOf = (name: string) => byPartition.get(name) ?? byPartition.set(name, []).get(name)!
    for (const event of events) {
      const place = placeOf(event.key)
      if (place) eventsOf(place.partition).push({ ...event, key: place.key })
      else own.push(event)
    }
    this.#default.apply(own)
    for (const [name, its] of byPartition) if (!this.#others.has(name) && its.some(isRecord)) this.#others.set(name, this.#open(name))
    const floors = this.#others.size === 0 ? [] : own.filter(({ key }) => floorsOfAll.has(key))
    if (floors.length > 0) for (const name of this.#others.keys()) eventsOf(name).push(...floors)
    for (const [name, its] of byPartition) this.#others.get(name)?.apply(its)
    return byPartition
  }

  /** Removes a partition. Its readers are woken and find it empty. */
  #drop(name: string, partition: Fed<T>, revision: number): void {
    this.#others.delete(name)
    partition.clear()
    partition.restart(revision)
    partition.close()
  }

  #advance(revision: number): void {
    this.revision = Math.max(this.revision, revision)
    const due = this.#awaited.filter(each => each.revision <= this.revision)
    if (due.length === 0) return
    this.#awaited = this.#awaited.filter(each => each.revision > this.revision)
    for (const { resolve } of due) resolve()
  }
}

function isRecord({ key, value }: WatchEvent): boolean {
  return value !== null && !key.startsWith(floorPrefix)
}
