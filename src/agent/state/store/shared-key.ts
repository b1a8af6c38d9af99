/**
 * The cluster key, which encrypts (seals) the secrets of a store that several servers share. Each server has it in the key file of its data
 * directory. The store records which key is current, and distributes it in two ways. New servers get a copy that is encrypted with the
 * `encrypt` setting. After a rotation, the other servers get a copy that is encrypted with the previous cluster key.
 */
import { createHash } from 'node:crypto'
import { rmSync } from 'node:fs'
import { messageOf, MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { formatKeys, newClusterKey, parseKeys, putKeysFirst, readKeyFile, withFirst, writeKeyFile, type ClusterKey } from './cluster-key.ts'
import { Seal } from './seal.ts'
import type { Entry, Op, Store, Watch } from './store.ts'

export interface SharedKeyOptions {
  engine: Store
  keyFile: string
  /** The key from the `encrypt` setting. */
  encryptKey?: Uint8Array | undefined
  /** The record that names the cluster key. A rotation also writes a record with this name plus `-handover`. */
  keyRecord: string
  /**
   * Called if this server cannot obtain the key with this id. Returns true if the operator has declared the key lost; a new cluster key is
   * then recorded.
   */
  giveUp: (keyId: string) => Promise<boolean>
  logger: Logger
}

interface KeyRecord {
  /** Id of the current cluster key. */
  id: string
  /** Ids of the current key and of former ones. */
  ids?: string[]
  /** The keys themselves, sealed with `encrypt`. */
  keys?: string
}

/**
 * Lifetime of the handover record, from which running servers get a rotated key. A server that starts within this time can open it with the
 * former key, too.
 */
const handoverMs = 3_600_000
const writeRetryMs = 1000

export class SharedKey {
  readonly seal: Seal
  readonly #options: SharedKeyOptions
  readonly #wrapping: Seal | undefined
  #watch: Watch | undefined
  #writeRetry: NodeJS.Timeout | undefined
  #onChange = () => {}

  private constructor(options: SharedKeyOptions) {
    this.#options = options
    const { encryptKey } = options
    this.#wrapping = encryptKey && new Seal([wrappingKeyOf(encryptKey)])
    this.seal = new Seal([newClusterKey()])
  }

  /** Gets the key of the cluster, or makes it if this is the first server. */
  static async open(options: SharedKeyOptions): Promise<SharedKey> {
    const key = new SharedKey(options)
    key.seal.replaceKeys(await key.#obtain())
    await key.#follow()
    return key
  }

  /** True if an operator has put a new key first in the key file, and no server has published it to the others yet. */
  async hasNewKey(): Promise<boolean> {
    return (await this.#newKeys()) !== undefined
  }

  /** Makes a new key in the key file the cluster's key. Every live server receives it before any record that it seals. */
  async publish(): Promise<void> {
    const { engine, keyRecord } = this.#options
    const found = await this.#newKeys()
    if (!found) return
    const { keys, entry } = found
    const handover = `${keyRecord}-handover`
    const lease = await engine.lease(handoverMs)
    const ops: Op[] = [
      { op: 'put', key: keyRecord, value: this.#recordOf(keys) },
      { op: 'put', key: handover, value: Buffer.from(JSON.stringify({ keys: this.seal.seal(textOf(keys), handover) })), lease: lease.id },
    ]
    const { ok } = await engine.txn({ compare: [{ key: keyRecord, modRevision: entry.modRevision }], ops })
    if (!ok) throw new MeshError('conflict', 'another server has replaced the cluster key at the same time; its key applies')
  }

  /** Called when another server has replaced the key. */
  onChange(listener: () => void): void {
    this.#onChange = listener
  }

  close(): void {
    clearTimeout(this.#writeRetry)
    this.#watch?.close()
  }

  async #newKeys(): Promise<{ keys: readonly ClusterKey[]; entry: Entry } | undefined> {
    const { engine, keyFile, keyRecord } = this.#options
    const keys = readKeyFile(keyFile)
    const entry = await engine.get(keyRecord)
    const known = entry ? recordIn(entry) : undefined
    if (!keys || !entry || !known || known.id === keys[0]!.id || known.ids?.includes(keys[0]!.id)) return undefined
    return { keys, entry }
  }

  async #obtain(): Promise<readonly ClusterKey[]> {
    const { engine, keyFile, keyRecord, logger, giveUp } = this.#options
    for (;;) {
      const own = readKeyFile(keyFile)
      const entry = await engine.get(keyRecord)
      const record = entry && recordIn(entry)
      if (own && record && own.some(({ id }) => id === record.id)) {
        await this.#handOn(own, entry, record)
        return withFirst(own, record.id)
      }
      if (record) {
        const keys = this.#keysIn(record, own, await engine.get(`${keyRecord}-handover`))
        if (keys) {
          putKeysFirst(keyFile, keys)
          logger.info({ keyFile, keyId: record.id }, 'got the cluster key from the other servers')
        } else if (await giveUp(record.id)) {
          await engine.txn({ compare: [{ key: keyRecord, modRevision: entry.modRevision }], ops: [{ op: 'delete', key: keyRecord }] })
          logger.warn({ keyId: record.id }, 'everything that the lost cluster key sealed was deleted')
        } else throw this.#missing(record)
        continue
      }
      const keys = own ?? [newClusterKey()]
      // The key must be on disk before anything is sealed with it.
      if (!own) writeKeyFile(keyFile, keys)
      const ops: Op[] = [{ op: 'put', key: keyRecord, value: this.#recordOf(keys) }]
      const { ok } = await engine.txn({ compare: [{ key: keyRecord, modRevision: 0 }], ops })
      if (ok) logger.info({ keyFile }, 'there was no cluster in the store that this server shares with others; creating a new one')
      // Another server was first, so its key applies. The key created here has sealed nothing, and can be deleted.
      if (!ok && !own) rmSync(keyFile, { force: true })
    }
  }

  /** Reseals the keys for new servers if the `encrypt` setting was added or changed. */
  async #handOn(own: readonly ClusterKey[], { modRevision }: Entry, record: KeyRecord): Promise<void> {
    const { engine, keyRecord, logger } = this.#options
    if (!this.#wrapping || this.#unwrapped(record)) return
    const value = this.#recordOf(withFirst(own, record.id))
    const { ok } = await engine.txn({ compare: [{ key: keyRecord, modRevision }], ops: [{ op: 'put', key: keyRecord, value }] })
    if (ok) logger.info('new servers get the cluster key with the current "encrypt" from now on')
  }

  async #follow(): Promise<void> {
    const { engine, keyRecord, logger } = this.#options
    const read = async () => {
      const [entry, handover] = [await engine.get(keyRecord), await engine.get(`${keyRecord}-handover`)]
      if (entry) this.#takeOver(recordIn(entry), handover)
    }
    const failed = (error: unknown) => logger.error({ error: messageOf(error) }, 'cannot sync the cluster key with the other servers')
    const { revision } = engine
    // The watch delivers a new key before any record that it seals, because such records have a later revision.
    this.#watch = engine.watch(keyRecord, revision, {
      onBatch: ({ events }) => {
        const valueOf = (key: string) => events.find(each => each.key === key && each.value !== null) as Entry | undefined
        const entry = valueOf(keyRecord)
        if (entry) this.#takeOver(recordIn(entry), valueOf(`${keyRecord}-handover`))
      },
      onCompacted: () => {
        this.#watch?.close()
        this.#follow().catch(failed)
      },
    })
    await read()
  }

  #takeOver(record: KeyRecord, handover: Entry | undefined): void {
    const { keyFile, logger } = this.#options
    if (record.id === this.seal.keyId) return
    try {
      const own = readKeyFile(keyFile)
      const keys = own?.some(({ id }) => id === record.id) ? withFirst(own, record.id) : this.#keysIn(record, own, handover)
      if (!keys) throw this.#missing(record)
      // Apply the keys in memory first: the file may be on a full disk.
      this.seal.replaceKeys(keys)
      this.#write(keys)
    } catch (error) {
      logger.error({ error: messageOf(error) }, 'this server cannot adopt the new cluster key')
    }
    if (record.id === this.seal.keyId) this.#onChange()
  }

  /** Writes the keys to the key file, and retries until that succeeds: operators copy the file to decrypt their backups. */
  #write(keys: readonly ClusterKey[], isRetry = false): void {
    const { keyFile, logger } = this.#options
    clearTimeout(this.#writeRetry)
    try {
      putKeysFirst(keyFile, keys)
      logger.info({ keyId: keys[0]!.id }, 'the cluster key was replaced')
    } catch (error) {
      if (!isRetry) logger.error({ keyFile, error: messageOf(error) }, 'cannot write the new cluster key; retrying every second')
      this.#writeRetry = setTimeout(() => this.#write(keys, true), writeRetryMs).unref()
    }
  }

  #recordOf(keys: readonly ClusterKey[]): Buffer {
    const sealed = this.#wrapping?.seal(textOf(keys), this.#options.keyRecord)
    const record: KeyRecord = { id: keys[0]!.id, ids: keys.map(({ id }) => id), ...(sealed && { keys: sealed }) }
    return Buffer.from(JSON.stringify(record))
  }

  #unwrapped({ keys }: KeyRecord): Buffer | undefined {
    return keys === undefined ? undefined : this.#wrapping?.open(keys, this.#options.keyRecord)
  }

  /** Returns the cluster's keys from the store, if `encrypt` or one of this server's keys decrypts them. */
  #keysIn(record: KeyRecord, own: readonly ClusterKey[] | undefined, handover: Entry | undefined): ClusterKey[] | undefined {
    const handed = handover && own && new Seal(own).open(recordIn(handover).keys ?? '', handover.key)
    return [handed, this.#unwrapped(record)]
      .map(text => text && parseKeys(text.toString(), 'the cluster key in the store'))
      .find(keys => keys?.some(({ id }) => id === record.id))
  }

  #missing({ id, keys }: KeyRecord): MeshError {
    const { encryptKey, keyFile } = this.#options
    const why =
      keys === undefined
        ? 'the servers have no "encrypt" with which to share it'
        : encryptKey
          ? 'the key of "encrypt" here is not that of the other servers'
          : 'the configuration has no "encrypt", with which the other servers share it'
    return new MeshError(
      'unavailable',
      `this server does not have the cluster key ${id}, which decrypts the secrets of the store, and ${why}; set the same "encrypt" on all servers, or copy the file cluster-key from the data_dir of another one to ${keyFile}. If no server has it any more, stop all of them and write ${id} into ${keyFile}-reset: the next start then deletes what it sealed, creates a new CA root, and peerings need new tokens`,
    )
  }
}

function recordIn({ value }: Entry): KeyRecord {
  return JSON.parse(Buffer.from(value).toString()) as KeyRecord
}

function textOf(keys: readonly ClusterKey[]): Buffer {
  return Buffer.from(formatKeys(keys))
}

function wrappingKeyOf(encryptKey: Uint8Array): ClusterKey {
  return {
    id: createHash('sha256').update('isthmus encrypt').update(encryptKey).digest('hex').slice(0, 16),
    secret: Buffer.from(encryptKey),
  }
}
