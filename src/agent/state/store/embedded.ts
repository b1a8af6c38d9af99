/**
 * The embedded engine, which keeps the store in an LMDB file. Transactions that arrive while one group is being synced form the next group,
 * so that many writers share each sync. A write is acknowledged, and seen by watches, only after LMDB's commit has synced everything
 * (test/agent/state/store/durability.test.ts verifies the order with delayed system calls). The exception is an early write (`Txn.early`):
 * watches see it before the sync, unless ordinary writes are in progress, whose revisions come first.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import os from 'node:os'
import { join } from 'node:path'
import { isGeneratorObject } from 'node:util/types'
import { systemClock, type Clock } from '../../../lib/clock.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { makeDirectory } from '../../lib/make-directory.ts'
import { forEachInSlices } from '../../../lib/time/slices.ts'
import { Damage } from './damage.ts'
import { lockDataDir, type DataDirLock } from './data-dir-lock.ts'
import { EarlyWrites, type Snapshot } from './early-writes.ts'
import { Floors } from './floors.ts'
import { LeaseTable } from './lease-table.ts'
import { commitSync, continueInSlices, failureOf, keysUnder, openEnvironment, type Environment } from './lmdb-environment.ts'
import { migrate } from './migrate.ts'
import type { Migration } from './migration.ts'
import { entryOf, rangeOf, type CheckedRecord } from './record.ts'
import { metaKeys } from './rows.ts'
import { Reserve } from './reserve.ts'
import { StoreGuard } from './store-guard.ts'
import {
  earlyFloor,
  floorPrefix,
  floorValue,
  storeLimits,
  type Compare,
  type CompareRange,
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
} from './store.ts'
import { checkTxn, leaseEnded } from './txn-limits.ts'
import { historyLimits, inKeyOrder, WatchHub, type HistoryLimits } from './watch-hub.ts'

export interface EmbeddedStoreOptions {
  /** The data directory, created if missing. Undefined for a temporary store (--dev). */
  dir: string | undefined
  logger: Logger
  clock?: Clock
  /** How much history watches may request. */
  history?: HistoryLimits
  /** Migrations from earlier data formats to the current one. */
  migrations?: readonly Migration[]
  /** Called once the directory is locked, before its store is opened. */
  beforeOpen?: (dir: string) => Promise<void>
  floors?: FloorRule
  /** The recovery advice in error messages about damage. Default: the advice for a server. */
  recovery?: string | undefined
  /** How often the whole file is verified while the store is open. Default: every hour. */
  scrubEveryMs?: number
}

/** Locks a data directory and opens its store. */
export async function openEmbeddedStore(options: EmbeddedStoreOptions): Promise<Store> {
  const temporary = options.dir === undefined
  const dir = options.dir ?? mkdtempSync(join(os.tmpdir(), 'isthmus-dev-'))
  const guard = new StoreGuard(dir, options.recovery)
  let lock: DataDirLock | undefined
  try {
    makeDirectory(dir)
    lock = await lockDataDir(dir, options.logger)
    if (!temporary) guard.verifyAtStart()
    await options.beforeOpen?.(dir)
    const environment = await openEnvironment(join(dir, 'store'), temporary)
    try {
      migrate(environment, revisionOf(environment), { ...options, dir })
      if (!temporary) guard.opened(environment.rows.summary()!.commits)
    } catch (error) {
      await environment.root.close()
      throw error
    }
    return new EmbeddedStore(environment, { ...options, dir, temporary, lock, guard })
  } catch (error) {
    guard.close()
    lock?.release()
    if (temporary) rmSync(dir, { recursive: true, force: true })
    if (error instanceof MeshError || error instanceof Damage) throw guard.explain(error)
    throw new MeshError('unavailable', `cannot open the store in ${dir}: ${messageOf(error)}; check the directory's owner and its disk`, {
      cause: error,
    })
  }
}

/**
 * A write that runs within a group's transaction. If it throws, it must do so before it changes anything. A long job returns a generator,
 * which yields where it may be paused.
 */
interface Job {
  run(group: Group): unknown
  early?: { shown: boolean }
  /** Called once the change is durable, before the promise resolves. */
  committed?: ((value: unknown) => void) | undefined
  resolve(value: unknown): void
  reject(error: unknown): void
}

/** A group commit: the LMDB transaction in progress, which several jobs share. */
export interface Group {
  revision: number
  /** Events to publish to watches once the group is durable. */
  batches: WatchBatch[]
  changed: boolean
}

