/**
 * Early writes are writes that watches have seen but that are not on disk yet. Reads must prefer them to stored data. They reach the disk
 * in revision order, so a disk snapshot at revision n contains every early write up to n. A read applies only the later ones on top of the
 * snapshot.
 */
import type { StoredRecord } from './record.ts'
import { Floors } from './floors.ts'
import { floorValue, type FloorRule, type Txn, type WatchEvent } from './store.ts'

/** A consistent view of the disk. */
export interface Snapshot {
  revision: number
  record(key: string): StoredRecord | undefined
  keysUnder(prefix: string): Iterable<string>
}

export class EarlyWrites {
  /** The newest event of each key. */
  readonly #byKey = new Map<string, WatchEvent>()
  readonly #rule: FloorRule | undefined

  constructor(rule: FloorRule | undefined) {
    this.#rule = rule
  }

  add(event: WatchEvent): void {
    this.#byKey.set(event.key, event)
  }

  /** Forgets events that are on disk now. */
  drop(events: readonly WatchEvent[]): void {
    for (const event of events) if (this.#byKey.get(event.key) === event) this.#byKey.delete(event.key)
  }

  clear(): void {
    this.#byKey.clear()
  }

  /** The value of a key, including early writes. */
  record(key: string, disk: Snapshot): StoredRecord | undefined {
    const event = this.#byKey.get(key)
    return event && event.modRevision > disk.revision ? recordOf(event) : disk.record(key)
  }

  /** Yields the keys under a prefix that early writes have changed after `revision`. The record is undefined for a deleted key. */
  *under(prefix: string, revision: number): Generator<[string, StoredRecord | undefined]> {
    for (const [key, event] of this.#byKey) if (event.modRevision > revision && key.startsWith(prefix)) yield [key, recordOf(event)]
  }

  /** The events that a transaction causes if applied now; undefined if a comparison fails. Early writes cannot use leases. */
  make({ compare = [], ops }: Txn, revision: number, disk: Snapshot): WatchEvent[] | undefined {
    // There are no range conditions here: `checkTxn` refuses them in an early write.
    const holds = compare.every(each => 'from' in each || (this.record(each.key, disk)?.modRevision ?? 0) === each.modRevision)
    if (!holds) return undefined
    const events = new Map<string, WatchEvent>()
    const floors = new Floors(this.#rule, key => {
      const event = events.get(key)
      return event ? (event.value ?? undefined) : this.record(key, disk)?.value
    })
    const put = (key: string, value: Uint8Array): void => {
      const before = this.record(key, disk)
      floors.note(key, before?.value, value)
      events.set(key, { key, value, createRevision: before?.createRevision ?? revision, modRevision: revision })
    }
    const remove = (key: string): void => {
      const before = events.has(key) ? undefined : this.record(key, disk)
      if (!before) return
      floors.note(key, before.value, undefined)
      events.set(key, { key, value: null, createRevision: 0, modRevision: revision })
    }
    for (const op of ops) {
      if (op.op === 'put') put(op.key, op.value)
      else if (op.op === 'delete') remove(op.key)
      else {
        floors.within(op.prefix, () => {
          for (const key of disk.keysUnder(op.prefix)) remove(key)
          for (const [key] of this.under(op.prefix, disk.revision)) remove(key)
        })
      }
    }
    for (const key of floors.raised(ops)) put(key, floorValue)
    for (const [key, event] of events) this.#byKey.set(key, event)
    return [...events.values()]
  }
}

function recordOf({ value, createRevision, modRevision }: WatchEvent): StoredRecord | undefined {
  return value === null ? undefined : { value, createRevision, modRevision, lease: '' }
}
