/**
 * Opens a store that several servers share. Its secrets are sealed with one cluster key, which all of them have; see `shared-key.ts`. A
 * server refuses to start if its cluster is missing from the store, because it would create a new cluster.
 */
import { randomUUID } from 'node:crypto'
import { existsSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import os from 'node:os'
import { join } from 'node:path'
import { messageOf, MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { makeDirectory } from '../../lib/make-directory.ts'
import { replaceFile } from '../../../lib/host/replace-file.ts'
import { givenUpFileOf, keyFileOf, newClusterKey, readGivenUp, readKeyFile } from './cluster-key.ts'
import { commitCountFileOf } from './commit-count.ts'
import { lockDataDir } from './data-dir-lock.ts'
import type { Migration } from './migration.ts'
import { OwnRecords } from './own-records.ts'
import { Seal } from './seal.ts'
import { openRecord, sealRecord, type SecretsOf } from './sealed-records.ts'
import { SealedStore } from './sealed-store.ts'
import { SharedFormat } from './shared-format.ts'
import { SharedKey } from './shared-key.ts'
import type { Store } from './store.ts'

export interface SharedStoreOptions {
  /** The data directory of this server; undefined for a temporary one. */
  dir: string | undefined
  /** The key from the `encrypt` setting. */
  encryptKey?: Uint8Array | undefined
  secretsOf: SecretsOf
  /** The record that says which cluster key seals the store. */
  keyRecord: string
  migrations: readonly Migration[]
  /** The record with the format of the data. */
  formatRecord: string
  /** Called when the other servers have moved to a format that this build cannot read. */
  onOutdated?: (() => void) | undefined
  openEngine: () => Promise<Store>
  logger: Logger
}

export async function openSharedStore(options: SharedStoreOptions): Promise<SharedStore> {
  const { secretsOf, logger, openEngine, keyRecord } = options
  const isTemporary = options.dir === undefined
  const dir = options.dir ?? mkdtempSync(join(os.tmpdir(), 'isthmus-dev-'))
  makeDirectory(dir)
  const lock = await lockDataDir(dir, logger)
  const release = () => {
    lock.release()
    if (isTemporary) rmSync(dir, { recursive: true, force: true })
  }
  let engine: Store | undefined
  try {
    engine = await openEngine()
    const { migrations, formatRecord: record, onOutdated = () => {} } = options
    const format = await SharedFormat.open({ engine, record, migrations, onOutdated, logger })
    engine = format
    const idFile = join(dir, 'server-id')
    const known = readServerId(idFile)
    if (known !== undefined && !(await engine.get(keyRecord))) throw lostCluster(dir, idFile)
    const keyFile = keyFileOf(dir)
    const giveUp = (keyId: string) => giveUpSecrets(engine!, keyFile, keyId, secretsOf)
    const key = await SharedKey.open({ ...options, engine, keyFile, giveUp })
    const id = known ?? newServerId(idFile)
    // Remove the embedded store's commit count. The cluster may have moved from this directory's embedded store to etcd, and if it moves
    // back, the new store must not be checked against the old count.
    rmSync(commitCountFileOf(dir), { force: true })
    const sealed = { engine: new OwnRecords(engine, id), seal: key.seal, secretsOf, keyFile, logger }
    const store = new SharedStore(sealed, { format, key, release, server: { id, file: idFile } })
    if (await key.hasNewKey()) await store.sealAgain()
    return store
  } catch (error) {
    await engine?.close()
    release()
    throw error
  }
}

interface SharedParts {
  format: SharedFormat
  key: SharedKey
  release: () => void
  server: { id: string; file: string }
}

/** A store whose cluster key and data format are shared with other servers. Closing it unlocks the data directory. */
export class SharedStore extends SealedStore {
  readonly format: SharedFormat
  readonly #key: SharedKey
  readonly #release: () => void
  readonly #server: SharedParts['server']

  constructor(options: ConstructorParameters<typeof SealedStore>[0], parts: SharedParts) {
    super(options)
    const { format, key, release } = parts
    this.format = format
    this.#key = key
    this.#release = release
    this.#server = parts.server
    const failed = (error: unknown) =>
      options.logger.warn({ error: messageOf(error) }, 'the local state of this server is still sealed with the previous cluster key')
    // Reseal only this server's own records: the server that rotated the key reseals the rest.
    key.onChange(() => void this.sealRecords('local').catch(failed))
  }

  override async sealAgain(): Promise<number> {
    this.presentKeys()
    await this.#key.publish()
    return this.sealRecords('')
  }

  protected override repairFiles(): void {
    super.repairFiles()
    const { id, file } = this.#server
    if (!existsSync(file) || readFileSync(file, 'utf8').trim() !== id) replaceFile(file, `${id}\n`, 0o600)
  }

  override async close(): Promise<void> {
    this.#key.close()
    await super.close()
    this.#release()
  }
}

/** Reads the server id, under which the store holds this server's own records. Returns undefined if the file does not exist. */
function readServerId(path: string): string | undefined {
  try {
    const id = readFileSync(path, 'utf8').trim()
    if (/^[\w-]{8,64}$/.test(id)) return id
    throw new MeshError(
      'invalid',
      `${path} is damaged; put back a copy, or remove it and register the services of this server again that its configuration does not have`,
    )
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error
    return undefined
  }
}

function newServerId(path: string): string {
  const id = randomUUID()
  replaceFile(path, `${id}\n`, 0o600)
  return id
}

function lostCluster(dir: string, idFile: string): MeshError {
  return new MeshError(
    'unavailable',
    `${dir} belongs to a cluster, and the store that this server shares with others is empty; check store.etcd.endpoints and store.etcd.prefix. If the data of etcd are lost, remove ${idFile}: "isthmus agent ... --restore-snapshot FILE" then makes a new cluster of a backup`,
  )
}

/** Deletes everything that this key sealed, if the operator has declared it lost in the reset file. Returns false otherwise. */
async function giveUpSecrets(engine: Store, keyFile: string, keyId: string, secretsOf: SecretsOf): Promise<boolean> {
  if (readGivenUp(keyFile) !== keyId) return false
  const own = readKeyFile(keyFile)
  const seal = new Seal(own ?? [newClusterKey()])
  const { entries } = await engine.list('')
  for (const { key, value, modRevision } of entries) {
    const secrets = secretsOf(key)
    const opened = secrets && openRecord(seal, key, value, secrets)
    if (!opened?.closed.includes(keyId)) continue
    const rest = opened.value && own ? sealRecord(seal, key, opened.value, secrets!) : opened.value
    await engine.txn({ compare: [{ key, modRevision }], ops: [rest ? { op: 'put', key, value: rest } : { op: 'delete', key }] })
  }
  rmSync(givenUpFileOf(keyFile), { force: true })
  return true
}
