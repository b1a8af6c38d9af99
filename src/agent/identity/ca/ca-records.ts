/**
 * The CA's records in the store. The configuration and the roots are public. Keys are stored under a secret prefix, and are only passed as
 * KeyObjects within agent/identity/ca. The record `ca/ledger` holds the last serial number and how long each root is needed.
 */
import type { KeyObject } from 'node:crypto'
import { MeshError } from '../../../lib/errors.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Entry, Op, Store } from '../../state/store/store.ts'
import type { CaRoot } from '../../state/catalog/tables/tables.ts'
import { privateKeyPem, readPrivateKey } from './certificate.ts'
import { readSettings, type CaConfiguration, type CaSettings } from './configuration.ts'
import type { SigningRoot } from './root.ts'

/** The record `ca/configuration`. The cluster id is created once and never changes. */
export interface StoredConfiguration extends CaConfiguration {
  clusterId: string
  /** Keys of `config` that the last write omitted, so that they have their defaults. API responses omit them, too. */
  implied?: string[] | undefined
  /** Roots that were dropped as compromised. They are never accepted again. */
  droppedRootIds?: string[] | undefined
}

export interface CaState {
  configuration: StoredConfiguration
  settings: CaSettings
  roots: CaRoot[]
  active: SigningRoot
  staged: SigningRoot | undefined
  /** The secret fields of the provider's configuration. */
  credentials: Record<string, unknown>
}

/** True if the operator supplies the CA, or has staged a new root. Such a CA is never replaced automatically. */
export function isSupplied({ configuration: { provider, config }, staged }: Pick<CaState, 'configuration' | 'staged'>): boolean {
  return provider !== 'consul' || config['RootCert'] !== undefined || staged !== undefined
}

export async function readState(store: Store): Promise<CaState> {
  // The records are read one by one, so another server may change them in between. Every change also writes the configuration record, so
  // retry if that record has changed.
  for (;;) {
    const configuration = await readConfigurationRecord(store)
    const roots = await readRoots(store)
    const withKey = async (root: CaRoot | undefined) => {
      const key = root && (await readKey(store, root.id))
      return key && { root, key }
    }
    const [active, staged] = [await withKey(roots.find(root => root.active)), await withKey(roots.find(root => root.isStaged))]
    const secret = await store.get(keys.caCredentials())
    if ((await readConfigurationRecord(store))?.modifyIndex !== configuration?.modifyIndex) continue
    if (!configuration || !active) throw new MeshError('internal', 'the CA has no active root with a key; restore the data directory')
    const credentials = secret ? (parse(secret) as CaState['credentials']) : {}
    return { configuration, settings: readSettings(configuration.config), roots, active, staged, credentials }
  }
}

/** The record `ca/ledger`. */
export interface Issuance {
  lastSerial: number
  /** By root id: when the last certificate signed by the root expires, in ms since the epoch. */
  neededUntilMs: Record<string, number>
  /** When the last leaf certificate expires. */
  leavesUntilMs?: number | undefined
  /** When the last leaf from before format 7 expires, which has no marks (revocation.ts). */
  unmarkedUntilMs?: number | undefined
}

const attempts = 10

export async function readConfigurationRecord(store: Store): Promise<StoredConfiguration | undefined> {
  const entry = await store.get(keys.caConfiguration())
  if (!entry) return undefined
  return { ...(parse(entry) as StoredConfiguration), createIndex: entry.createRevision, modifyIndex: entry.modRevision }
}

export async function readRoots(store: Store): Promise<CaRoot[]> {
  const { entries } = await store.list(keys.caRoot(''))
  return entries.map(entry => ({ ...(parse(entry) as CaRoot), createIndex: entry.createRevision, modifyIndex: entry.modRevision }))
}

export async function readKey(store: Store, rootId: string): Promise<KeyObject | undefined> {
  const entry = await store.get(keys.caKey(rootId))
  return entry && readPrivateKey(Buffer.from(entry.value).toString())
}

export async function readIssuance(store: Store): Promise<{ issuance: Issuance; modRevision: number }> {
  const entry = await store.get(keys.caIssuance())
  return entry
    ? { issuance: parse(entry) as Issuance, modRevision: entry.modRevision }
    : { issuance: { lastSerial: 0, neededUntilMs: {} }, modRevision: 0 }
}

