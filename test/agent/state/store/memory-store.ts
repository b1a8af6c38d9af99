/**
 * A store in memory for tests in simulated time. It passes the tests for every engine, writes when the given clock says so, and can be
 * killed during its writes. Written data stays on its disk, from which another store can be opened.
 */
import type { Clock, Timer } from '../../../../src/lib/clock.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import type { Logger } from '../../../../src/lib/log.ts'
import { Floors } from '../../../../src/agent/state/store/floors.ts'
import {
  earlyFloor,
  floorPrefix,
  floorValue,
  type Entry,
  type FloorRule,
  type Lease,
  type Op,
  type Store,
  type Txn,
  type TxnResult,
  type Watch,
  type WatchBatch,
  type WatchEvent,
  type WatchHandler,
} from '../../../../src/agent/state/store/store.ts'
import { checkTxn } from '../../../../src/agent/state/store/txn-limits.ts'
import { historyLimits, inKeyOrder, WatchHub, type HistoryLimits } from '../../../../src/agent/state/store/watch-hub.ts'

interface Stored {
  value: Uint8Array
  createRevision: number
  modRevision: number
  lease: string
}

/** What survives a process. Leases do not, because no simulated process needs that. */
export class MemoryDisk {
  readonly entries = new Map<string, Stored>()
  revision = 1
  /** The newest revision that any process has shown, including early writes. */
  shown = 1
}

export interface MemoryStoreOptions {
  disk: MemoryDisk
  clock: Clock
  logger: Logger
  /** Duration of the next group of writes; undefined to write at once. */
  delayMs?: () => number
  history?: HistoryLimits
  floors?: FloorRule
}

interface Job {
  /** For an early write that was already published: write it to the disk only. */
  run(): { value: unknown; batch?: WatchBatch }
  shown: boolean
  resolve(value: unknown): void
  reject(error: unknown): void
}

export class MemoryStore implements Store {
  readonly #options: MemoryStoreOptions
  readonly #disk: MemoryDisk
  readonly #hub: WatchHub
  /** What readers see: the disk, and published early writes. */
  readonly #entries: Map<string, Stored>
  #revision: number
  readonly #leases = new Map<string, Timer>()
  #made = 0
  #queue: Job[] = []
  #dead = false

