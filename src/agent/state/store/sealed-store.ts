/** A store whose engine never sees a secret in plain text: secrets are sealed as they are written and opened as they are read. */
import { writeFileSync } from 'node:fs'
import { dirname } from 'node:path'
import { messageOf, MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { mapInSlices } from '../../../lib/time/slices.ts'
import { batches } from './batches.ts'
import { readKeyFile, repairKeyFile, rotationMarkOf, withFirst, type ClusterKey } from './cluster-key.ts'
import type { Seal } from './seal.ts'
import { keyIdsOf, openRecord, sealRecord, type SecretsOf } from './sealed-records.ts'
import { StoreLayer } from './store-layer.ts'
import type { Entry, Op, Store, Txn, TxnResult, Watch, WatchBatch, WatchEvent, WatchHandler } from './store.ts'

/** Number of records that are resealed in one transaction, which has a condition for each. */
const maxCompared = 64
const repairEveryMs = 5000

/** Backups read the inherited `engine` directly, so that they get the records still encrypted. */
export class SealedStore extends StoreLayer {
  readonly seal: Seal
  readonly secretsOf: SecretsOf
  /** The file with the cluster key. */
  readonly keyFile: string
  /** Called with each write as it begins, for metrics. */
  onWrite: ((write: Promise<unknown>) => void) | undefined
  /** Hook of the audit log: it receives each transaction before sealing, and may add operations. */
  aroundWrite: ((txn: Txn, write: (txn: Txn) => Promise<TxnResult>) => Promise<TxnResult>) | undefined
  readonly #logger: Logger
  readonly #timer = setInterval(() => this.#repair(), repairEveryMs).unref()
  #isClosed = false

  constructor(options: { engine: Store; seal: Seal; secretsOf: SecretsOf; keyFile: string; logger: Logger }) {
    super(options.engine)
    this.seal = options.seal
    this.secretsOf = options.secretsOf
    this.keyFile = options.keyFile
    this.#logger = options.logger
  }

  override get problem(): string | undefined {
    return this.engine.problem ?? this.#repair()
  }

  override close(): Promise<void> {
    this.#isClosed = true
    clearInterval(this.#timer)
    return super.close()
  }

  override async get(key: string): Promise<Entry | undefined> {
    const entry = await this.engine.get(key)
    return entry && this.#opened(entry)
  }

  override async list(prefix: string): Promise<{ entries: Entry[]; revision: number }> {
    const { entries, revision } = await this.engine.list(prefix)
    return { entries: await mapInSlices(entries, entry => this.#opened(entry)), revision }
  }

  override txn(txn: Txn): Promise<TxnResult> {
    return this.aroundWrite ? this.aroundWrite(txn, each => this.#write(each)) : this.#write(txn)
  }

  #write(txn: Txn): Promise<TxnResult> {
    const ops = txn.ops.map(op => this.#sealed(op))
    // A restart needs the key to open this record, so make sure that the key file exists.
    if (ops.some((op, i) => op.op === 'put' && op !== txn.ops[i] && this.secretsOf(op.key) === 'all')) this.#repair()
    const write = this.engine.txn({ ...txn, ops })
    this.onWrite?.(write)
    return write
  }

  override watch(prefix: string, afterRevision: number, handler: WatchHandler): Watch {
    return this.engine.watch(prefix, afterRevision, {
      onBatch: batch => handler.onBatch(this.#openedBatch(batch)),
      onCompacted: revision => handler.onCompacted(revision),
    })
  }

  /** Reloads the key file after it has changed. If the file cannot be read, the current keys stay in use. */
  readKeysAgain(): void {
    try {
      const keys = readKeyFile(this.keyFile)
      // Keep the current encryption key first: a new key in the file encrypts only after `sealAgain`.
      if (keys?.some(({ id }) => id === this.seal.keyId)) this.seal.replaceKeys(withFirst(keys, this.seal.keyId))
    } catch (error) {
      this.#logger.warn({ error: messageOf(error) }, 'the cluster key cannot be reloaded; the agent keeps the current one')
    }
  }

  /**
   * Adopts a new key from the key file, and reseals the records of former keys with it. After a crash, records of both keys remain
   * readable, and the next start finishes the work. Returns the number of resealed records.
   */
  async sealAgain(): Promise<number> {
    const keys = this.presentKeys()
    if (keys[0]!.id !== this.seal.keyId) writeFileSync(rotationMarkOf(this.keyFile), '')
    this.seal.replaceKeys(keys)
    return this.sealRecords('')
  }

  /** Rewrites the files that a restart needs beside the store, if they were deleted or damaged. Throws if that fails. */
  protected repairFiles(): void {
    if (repairKeyFile(this.keyFile, this.seal.clusterKeys))
      this.#logger.warn({ keyFile: this.keyFile }, 'the file of the cluster key was missing or damaged, and was written again')
  }

  /** Returns the problem if the files cannot be repaired. */
  #repair(): string | undefined {
    try {
      if (!this.#isClosed) this.repairFiles()
      return undefined
    } catch (error) {
      return `a restart would not find the cluster key or the id of this agent in ${dirname(this.keyFile)}: ${messageOf(error)}; put the directory back or make it writable, and the agent writes them again`
    }
  }

  /** Reads the key file. Throws unless it contains the current sealing key. */
  protected presentKeys(): readonly ClusterKey[] {
    const keys = readKeyFile(this.keyFile)
    if (keys?.some(({ id }) => id === this.seal.keyId)) return keys
    const text = `${this.keyFile} does not contain the cluster key ${this.seal.keyId}, which seals the store; put it back`
    throw new MeshError('conflict', text)
  }

  /** Reseals the records under this prefix that a former key has sealed. Returns their number. */
  protected async sealRecords(prefix: string): Promise<number> {
    let count = 0
    for (let due = await this.#sealedBefore(prefix); due.length > 0; due = await this.#sealedBefore(prefix)) {
      const revisions = new Map(due.map(({ key, modRevision }) => [key, modRevision]))
      for (const ops of batches(
        due.map((entry): Op => ({ op: 'put', key: entry.key, value: entry.value })),
        maxCompared,
      )) {
        const compare = ops.flatMap(op => ('key' in op ? { key: op.key, modRevision: revisions.get(op.key)! } : []))
        // A record that changed meanwhile fails the batch. Its write has resealed it, and the next round retries the rest.
        if ((await this.txn({ compare, ops })).ok) count += ops.length
      }
    }
    return count
  }

  /** Returns the decrypted records that a former key has sealed. Skips records with any part that cannot be decrypted. */
  async #sealedBefore(prefix: string): Promise<Entry[]> {
    const { entries } = await this.engine.list(prefix)
    return mapInSlices(entries, entry => {
      const secrets = this.secretsOf(entry.key)
      if (secrets === undefined) return undefined
      if (keyIdsOf(entry.value, secrets).every(id => id === this.seal.keyId)) return undefined
      const { value, closed } = openRecord(this.seal, entry.key, entry.value, secrets)
      return value && closed.length === 0 ? { ...entry, value } : undefined
    })
  }

  #sealed(op: Op): Op {
    const secrets = op.op === 'put' ? this.secretsOf(op.key) : undefined
    if (op.op !== 'put' || secrets === undefined) return op
    return { ...op, value: sealRecord(this.seal, op.key, op.value, secrets) }
  }

  #openedBatch(batch: WatchBatch): WatchBatch {
    if (!batch.events.some(({ key, value }) => value !== null && this.secretsOf(key) !== undefined)) return batch
    const events = batch.events.map(event => {
      if (event.value === null) return event
      // A record that does not open counts as deleted, as in `get` and `list`.
      return this.#opened(event as Entry) ?? ({ ...event, value: null, createRevision: 0 } satisfies WatchEvent)
    })
    return { ...batch, events }
  }

  #opened(entry: Entry): Entry | undefined {
    const secrets = this.secretsOf(entry.key)
    if (secrets === undefined) return entry
    const { value, closed } = openRecord(this.seal, entry.key, entry.value, secrets)
    if (closed.length > 0) {
      this.#logger.error(
        { record: entry.key, keyIds: closed },
        'a sealed record cannot be decrypted: it was damaged or moved, or its key is missing; it is ignored',
      )
    }
    return value && { ...entry, value }
  }
}
