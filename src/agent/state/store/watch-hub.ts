/**
 * Delivers revisions to watches and keeps a limited history. A watch gets every batch after its revision once and in order, or
 * `onCompacted` if the history is gone. Batches are delivered synchronously, so a caller that awaited a write finds it applied.
 */
import { logInternalError } from '../../../lib/internal-error.ts'
import type { Logger } from '../../../lib/log.ts'
import { compareUtf8, partitionPoint } from '../../../lib/collections/order.ts'
import type { Watch, WatchBatch, WatchHandler } from './store.ts'

export interface HistoryLimits {
  maxRevisions: number
  maxBytes: number
}

export const historyLimits: HistoryLimits = { maxRevisions: 8192, maxBytes: 8 * 1024 * 1024 }

interface Watcher {
  prefix: string
  /** Highest revision that was delivered. */
  seen: number
  handler: WatchHandler
  /** True from the replay of the history until the watch is closed. */
  live: boolean
}

export class WatchHub {
  readonly #limits: HistoryLimits
  readonly #logger: Logger
  readonly #watchers = new Set<Watcher>()
  #batches: { batch: WatchBatch; bytes: number }[] = []
  #bytes = 0
  /** Batches up to and including this revision were dropped. */
  #compacted: number

  constructor(revision: number, logger: Logger, limits: HistoryLimits) {
    this.#compacted = revision
    this.#logger = logger
    this.#limits = limits
  }

  /** The newest revision that was published to watches. */
  get revision(): number {
    return this.#batches.at(-1)?.batch.revision ?? this.#compacted
  }

  publish(batch: WatchBatch): void {
    let bytes = 64
    for (const event of batch.events) bytes += 64 + event.key.length + (event.value?.byteLength ?? 0)
    this.#batches.push({ batch, bytes })
    this.#bytes += bytes
    this.#trim()
    for (const watcher of this.#watchers) if (watcher.live) this.#deliver(watcher, batch)
  }

  /** The batches after a revision; undefined if some were dropped. */
  since(revision: number): readonly WatchBatch[] | undefined {
    if (revision < this.#compacted) return undefined
    let first = this.#batches.length
    while (first > 0 && this.#batches[first - 1]!.batch.revision > revision) first -= 1
    return this.#batches.slice(first).map(each => each.batch)
  }

  /** The handler is first called after this method has returned. */
  watch(prefix: string, afterRevision: number, handler: WatchHandler): Watch {
    const watcher: Watcher = { prefix, seen: afterRevision, handler, live: false }
    this.#watchers.add(watcher)
    queueMicrotask(() => this.#replay(watcher))
    return { close: () => void this.#watchers.delete(watcher) }
  }

  /** Call this after published data was rolled back. Every watch must then list again, from `revision`. */
  reset(revision: number): void {
    this.#batches = []
    this.#bytes = 0
    this.#compacted = revision
    // Copy, so that watches added during the loop are not affected.
    const watchers = Array.from(this.#watchers)
    for (const watcher of watchers) {
      // A watch that has not replayed the history yet gets `onCompacted` from `#replay`.
      if (!watcher.live) watcher.seen = -1
      else if (this.#watchers.delete(watcher)) this.#call(() => watcher.handler.onCompacted(revision))
    }
  }

  close(): void {
    this.#watchers.clear()
    this.#batches = []
  }

  #replay(watcher: Watcher): void {
    if (!this.#watchers.has(watcher)) return
    if (watcher.seen < this.#compacted) {
      this.#watchers.delete(watcher)
      this.#call(() => watcher.handler.onCompacted(this.#compacted))
      return
    }
    watcher.live = true
    for (const { batch } of this.#batches) this.#deliver(watcher, batch)
  }

  #deliver(watcher: Watcher, batch: WatchBatch): void {
    if (batch.revision <= watcher.seen || !this.#watchers.has(watcher)) return
    watcher.seen = batch.revision
    const events = batch.events.slice(...spanOf(batch.events, watcher.prefix))
    if (events.length > 0) this.#call(() => watcher.handler.onBatch({ ...batch, events }))
  }

  /** An exception in a watcher must not prevent acknowledging a write or calling other watchers. */
  #call(callback: () => void): void {
    try {
      callback()
    } catch (error) {
      logInternalError(this.#logger, error, 'notifying a watch of the store; please report it')
    }
  }

  #trim(): void {
    let drop = 0
    while (
      this.#batches.length - drop > this.#limits.maxRevisions ||
      (this.#bytes > this.#limits.maxBytes && this.#batches.length - drop > 1)
    ) {
      const oldest = this.#batches[drop]!
      this.#bytes -= oldest.bytes
      this.#compacted = oldest.batch.revision
      drop += 1
    }
    // A watch that still needs a dropped batch gets `onCompacted` from `#replay`. Dropping in bulk keeps publishing O(1) on average.
    if (drop > 0) this.#batches.splice(0, drop)
  }
}

/** Sorts by the bytes of the keys. JavaScript compares strings by UTF-16 units, which gives another order. */
export function inKeyOrder<T extends { key: string }>(all: T[]): T[] {
  if (all.length < 2) return all
  return all.toSorted((a, b) => compareUtf8(a.key, b.key))
}

/** Returns the index range of the keys with a prefix, in a list that is in key order. */
export function spanOf(all: readonly { key: string }[], prefix: string): [start: number, end: number] {
  const isBefore = ({ key }: { key: string }) => compareUtf8(key, prefix) < 0
  return [partitionPoint(all, isBefore), partitionPoint(all, each => isBefore(each) || each.key.startsWith(prefix))]
}