type Outcome = { value: unknown } | { error: unknown }

interface Written {
  group: Group
  outcomes: Outcome[]
  mayShow: number
  /** The store's number of commits, including this one. Undefined if the group has changed nothing. */
  commits: number | undefined
}

/** Maximum number of transactions in one group. This limits the memory of a commit, not the write rate. */
const maxGroup = 1024
/** Number of keys that the deletion of a prefix removes before it yields. */
const keysPerStep = 256
/** Number of revisions that one commit reserves for early writes. After a crash, the store continues above the reserved ones. */
const allowance = 65_536
/** How often the store checks its files, even while it is idle. */
const inspectEveryMs = 5000
const hourMs = 3_600_000

class EmbeddedStore implements Store {
  readonly #environment: Environment
  readonly #clock: Clock
  readonly #logger: Logger
  readonly #dir: string
  readonly #temporary: boolean
  readonly #lock: DataDirLock
  readonly #guard: StoreGuard
  readonly #reserve: Reserve | undefined
  readonly #timers: NodeJS.Timeout[] = []
  readonly #hub: WatchHub
  readonly #leases: LeaseTable
  readonly #early: EarlyWrites
  readonly #floorRule: FloorRule | undefined
  /**
   * A floor (see `FloorRule`) that was raised because early writes may have been lost. Readers already see it; the next commit stores it.
   */
  #owedFloor: WatchEvent | undefined
  /** Range scans in progress. LMDB must not be closed while their cursors are open. */
  readonly #scans = new Set<Promise<void>>()
  #revision: number
  /** The highest revision that is reserved for early writes, as stored on disk. */
  #mayShow: number
  /** Number of queued or running jobs that are not early writes. */
  #ordinary = 0
  #queue: Job[] = []
  #draining: Promise<void> | undefined
  #committing: Promise<void> | undefined
  /** Set while a transaction runs in slices. Reads wait for it: lmdb-js would answer them from its uncommitted state. */
  #sliced: Promise<unknown> | undefined
  /**
   * True after LMDB has failed to write. Its environment may then refuse every write, or abort the process when closed later, so it is
   * reopened.
   */
  #failed = false
  #reopening: Promise<void> | undefined
  /** The problem that was logged last. */
  #reported: string | undefined
  #isOpen = true
  #closed = false

  constructor(
    environment: Environment,
    options: EmbeddedStoreOptions & { dir: string; temporary: boolean; lock: DataDirLock; guard: StoreGuard },
  ) {
    this.#environment = environment
    this.#clock = options.clock ?? systemClock
    this.#logger = options.logger
    this.#dir = options.dir
    this.#temporary = options.temporary
    this.#lock = options.lock
    this.#guard = options.guard
    this.#floorRule = options.floors
    this.#early = new EarlyWrites(options.floors)
    this.#mayShow = shownIn(environment)
    this.#revision = revisionOf(environment)
    if (this.#revision > this.#storedRevision()) this.#oweFloor()
    this.#hub = new WatchHub(this.#revision, options.logger, options.history ?? historyLimits)
    this.#leases = new LeaseTable(environment, this.#clock, options.logger, {
      submit: (run, committed) => this.#submit(run, { committed }),
      deleteAll: (keys, group) => {
        const ops = keys.map((key): Op => ({ op: 'delete', key: key.toString() }))
        // One step runs the whole transaction, because `#apply` yields only while it deletes a prefix.
        this.#apply({ ops }, group).next()
      },
    })
    if (this.#temporary) return
    this.#reserve = new Reserve(environment, join(this.#dir, 'store', 'data.mdb'))
    this.#timers = [
      setInterval(() => this.#inspect(), inspectEveryMs).unref(),
      setInterval(() => void this.#scrub(), options.scrubEveryMs ?? hourMs).unref(),
    ]
  }

  get problem(): string | undefined {
    return this.#closed ? undefined : this.#files?.problem()
  }

  /** The guard of the store's files. Undefined for a temporary store, whose data need not survive a restart. */
  get #files(): StoreGuard | undefined {
    return this.#temporary ? undefined : this.#guard
  }

  get revision(): number {
    return this.#revision
  }