  constructor(options: MemoryStoreOptions) {
    this.#options = options
    this.#disk = options.disk
    this.#entries = new Map(options.disk.entries)
    this.#revision = Math.max(options.disk.revision, options.disk.shown)
    if (options.floors && options.disk.shown > options.disk.revision) {
      const floor = { value: floorValue, createRevision: this.#revision, modRevision: this.#revision, lease: '' }
      for (const entries of [options.disk.entries, this.#entries]) entries.set(`${floorPrefix}${earlyFloor}`, floor)
      options.disk.revision = this.#revision
    }
    this.#hub = new WatchHub(this.#revision, options.logger, options.history ?? historyLimits)
  }

  get revision(): number {
    return this.#revision
  }

  async get(key: string): Promise<Entry | undefined> {
    const found = this.#entries.get(key)
    return found && entryOf(key, found)
  }

  async list(prefix: string): Promise<{ entries: Entry[]; revision: number }> {
    const found = [...this.#entries].filter(([key]) => key.startsWith(prefix)).map(([key, stored]) => entryOf(key, stored))
    const keyed = found.map(entry => ({ entry, bytes: Buffer.from(entry.key) })).sort((a, b) => Buffer.compare(a.bytes, b.bytes))
    return { entries: keyed.map(each => each.entry), revision: this.#revision }
  }

  async txn(txn: Txn): Promise<TxnResult> {
    checkTxn(txn)
    const ops = txn.ops.map(op => (op.op === 'put' ? { ...op, value: op.value.slice() } : op))
    const compare = [...(txn.compare ?? [])]
    if (txn.early && this.#queue.every(job => job.shown)) return this.#show({ compare, ops })
    return this.#submit(() => this.#save(this.#apply({ compare, ops, after: txn.after })))
  }

  watch(prefix: string, afterRevision: number, handler: WatchHandler): Watch {
    return this.#hub.watch(prefix, afterRevision, handler)
  }

  catchUp(): undefined {
    return undefined
  }

  readonly lagMs = 0

  async lease(ttlMs: number): Promise<Lease> {
    this.#made += 1
    const id = `lease-${this.#made}`
    const arm = (): void => {
      this.#leases.get(id)?.cancel()
      this.#leases.set(
        id,
        this.#options.clock.after(ttlMs, () => void this.#endLease(id)),
      )
    }
    arm()
    return {
      id,
      renew: async () => {
        if (this.#leases.has(id)) arm()
        return this.#leases.has(id)
      },
      revoke: () => this.#endLease(id),
    }
  }

  async close(): Promise<void> {
    this.die(Infinity)
  }

  /** Ends like a killed process: the first `written` pending writes are made, and no callback is called any more. */
  die(written: number): void {
    if (this.#dead) return
    this.#dead = true
    for (const job of this.#queue.splice(0).slice(0, written)) job.run()
    for (const timer of this.#leases.values()) timer.cancel()
    this.#hub.close()
  }

  /** Publishes an early write to watches; it is written to the disk later. */
  #show(txn: Txn): Promise<TxnResult> {
    const { value, batch } = this.#apply(txn)
    if (!batch) return Promise.resolve(value)
    this.#disk.shown = this.#revision
    const written = this.#submit(() => this.#save({ value, batch }), true).then(() => value)
    this.#hub.publish(batch)
    return written
  }

  #submit<T>(run: () => { value: T; batch?: WatchBatch }, shown = false): Promise<T> {
    return new Promise<T>((resolve, reject) => {
      if (this.#dead) return
      this.#queue.push({ run, shown, resolve, reject })
      if (this.#queue.length > 1) return
      const { delayMs, clock } = this.#options
      if (delayMs) clock.after(delayMs(), () => this.#commit())
      else queueMicrotask(() => this.#commit())
    })
  }

  #commit(): void {
    for (const job of this.#queue.splice(0)) {
      try {
        const { value, batch } = job.run()
        if (batch && !job.shown) this.#hub.publish(batch)
        job.resolve(value)
      } catch (error) {
        job.reject(error)
      }
    }
  }

  /** Writes the changes of a batch to the disk. */
  #save<T>(made: { value: T; batch?: WatchBatch }): { value: T; batch?: WatchBatch } {
    for (const { key, value, createRevision, modRevision } of made.batch?.events ?? []) {
      const lease = this.#entries.get(key)?.lease ?? ''
      if (value === null) this.#disk.entries.delete(key)
      else this.#disk.entries.set(key, { value, createRevision, modRevision, lease })
    }
    if (made.batch) this.#disk.revision = made.batch.revision
    return made
  }

  #apply({ compare, ops, after = 0 }: Txn): { value: TxnResult; batch?: WatchBatch } {
    const entries = this.#entries
    const holds = (compare ?? []).every(each =>
      'from' in each
        ? [...entries].every(([key, { modRevision }]) => modRevision <= each.notAfter || !isWithin(key, each))
        : (entries.get(each.key)?.modRevision ?? 0) === each.modRevision,
    )
    if (!holds) return { value: { ok: false, revision: this.#revision } }
    for (const op of ops) {
      if (op.op === 'put' && op.lease !== undefined && !this.#leases.has(op.lease)) {
        throw new MeshError('not-found', `lease ${op.lease} has ended; ask for a new one`)
      }
    }
    const revision = Math.max(this.#revision, after) + 1
    const events: WatchEvent[] = []
    const floors = new Floors(this.#options.floors, key => entries.get(key)?.value)
    const put = (key: string, value: Uint8Array, lease = ''): void => {
      floors.note(key, entries.get(key)?.value, value)
      const createRevision = entries.get(key)?.createRevision ?? revision
      entries.set(key, { value, createRevision, modRevision: revision, lease })
      events.push({ key, value, createRevision, modRevision: revision })
    }
    const remove = (key: string): void => {
      const before = entries.get(key)
      if (!before) return
      floors.note(key, before.value, undefined)
      entries.delete(key)
      events.push({ key, value: null, createRevision: 0, modRevision: revision })
    }
    for (const op of ops) {
      if (op.op === 'delete') remove(op.key)
      else if (op.op === 'put') put(op.key, op.value, op.lease)
      else floors.within(op.prefix, () => [...entries.keys()].filter(key => key.startsWith(op.prefix)).forEach(remove))
    }
    for (const key of floors.raised(ops)) put(key, floorValue)
    if (events.length > 0) this.#revision = revision
    return { value: { ok: true, revision: this.#revision }, ...(events.length > 0 && { batch: batchOf(revision, events) }) }
  }

  #endLease(id: string): Promise<void> {
    this.#leases.get(id)?.cancel()
    this.#leases.delete(id)
    return this.#submit(() => {
      const held = [...this.#entries].filter(([, stored]) => stored.lease === id).map(([key]): Op => ({ op: 'delete', key }))
      const { batch } = this.#apply({ ops: held })
      return this.#save({ value: undefined, ...(batch && { batch }) })
    })
  }
}

function isWithin(key: string, { from, to }: { from: string; to: string }): boolean {
  const [bytes, first, last] = [key, from, to].map(each => Buffer.from(each)) as [Buffer, Buffer, Buffer]
  return Buffer.compare(first, bytes) <= 0 && Buffer.compare(bytes, last) <= 0
}

function batchOf(revision: number, events: WatchEvent[]): WatchBatch {
  return { revision, events: inKeyOrder(events) }
}

function entryOf(key: string, { value, createRevision, modRevision }: Stored): Entry {
  return { key, value: value.slice(), createRevision, modRevision }
}
