/**
 * Handles the data format of a store that several servers share. A newer build reads the former format, and also writes it until every live
 * server can read the new one. The leader then converts the stored data (`servers/format-change.ts`). A build that cannot read the format
 * of the store exits. This layer also adds and verifies the checksums of values, which etcd does not have.
 */
import { verified, withChecksum } from '../../../lib/text/checked-json.ts'
import { MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { mapInSlices } from '../../../lib/time/slices.ts'
import { batches } from './batches.ts'
import { quoteKey } from './damage.ts'
import { latestFormat, migrated, stepsFrom, type Migration } from './migration.ts'
import { ownerKeyOf } from './own-records.ts'
import { StoreLayer } from './store-layer.ts'
import type { Entry, Op, Store, Txn, TxnResult, Watch, WatchEvent, WatchHandler } from './store.ts'

export interface SharedFormatOptions {
  engine: Store
  /** The record with the number of the format. */
  record: string
  migrations: readonly Migration[]
  /** Called when the other servers have moved to a format that this build cannot read. */
  onOutdated: () => void
  logger: Logger
}

interface Stored {
  format: number
  /** The oldest format that entries may still have. */
  from: number
}

/** Number of entries that are converted in one transaction, which has a condition for each. */
const maxCompared = 64

export class SharedFormat extends StoreLayer {
  readonly #options: SharedFormatOptions
  /** The newest format that this build reads. */
  readonly latest: number
  #stored!: Stored
  /** Steps applied on reads: from the oldest format in the store to the latest one. */
  #forward: readonly Migration[] = []
  /** Steps undone on writes: from the latest format back to the format of the store. */
  #back: readonly Migration[] = []
  #writesChecksums = false
  /** Keys whose newest value does not match its checksum. */
  readonly #damaged = new Set<string>()
  #watch: Watch | undefined

  private constructor(options: SharedFormatOptions) {
    super(options.engine)
    this.#options = options
    this.latest = latestFormat(options.migrations)
  }

  /** Refuses a store of a newer format. */
  static async open(options: SharedFormatOptions): Promise<SharedFormat> {
    const layer = new SharedFormat(options)
    const { engine, record: key } = options
    const { latest } = layer
    const value = Buffer.from(JSON.stringify({ format: latest, from: latest } satisfies Stored))
    await engine.txn({ compare: [{ key, modRevision: 0 }], ops: [{ op: 'put', key, value }] })
    const entry = (await engine.get(key))!
    layer.#see(entry)
    if (layer.#stored.format > latest) throw layer.#outdated()
    layer.#follow(entry.modRevision)
    return layer
  }

  /** True while some entries may have an earlier format than the latest one. */
  get isBehind(): boolean {
    return this.#stored.from < this.latest
  }

  override get problem(): string | undefined {
    const [key] = this.#damaged
    return this.engine.problem ?? (key === undefined ? undefined : damaged(key).message)
  }

  override async get(key: string): Promise<Entry | undefined> {
    const entry = await this.engine.get(key)
    return entry && this.#read(entry)
  }

  override async list(prefix: string): Promise<{ entries: Entry[]; revision: number }> {
    const listed = await this.engine.list(prefix)
    return { ...listed, entries: await mapInSlices(listed.entries, entry => this.#read(entry)) }
  }

  override txn(txn: Txn): Promise<TxnResult> {
    if (this.#stored.format > this.latest) return Promise.reject(this.#outdated())
    return this.engine.txn({ ...txn, ops: txn.ops.map(op => this.#written(op)) })
  }

  override watch(prefix: string, afterRevision: number, handler: WatchHandler): Watch {
    return this.engine.watch(prefix, afterRevision, {
      onBatch: batch => {
        // A large deletion has nothing to verify.
        const isPlain = this.#damaged.size === 0 && batch.events.every(({ value }) => value === null)
        handler.onBatch(isPlain ? batch : { ...batch, events: batch.events.flatMap(event => this.#readEvent(event) ?? []) })
      },
      onCompacted: revision => handler.onCompacted(revision),
    })
  }

  override close(): Promise<void> {
    this.#watch?.close()
    return super.close()
  }

  /** Makes every server write the format `to` from now on. Call it only when all of them can read that format, and then call `convert`. */
  async raise(to = this.latest): Promise<void> {
    const { migrations, logger } = this.#options
    const { format } = this.#stored
    if (format >= to) return
    const steps = stepsFrom(format, migrations).filter(step => step.format <= to)
    const adds = steps.flatMap(step => step.adds ?? []).map((each): Op => ({ op: 'put', ...each }))
    await this.#write({ format: to, from: this.#stored.from }, adds)
    logger.info({ from: format, to, changes: steps.map(step => step.about) }, 'all servers read the new format of stored data')
  }

  /**
   * Converts the entries of earlier formats, and returns their number. Servers that have not seen `raise` yet may still write more of them.
   */
  async convert(): Promise<number> {
    const { entries } = await this.engine.list('')
    const changed = entries.flatMap((entry): (Entry & { next: Uint8Array | undefined })[] => {
      const next = this.#read(entry)?.value
      const stored = verified(entry.value, entry.key)!
      const lacksChecksum = stored === entry.value && this.#forward.some(step => step.checksumsAtOnce?.(entry.key))
      return next && Buffer.compare(next, stored) === 0 && !lacksChecksum ? [] : [{ ...entry, next }]
    })
    const revisions = new Map(changed.map(({ key, modRevision }) => [key, modRevision]))
    const ops = changed.map(({ key, next }): Op => (next ? { op: 'put', key, value: next } : { op: 'delete', key }))
    for (const batch of batches(ops, maxCompared)) {
      const compare = batch.flatMap(op => ('key' in op ? { key: op.key, modRevision: revisions.get(op.key)! } : []))
      // An entry that was written meanwhile either has the latest format, or is found by the next call.
      await this.txn({ compare, ops: batch })
    }
    return changed.length
  }

  /** Records that all entries have the latest format. */
  finish(): Promise<void> {
    return this.#write({ format: this.latest, from: this.latest })
  }

  async #write(next: Stored, more: Op[] = []): Promise<void> {
    const { engine, record: key } = this.#options
    const entry = await engine.get(key)
    const value = Buffer.from(JSON.stringify(next))
    await engine.txn({ compare: [{ key, modRevision: entry?.modRevision ?? 0 }], ops: [{ op: 'put', key, value }, ...more] })
  }

  #follow(afterRevision: number): void {
    const { engine, record } = this.#options
    this.#watch = engine.watch(record, afterRevision, {
      onBatch: ({ events }) => {
        for (const event of events) if (event.value !== null) this.#see(event as Entry)
        this.#judge()
      },
      onCompacted: revision => {
        this.#watch?.close()
        void engine.get(record).then(entry => {
          if (entry) this.#see(entry)
          this.#judge()
          this.#follow(revision)
        })
      },
    })
  }

  #see({ value }: Entry): void {
    const { migrations } = this.#options
    this.#stored = JSON.parse(Buffer.from(value).toString()) as Stored
    this.#writesChecksums = migrations.some(step => 'checksumsAtOnce' in step && step.format <= this.#stored.format)
    this.#forward = stepsFrom(this.#stored.from, migrations)
    this.#back = stepsFrom(this.#stored.format, migrations).toReversed()
  }

  #judge(): void {
    if (this.#stored.format <= this.latest) return
    this.#options.logger.error(this.#outdated().message)
    this.#options.onOutdated()
  }

  #read(entry: Entry): Entry | undefined {
    const value = verified(entry.value, entry.key)
    if (value) return this.#migrated(entry, value)
    this.#noteDamage(entry.key)
    throw damaged(entry.key)
  }

  /** Undefined for a damaged value, so that watchers keep the last intact one. */
  #readEvent(event: WatchEvent): WatchEvent | undefined {
    const value = event.value && verified(event.value, event.key)
    if (value === undefined) {
      this.#noteDamage(event.key)
      return undefined
    }
    this.#damaged.delete(event.key)
    return value === null ? event : (this.#migrated(event as Entry, value) ?? { ...event, value: null, createRevision: 0 })
  }

  #migrated(entry: Entry, value: Uint8Array): Entry | undefined {
    const next = this.#forward.length === 0 ? value : migrated({ key: ownerKeyOf(entry.key), value }, this.#forward)?.value
    return next && (next === entry.value ? entry : { ...entry, value: next })
  }

  #noteDamage(key: string): void {
    if (!this.#damaged.has(key)) this.#options.logger.error(damaged(key).message)
    this.#damaged.add(key)
  }

  #written(op: Op): Op {
    if (op.op !== 'put') return op
    const key = ownerKeyOf(op.key)
    const value = this.#back.reduce((next, step) => step.back?.({ key, value: next }) ?? next, op.value)
    return { ...op, value: this.#writesChecksums ? withChecksum(value, op.key) : value }
  }

  #outdated(): MeshError {
    return new MeshError(
      'unavailable',
      `the data of this cluster have format ${this.#stored.format}, and this isthmus reads formats up to ${this.latest}; install the version that the other servers have`,
    )
  }
}

function damaged(key: string): MeshError {
  return new MeshError(
    'unavailable',
    `the store in etcd is damaged: the record ${quoteKey(key)} does not match its checksum; replace the etcd member that has the damage, or delete the record with etcdctl and write it again (docs/backup.md#recover-a-damaged-store)`,
  )
}