  async get(key: string): Promise<Entry | undefined> {
    while (this.#sliced || !this.#isOpen) await (this.#sliced ?? this.#opened())
    this.#checkOpen()
    const bytes = Buffer.from(key)
    if (bytes.length === 0 || bytes.length > storeLimits.maxKeyBytes) return undefined
    const record = this.#reading(() => this.#early.record(key, this.#snapshot()))
    const entry = record && entryOf(key, record)
    // LMDB shows a commit to readers before it notifies the writer. Wait, so that no entry is newer than `revision`.
    if (entry && entry.modRevision > this.#revision) await this.#committing
    return entry
  }

  async list(prefix: string): Promise<{ entries: Entry[]; revision: number }> {
    while (this.#sliced || !this.#isOpen) await (this.#sliced ?? this.#opened())
    this.#checkOpen()
    // This read and the cursor below use the same LMDB snapshot, because the cursor opens in this turn of the event loop and then keeps its
    // snapshot. The snapshot may be newer than the revision that watches have seen.
    const stored = this.#reading(() => this.#storedRevision())
    const revision = Math.max(stored, this.#revision)
    const entries: Entry[] = []
    if (Buffer.byteLength(prefix) > storeLimits.maxKeyBytes) return { entries, revision }
    const early = new Map(this.#early.under(prefix, stored))
    const scan = forEachInSlices(this.#environment.entries.getRange(rangeOf(Buffer.from(prefix))), ({ key, value }) => {
      const name = key.toString()
      if (!early.has(name)) entries.push(entryOf(name, this.#environment.rows.decode(key, value)))
    })
    this.#scans.add(scan)
    try {
      await scan
    } catch (error) {
      this.#fail(error)
    } finally {
      this.#scans.delete(scan)
    }
    if (early.size === 0) return { entries, revision }
    for (const [key, record] of early) if (record) entries.push(entryOf(key, record))
    return { entries: inKeyOrder(entries), revision }
  }

  async txn(txn: Txn): Promise<TxnResult> {
    checkTxn(txn)
    const ops = txn.ops.map(op => (op.op === 'put' ? { ...op, value: Buffer.from(op.value) } : op))
    const compare = [...(txn.compare ?? [])]
    if (!txn.early) return this.#submit(group => this.#apply({ compare, ops, after: txn.after }, group))
    if (!this.#isOpen) await this.#opened()
    // Leave one reserved revision unused: `#refuse` needs it to roll back early writes.
    const shown = this.#ordinary === 0 && this.#revision + 1 < this.#mayShow
    return shown ? this.#show({ compare, ops }) : this.#submit(group => this.#apply({ compare, ops }, group), { early: { shown } })
  }

  watch(prefix: string, afterRevision: number, handler: WatchHandler): Watch {
    this.#checkOpen()
    return this.#hub.watch(prefix, afterRevision, handler)
  }

  lease(ttlMs: number): Promise<Lease> {
    return this.#leases.grant(ttlMs)
  }

  /** There is nothing to wait for, because this process makes every write. */
  catchUp(): undefined {
    return undefined
  }

  get lagMs(): number {
    return 0
  }

  async close(): Promise<void> {
    if (this.#closed) return
    this.#closed = true
    for (const timer of this.#timers) clearInterval(timer)
    await this.#draining
    if (this.#failed) await this.#reopen().catch(() => {})
    if (this.#isOpen && this.#mayShow > 0) this.#settleShown()
    this.#leases.close()
    this.#hub.close()
    if (this.#isOpen && this.#files?.mayClose !== false) await this.#close()
    this.#guard.close()
    if (this.#temporary) rmSync(this.#dir, { recursive: true, force: true })
    this.#lock.release()
  }

  /** Clears the reservation of early revisions if all published writes are on disk, so that the next process need not skip revisions. */
  #settleShown(): void {
    const { rows } = this.#environment
    try {
      this.#files?.beforeWrite()
      if (this.#storedRevision() !== this.#revision) return
      const commits = commitSync(this.#environment, () => rows.set('meta', metaKeys.shown, undefined))
      this.#files?.afterWrite(commits)
    } catch (error) {
      this.#logger.warn({ error: messageOf(error) }, 'closing the store failed; indexes will skip numbers after the next start')
    }
  }

  #submit<T>(
    run: (group: Group) => Generator<void, T> | T,
    more: { committed?: (value: T) => void; early?: Job['early'] } = {},
  ): Promise<T> {
    this.#checkOpen()
    return new Promise<T>((resolve, reject) => {
      if (!more.early?.shown) this.#ordinary += 1
      this.#queue.push({ run, early: more.early, committed: more.committed as Job['committed'], resolve, reject })
      this.#draining ??= this.#drain()
    })
  }

  /**
   * Publishes an early write to watches, then writes it with the next group commit. The caller must ensure that no ordinary write is in
   * progress.
   */
  async #show(txn: Txn): Promise<TxnResult> {
    this.#checkOpen()
    const revision = this.#revision + 1
    const events = this.#reading(() => this.#early.make(txn, revision, this.#snapshot()))
    if (!events) return { ok: false, revision: this.#revision }
    // A previous early write already had this effect. Resolve when that write is durable.
    if (events.length === 0) return this.#submit(() => ({ ok: true, revision: revision - 1 }), { early: { shown: true } })
    this.#revision = revision
    const written = this.#submit(
      group => {
        for (const { key, value } of events) {
          if (value) this.#put(key, value, '', revision)
          else this.#delete(Buffer.from(key), revision)
        }
        group.revision = revision
        group.changed = true
        return { ok: true, revision }
      },
      { early: { shown: true }, committed: () => this.#early.drop(events) },
    )
    this.#hub.publish({ revision, events: inKeyOrder(events) })
    return written
  }

  async #drain(): Promise<void> {
    while (this.#queue.length > 0) await (this.#committing = this.#commit(this.#queue.splice(0, maxGroup)))
    // Reset in the same turn as the check above, or a job that arrives in between would wait for ever.
    this.#draining = undefined
  }

  async #commit(jobs: Job[]): Promise<void> {
    const owed = this.#owedFloor
    let written: Written
    try {
      if (this.#failed) await this.#reopen()
      this.#files?.beforeWrite()
    } catch (error) {
      await this.#refuse(jobs, error)
      return
    }
    try {
      if (this.#reserve?.allowsWrite() === false) throw this.#guard.cannotWrite('No space left on device')
      written = await this.#transact(this.#write(jobs, owed))
    } catch (error) {
      await this.#refuse(jobs, error, this.#files?.afterWrite(undefined))
      return
    }
    const { group, outcomes, mayShow, commits } = written
    this.#reserve?.refill()
    // The commit is in the open file, so watches must see it, even if it cannot be acknowledged.
    const lost = this.#files?.afterWrite(commits)
    this.#mayShow = mayShow
    if (owed) {
      this.#early.drop([owed])
      this.#owedFloor = undefined
    }
    this.#revision = Math.max(this.#revision, group.revision)
    for (const batch of group.batches) this.#hub.publish(batch)
    jobs.forEach((job, index) => {
      const outcome = outcomes[index]!
      if (!job.early?.shown) this.#ordinary -= 1
      if ('error' in outcome) return job.reject(outcome.error)
      job.committed?.(outcome.value)
      if (lost) job.reject(lost)
      else job.resolve(outcome.value)
    })
  }

  /** Runs all steps in one LMDB transaction. Only a child transaction is rolled back as a whole when something in it throws. */
  async #transact<T>(steps: Generator<void, T>): Promise<T> {
    let release: (() => void) | undefined
    try {
      return await this.#environment.root.childTransaction(() => {
        const first = steps.next()
        if (first.done) return first.value
        this.#sliced = new Promise<void>(resolve => (release = resolve))
        return continueInSlices(this.#environment, steps)
      })
    } finally {
      this.#sliced = undefined
      release?.()
    }
  }

  *#write(jobs: Job[], owed: WatchEvent | undefined): Generator<void, Written> {
    const { rows } = this.#environment
    const group: Group = { revision: Math.max(rows.begin(), this.#revision), batches: [], changed: owed !== undefined }
    if (owed) this.#put(owed.key, floorValue, '', owed.modRevision)
    const outcomes: Outcome[] = []
    for (const job of jobs) outcomes.push(yield* runJob(job, group))
    let mayShow = this.#mayShow
    if (jobs.some(job => job.early) && group.revision + allowance / 2 > mayShow) {
      mayShow = group.revision + allowance
      rows.set('meta', metaKeys.shown, Buffer.from(String(mayShow)))
    }
    return { group, outcomes, mayShow, commits: rows.finish(group.changed ? group.revision : undefined) }
  }

  /** Reopens LMDB. Reads wait for it, usually a few ms. If it fails, the next read or write tries again. */
  #reopen(): Promise<void> {
    const work = async () => {
      this.#files?.beforeReopen()
      if (this.#isOpen) await this.#close()
      Object.assign(this.#environment, await openEnvironment(join(this.#dir, 'store'), this.#temporary))
      this.#isOpen = true
      this.#failed = false
      this.#files?.opened(this.#environment.rows.summary()!.commits)
    }
    this.#reopening = work().finally(() => (this.#reopening = undefined))
    return this.#reopening
  }

  async #close(): Promise<void> {
    this.#isOpen = false
    await Promise.allSettled(this.#scans)
    await this.#environment.root.close()
  }

  async #opened(): Promise<void> {
    this.#checkOpen()
    try {
      await (this.#reopening ?? this.#reopen())
    } catch (error) {
      if (error instanceof MeshError) throw error
      throw new MeshError('unavailable', `the store in ${this.#dir} cannot be opened: ${messageOf(error)}; check its disk`, {
        cause: error,
      })
    }
  }

  /** Rolls back jobs that could not be written. Watches must list again if they saw any of them, or early writes made on top of them. */
  async #refuse(jobs: Job[], error: unknown, ofFiles?: MeshError): Promise<void> {
    const isOfLmdb = !(error instanceof MeshError || error instanceof Damage)
    const reason = await failureOf(error)
    this.#failed ||= isOfLmdb
    const failure = ofFiles ?? (isOfLmdb ? this.#guard.cannotWrite(reason, error) : this.#guard.explain(error))
    this.#logger.error({ error: isOfLmdb && !ofFiles ? reason : failure.message }, 'the store cannot write')
    const undone = jobs.some(job => job.early?.shown)
    const refused = undone ? [...jobs, ...this.#queue.filter(job => job.early?.shown)] : jobs
    if (undone) {
      this.#queue = this.#queue.filter(job => !job.early?.shown)
      this.#early.clear()
      // Readers may have seen the early writes rolled back here. Bump the revision, so that their blocking queries return.
      this.#revision += 1
      this.#oweFloor()
      this.#hub.reset(this.#revision)
    }
    for (const job of refused) {
      if (!job.early?.shown) this.#ordinary -= 1
      job.reject(failure)
    }
  }

  /**
   * Raises `earlyFloor`, a lower bound for the indexes of blocking queries. Early writes up to the current revision may have been lost, and
   * an index that included them must not decrease.
   */
  #oweFloor(): void {
    if (!this.#floorRule) return
    const [key, modRevision] = [`${floorPrefix}${earlyFloor}`, this.#revision]
    this.#owedFloor = { key, value: floorValue, createRevision: modRevision, modRevision }
    this.#early.add(this.#owedFloor)
  }

  *#apply(txn: Txn, group: Group): Generator<void, TxnResult> {
    for (const each of txn.compare ?? []) {
      const holds = 'from' in each ? this.#isUntouched(each, group) : this.#isUnchanged(each)
      if (!holds) return { ok: false, revision: group.revision }
    }
    for (const op of txn.ops) {
      if (op.op === 'put' && op.lease !== undefined && !this.#leases.has(op.lease)) throw leaseEnded(op.lease)
    }
    const revision = Math.max(group.revision, txn.after ?? 0) + 1
    const events: WatchEvent[] = []
    const deletedPrefixes: string[] = []
    const floors = new Floors(this.#floorRule, key => this.#record(Buffer.from(key))?.value)
    const remove = (key: Buffer): void => {
      const event = this.#delete(key, revision, floors)
      if (event) events.push(event)
    }
    for (const op of txn.ops) {
      if (op.op === 'put') events.push(this.#put(op.key, op.value, op.lease ?? '', revision, floors))
      else if (op.op === 'delete') remove(Buffer.from(op.key))
      else {
        const [prefix, before] = [Buffer.from(op.prefix), events.length]
        for (let hasMore = true; hasMore;) {
          const keys = keysUnder(this.#environment.entries, prefix, keysPerStep)
          floors.within(op.prefix, () => keys.forEach(remove))
          hasMore = keys.length === keysPerStep
          if (events.length >= keysPerStep) yield
        }
        if (events.length - before >= keysPerStep) deletedPrefixes.push(prefix.toString())
      }
    }
    for (const key of floors.raised(txn.ops)) events.push(this.#put(key, floorValue, '', revision))
    if (events.length > 0) {
      group.revision = revision
      group.changed = true
      group.batches.push({ revision, events: inKeyOrder(events), ...(deletedPrefixes.length > 0 && { deletedPrefixes }) })
    }
    return { ok: true, revision: group.revision }
  }

  #isUnchanged({ key, modRevision }: Compare): boolean {
    return (this.#record(Buffer.from(key))?.modRevision ?? 0) === modRevision
  }

  /** Evaluates a range condition. Checks the keys written after `notAfter`, or all keys of the range if the history is too short. */
  #isUntouched({ from, to, notAfter }: CompareRange, group: Group): boolean {
    if (group.revision <= notAfter) return true
    const [first, last] = [Buffer.from(from), Buffer.from(to)]
    const recent = this.#hub.since(notAfter)
    if (!recent) {
      const all = this.#environment.entries.getRange({ start: first, end: Buffer.concat([last, Buffer.from([0])]) })
      for (const { key, value } of all) if (this.#environment.rows.decode(key, value).modRevision > notAfter) return false
      return true
    }
    for (const { events } of [...recent, ...group.batches]) {
      for (const each of events) {
        if (each.value === null) continue
        const key = Buffer.from(each.key)
        const isWithin = Buffer.compare(first, key) <= 0 && Buffer.compare(key, last) <= 0
        if (isWithin && (this.#record(key)?.modRevision ?? 0) > notAfter) return false
      }
    }
    return true
  }

  #put(key: string, value: Uint8Array, lease: string, revision: number, floors?: Floors): WatchEvent {
    const bytes = Buffer.from(key)
    const before = this.#record(bytes)
    floors?.note(key, before?.value, value)
    this.#leases.hang(bytes, before?.lease ?? '', lease)
    const createRevision = before?.createRevision ?? revision
    this.#environment.rows.putRecord(bytes, { createRevision, modRevision: revision, lease, value }, before)
    return { key, value, createRevision, modRevision: revision }
  }

  #delete(bytes: Buffer, revision: number, floors?: Floors): WatchEvent | undefined {
    const before = this.#record(bytes)
    if (!before) return undefined
    const key = bytes.toString()
    floors?.note(key, before.value, undefined)
    this.#leases.hang(bytes, before.lease, '')
    this.#environment.rows.removeRecord(bytes, before)
    return { key, value: null, createRevision: 0, modRevision: revision }
  }

  #storedRevision(): number {
    return this.#environment.rows.revision()
  }

  #snapshot(): Snapshot {
    return {
      revision: this.#storedRevision(),
      record: key => this.#record(Buffer.from(key)),
      keysUnder: prefix => keysUnder(this.#environment.entries, Buffer.from(prefix)).map(key => key.toString()),
    }
  }

  #record(key: Buffer): CheckedRecord | undefined {
    return this.#environment.rows.record(key)
  }

  /** Runs a read outside of a group. */
  #reading<T>(read: () => T): T {
    this.#files?.beforeRead()
    try {
      return read()
    } catch (error) {
      this.#fail(error)
    }
  }

  #fail(error: unknown): never {
    throw error instanceof Damage ? this.#guard.explain(error) : error
  }

  #inspect(): void {
    const { problem } = this
    if (problem === this.#reported) return
    if (problem === undefined) this.#logger.info('the store can write again')
    else this.#logger.error({ error: problem }, 'the store cannot write')
    this.#reported = problem
  }

  async #scrub(): Promise<void> {
    while (this.#sliced) await this.#sliced
    if (this.#closed || !this.#isOpen || this.problem !== undefined) return
    const snapshot = this.#environment.root.useReadTransaction()
    const steps = this.#guard.scrub()
    const scan = forEachInSlices(steps, () => this.#isOpen || steps.return()).finally(() => snapshot.done())
    this.#scans.add(scan)
    await scan.finally(() => this.#scans.delete(scan))
  }

  #checkOpen(): void {
    if (this.#closed) throw new MeshError('unavailable', `the store in ${this.#dir} is closed; start the agent again`)
  }
}

function shownIn({ meta }: Environment): number {
  return Number(meta.get(metaKeys.shown)?.toString() ?? 0)
}

/** The highest revision that readers may have seen before this start. */
function revisionOf(environment: Environment): number {
  return Math.max(environment.rows.revision(), shownIn(environment))
}

/** A MeshError refuses this job only. Any other error comes from LMDB and rolls back the whole group. */
function* runJob(job: Job, group: Group): Generator<void, Outcome> {
  try {
    const value = job.run(group)
    return { value: isGeneratorObject(value) ? yield* value as Generator<void, unknown> : value }
  } catch (error) {
    if (error instanceof MeshError) return { error }
    throw error
  }
}