interface SerialRequest {
  rootId: string | undefined
  endsMs: number
  isLeaf: boolean
  resolve(taken: { serial: number; revision: number }): void
  reject(error: unknown): void
}

/** Allocates serial numbers that are unique across all servers of a store. Requests that arrive during a write are batched into the next. */
export class SerialNumbers {
  readonly #store: Store
  #waiting: SerialRequest[] = []
  #running = false

  constructor(store: Store) {
    this.#store = store
  }

  /** Reserves the next number durably, and records that root `rootId` is needed until `endsMs`. */
  take(rootId?: string, endsMs = 0, isLeaf = false): Promise<{ serial: number; revision: number }> {
    return new Promise((resolve, reject) => {
      this.#waiting.push({ rootId, endsMs, isLeaf, resolve, reject })
      if (!this.#running) void this.#run()
    })
  }

  async #run(): Promise<void> {
    this.#running = true
    while (this.#waiting.length > 0) {
      const requests = this.#waiting.splice(0)
      try {
        const { first, revision } = await this.#takeMany(requests)
        requests.forEach((request, i) => request.resolve({ serial: first + i, revision }))
      } catch (error) {
        for (const request of requests) request.reject(error)
      }
    }
    this.#running = false
  }

  async #takeMany(requests: SerialRequest[]): Promise<{ first: number; revision: number }> {
    for (let attempt = 0; attempt < attempts; attempt++) {
      const { issuance, modRevision } = await readIssuance(this.#store)
      const neededUntilMs = { ...issuance.neededUntilMs }
      for (const { rootId, endsMs } of requests) {
        if (rootId !== undefined) neededUntilMs[rootId] = Math.max(neededUntilMs[rootId] ?? 0, endsMs)
      }
      const leavesUntilMs =
        requests.reduce((last, each) => Math.max(last, each.isLeaf ? each.endsMs : 0), issuance.leavesUntilMs ?? 0) || undefined
      const unmarkedUntilMs = issuance.unmarkedUntilMs ?? issuance.leavesUntilMs ?? Math.max(0, ...Object.values(issuance.neededUntilMs))
      const next: Issuance = { lastSerial: issuance.lastSerial + requests.length, neededUntilMs, leavesUntilMs, unmarkedUntilMs }
      const { ok, revision } = await this.#store.txn({ compare: [{ key: keys.caIssuance(), modRevision }], ops: [putIssuance(next)] })
      if (ok) return { first: issuance.lastSerial + 1, revision }
    }
    throw new MeshError('unavailable', 'the CA could not allocate a serial number because of contention between servers; try again')
  }
}

/** Returns the configuration to store and show. For a root that the operator supplied, it contains the certificate but never the key. */
export function configurationWith(configuration: StoredConfiguration, own: CaRoot | undefined): StoredConfiguration {
  const { RootCert: _before, ...config } = configuration.config
  return { ...configuration, config: { ...config, ...(own && { RootCert: own.rootCert }) } }
}

export const putConfiguration = (configuration: StoredConfiguration): Op =>
  put(keys.caConfiguration(), { ...configuration, createIndex: undefined, modifyIndex: undefined })
export const putRoot = (root: CaRoot): Op => put(keys.caRoot(root.id), { ...root, createIndex: undefined, modifyIndex: undefined })
export const putKey = (rootId: string, key: KeyObject): Op => ({
  op: 'put',
  key: keys.caKey(rootId),
  value: Buffer.from(privateKeyPem(key)),
})
export const deleteRoot = ({ id }: CaRoot): Op[] => [keys.caRoot(id), keys.caKey(id)].map(key => ({ op: 'delete', key }))
export const putCredentials = (credentials: CaState['credentials']): Op =>
  Object.keys(credentials).length > 0 ? put(keys.caCredentials(), credentials) : { op: 'delete', key: keys.caCredentials() }
export const putIssuance = (issuance: Issuance): Op => put(keys.caIssuance(), issuance)

function put(key: string, value: unknown): Op {
  return { op: 'put', key, value: Buffer.from(JSON.stringify(value)) }
}

function parse(entry: Entry): unknown {
  return JSON.parse(Buffer.from(entry.value).toString())
}
