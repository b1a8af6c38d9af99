/**
 * The storage engine for several servers, which keeps the store in etcd. Reads are served from an in-memory copy (the mirror), which one
 * etcd watch updates; see `feed.ts`. A write is computed from the mirror, and etcd applies it only if the records that it depends on are
 * unchanged; see `writer.ts`.
 */
import { pause } from '../../../../lib/time/abort.ts'
import { systemClock, type Clock } from '../../../../lib/clock.ts'
import { MeshError } from '../../../../lib/errors.ts'
import type { Logger } from '../../../../lib/log.ts'
import { mapInSlices } from '../../../../lib/time/slices.ts'
import type { Entry, FloorRule, Lease, Store, StoreMember, Txn, TxnResult, Watch, WatchHandler } from '../store.ts'
import { checkTxn } from '../txn-limits.ts'
import { historyLimits, type HistoryLimits } from '../watch-hub.ts'
import { Compaction } from './compaction.ts'
import { Confirmation } from './confirmation.ts'
import { Connection, type ConnectionOptions } from './connection.ts'
import { failure, isFinal } from './errors.ts'
import { Feed, type SeenRevision } from './feed.ts'
import { KeySpace } from './key-space.ts'
import { membersOf } from './cluster-members.ts'
import { Leases } from './leases.ts'
import { Writer } from './writer.ts'

export interface EtcdStoreOptions extends ConnectionOptions {
  /** The prefix of all keys of the store. Clusters that share an etcd need different prefixes, and none may begin with another. */
  prefix: string
  logger: Logger
  clock?: Clock
  floors?: FloorRule
  /** How much history watches of this process may request. */
  history?: HistoryLimits
  /**
   * Whether this server compacts etcd; false if something else does. Default: true. Compaction retains the revisions of the last minutes,
   * and affects all users of this etcd.
   */
  compact?: boolean
  /** How long to wait for etcd, which may start at the same time. Default: 10 s. */
  startMs?: number
}

const defaultStartMs = 10_000
const retryMs = 200

export async function openEtcdStore(options: EtcdStoreOptions): Promise<Store> {
  const { clock = systemClock, startMs = defaultStartMs } = options
  const keys = new KeySpace(options.prefix)
  const connection = new Connection({ ...options, clock })
  const store = new EtcdStore({ ...options, clock, keys, connection })
  const start = clock.monotonicMs()
  // Hold the event loop open: without a connection, the process might otherwise exit while it waits.
  const alive = setInterval(() => {}, startMs)
  try {
    for (;;) {
      try {
        await store.start()
        return store
      } catch (error) {
        if (isFinal(error) || clock.monotonicMs() - start > startMs) {
          await store.close()
          throw failure(error, keys.prefix)
        }
        await pause(clock, retryMs)
      }
    }
  } finally {
    clearInterval(alive)
  }
}

class EtcdStore implements Store {
  readonly #options: { endpoints: readonly string[]; keys: KeySpace }
  readonly #connection: Connection
  readonly #feed: Feed
  readonly #writer: Writer
  readonly #leases: Leases
  readonly #confirmation: Confirmation
  readonly #compaction: Compaction
  #closed = false

  constructor(options: EtcdStoreOptions & { clock: Clock; keys: KeySpace; connection: Connection }) {
    this.#options = options
    this.#connection = options.connection
    this.#feed = new Feed({ ...options, history: options.history ?? historyLimits, onRevision: seen => this.#saw(seen) })
    const parts = { ...options, feed: this.#feed }
    this.#writer = new Writer({ ...parts, floors: options.floors })
    this.#leases = new Leases({ ...parts, floors: options.floors, write: txn => this.#writer.submit(txn) })
    this.#confirmation = new Confirmation(parts)
    this.#compaction = new Compaction({ ...parts, compact: options.compact ?? true })
  }

  start(): Promise<void> {
    return this.#feed.start()
  }

  get revision(): number {
    return this.#feed.revision
  }

  get rollbacks(): number {
    return this.#feed.rollbacks
  }

  get lagMs(): number {
    return this.#confirmation.lagMs
  }

  get problem(): string | undefined {
    const { failure: error } = this.#feed
    return error instanceof MeshError ? error.message : undefined
  }

  async get(key: string): Promise<Entry | undefined> {
    this.#checkOpen()
    const entry = this.#feed.mirror.get(key)
    return entry && { ...bare(entry), value: Buffer.from(entry.value) }
  }

  async list(prefix: string): Promise<{ entries: Entry[]; revision: number }> {
    this.#checkOpen()
    const { mirror, revision } = this.#feed
    return { entries: await mapInSlices([...mirror.under(prefix)], bare), revision }
  }

  async txn(txn: Txn): Promise<TxnResult> {
    this.#checkOpen()
    checkTxn(txn)
    this.#leases.check(txn)
    const ops = txn.ops.map(op => (op.op === 'put' ? { ...op, value: Buffer.from(op.value) } : op))
    return this.#writer.submit({ compare: [...(txn.compare ?? [])], ops, after: txn.after })
  }

  watch(prefix: string, afterRevision: number, handler: WatchHandler): Watch {
    this.#checkOpen()
    return this.#feed.hub.watch(prefix, afterRevision, handler)
  }

  lease(ttlMs: number): Promise<Lease> {
    return this.#leases.grant(ttlMs)
  }

  catchUp(): Promise<void> {
    return this.#confirmation.catchUp()
  }

  members(): Promise<StoreMember[]> {
    this.#checkOpen()
    return membersOf(this.#connection, this.#options, this.#feed.cluster).then(members =>
      this.#compaction.isOverdue ? members.map(member => ({ ...member, needsCompaction: true })) : members,
    )
  }

  async close(): Promise<void> {
    if (this.#closed) return
    this.#closed = true
    this.#confirmation.close()
    this.#compaction.close()
    this.#leases.close()
    await this.#writer.close()
    this.#feed.close()
    this.#connection.close()
  }

  #saw(seen: SeenRevision): void {
    this.#writer.saw(seen)
    if (seen.expired.length > 0) this.#leases.expired(seen)
  }

  #checkOpen(): void {
    if (this.#closed) throw new MeshError('unavailable', 'the store in etcd is closed; start the agent again')
  }
}

function bare({ key, value, createRevision, modRevision }: Entry): Entry {
  return { key, value, createRevision, modRevision }
}
