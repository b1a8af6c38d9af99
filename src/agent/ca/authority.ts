/**
 * The certificate authority of a cluster: creates and rotates roots, signs leaves, and keeps each root until the last leaf it signed has
 * expired. Keys never leave this folder. Everything is stored before it is used, so several servers with one store act as one CA.
 */
import { createPublicKey, randomUUID, type KeyObject } from 'node:crypto'
import { isIP } from 'node:net'
import { systemClock, type Clock, type Timer } from '../../lib/clock.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { RecentMap } from '../../lib/recent-map.ts'
import { TokenBucket } from '../../lib/token-bucket.ts'
import { defaultPartition } from '../../mesh/partition-name.ts'
import { nodeId, parseSpiffeId, serverId, serviceId, trustDomainOf } from '../../mesh/spiffe.ts'
import { peeringServerName } from '../../mesh/sni.ts'
import { actingAs } from '../audit/actor.ts'
import { keys } from '../catalog/keys.ts'
import type { CaRoot, Reading, Tables } from '../catalog/tables.ts'
import type { Op, Store, Watch } from '../store/store.ts'
import {
  configurationWith,
  putConfiguration,
  putKey,
  putLedger,
  putRoot,
  readConfigurationRecord,
  readKey,
  readLedger,
  readRoots,
  SerialNumbers,
  type StoredConfiguration,
} from './ca-records.ts'
import { leafCertificate, newPrivateKey, privateKeyPem, serialText, type Signer, type Validity } from './certificate.ts'
import { readConfiguration, readSettings, type CaConfiguration, type CaSettings } from './configuration.ts'
import { readSigningRequest } from './csr.ts'
import { LeafCache } from './leaf-cache.ts'
import { RootRenewal } from './root-renewal.ts'
import { checkRoot, clusterIdOf, isActive, isSamePem, type ImportedRoot, readImportedRoot } from './imported-root.ts'
import { crossSign, crossSignedValidity, newRoot, signerOf, validIntermediates } from './root.ts'

export interface SignedLeaf {
  /** The leaf, then the intermediates that lead to older roots. */
  certPem: string
  /** Colon-separated hex, as the API prints it. */
  serialNumber: string
  uri: string
  validAfterMs: number
  validBeforeMs: number
  /** Store revision at which it was issued. */
  index: number
}

export interface OwnLeaf extends SignedLeaf {
  /** SEC1, `EC PRIVATE KEY`. */
  privateKeyPem: string
}

export interface CertificateAuthorityOptions {
  store: Store
  /** For new roots that no client asked for, and to remove old ones. Default: `store`. */
  leaderStore?: Store
  /** This server is the leader. Default: it always is. */
  isLeading?: () => boolean
  tables: Tables
  datacenter: string
  clock?: Clock
  logger: Logger
  /** The UUID in the trust domain of a new cluster. Default: random. */
  clusterId?: string
  /** `ca_config` of the agent's configuration, used when the cluster is created. */
  initialConfig?: Record<string, unknown>
  random?: () => number
}

interface State {
  configuration: StoredConfiguration
  settings: CaSettings
  active: CaRoot
  signer: Signer
  rootIds: string
}

/** Leaves are valid from one minute ago, for hosts whose clock is behind. */
const backdateMs = 60_000
/** Limited, because every handshake carries them. */
const maxIntermediates = 4
const pruneEveryMs = 3_600_000
/** A rotated-out root is kept this long after its last leaf expired, for hosts whose clock is behind. */
const pruneSlackMs = 3_600_000

export class CertificateAuthority {
  /** This start has created the cluster's id and first root. */
  readonly isNew: boolean
  readonly #store: Store
  readonly #leaderStore: Store
  readonly #isLeading: () => boolean
  readonly #tables: Tables
  /** The host names in the certificates of this server. */
  readonly #serverNames = new Set<string>()
  readonly #datacenter: string
  readonly #clock: Clock
  readonly #logger: Logger
  readonly #serials: SerialNumbers
  readonly #random: () => number
  /** Made at the first request of a partition. Each has its own, so that one cannot use up the rate or the cache of the others. */
  /** By SPIFFE ID, in monotonic ms. */
  readonly #signedAtMs = new RecentMap<number>()
  readonly #partitions = new Map<string, { rate?: TokenBucket; leaves: LeafCache }>()
  readonly #renewal: RootRenewal
  readonly #listeners = new Set<() => void>()
  #state: State
  #watch: Watch | undefined
  #pruning: Timer | undefined
  #closed = false
  /** Runs changes of the roots one after another. */
  #changes: Promise<unknown> = Promise.resolve()
  #reloads: Promise<unknown> = Promise.resolve()

  private constructor(options: CertificateAuthorityOptions, state: State, isNew: boolean) {
    this.isNew = isNew
    this.#store = options.store
    this.#leaderStore = options.leaderStore ?? options.store
    this.#isLeading = options.isLeading ?? (() => true)
    this.#tables = options.tables
    this.#datacenter = options.datacenter
    this.#clock = options.clock ?? systemClock
    this.#logger = options.logger
    this.#state = state
    this.#serials = new SerialNumbers(options.store)
    this.#random = options.random ?? Math.random
    this.#of(defaultPartition)
    this.#renewal = new RootRenewal({ clock: this.#clock, logger: options.logger, rotate: () => this.rotate(), isLeading: this.#isLeading })
    this.#renewal.follow(state.active, state.settings.leafTtlMs)
  }

  /** Opens the CA; creates the cluster's id and first root if there are none. */
  static async open(options: CertificateAuthorityOptions): Promise<CertificateAuthority> {
    const { revision, isNew } = await createCluster(options)
    const ca = new CertificateAuthority(options, await readState(options.store), isNew)
    await options.tables.reached(revision)
    ca.#follow(revision)
    await ca.#prune()
    return ca
  }

  get leafTtlMs(): number {
    return this.#state.settings.leafTtlMs
  }

  /** `<uuid>.consul`. */
  get trustDomain(): string {
    return `${this.#state.configuration.clusterId}.consul`
  }

  roots(): Reading<{ activeRootId: string; trustDomain: string; roots: CaRoot[] }> {
    const { value, index, topics } = this.#tables.caRoots()
    const activeRootId = value.roots.find(root => root.active)?.id ?? this.#state.active.id
    return { value: { activeRootId, trustDomain: this.trustDomain, roots: value.roots }, index, topics }
  }

  configuration(): CaConfiguration {
    const { clusterId: _, implied = [], ...configuration } = this.#state.configuration
    return {
      ...configuration,
      config: Object.fromEntries(Object.entries(configuration.config).filter(([name]) => !implied.includes(name))),
    }
  }

  /**
   * Applies a configuration from the API. A new key, root certificate or key type creates a new root; new lifetimes apply to the next
   * certificates. A configuration that names the active root certificate keeps that root; one without a root certificate makes the CA
   * create its own.
   */
  setConfiguration(input: unknown): Promise<void> {
    const { configuration: wanted, privateKey, rootCert, implied } = readConfiguration(input)
    return this.#change(async () => {
      const { configuration, active } = this.#state
      const keeps = privateKey === '' && rootCert !== '' && isSamePem(rootCert, active.rootCert)
      const own = keeps ? undefined : readImportedRoot(privateKey, rootCert)
      const settings = readSettings(wanted.config)
      const { key } = settings
      const otherKind = key.type !== active.privateKeyType || key.bits !== active.privateKeyBits
      const rotates = own ? !isActive(own, active) : !keeps && (otherKind || configuration.config['RootCert'] !== undefined)
      const rotation = rotates ? await this.#rotation(settings, own) : { root: active, compare: [], ops: [] }
      const next = configurationWith(wanted, own || keeps ? rotation.root : undefined, configuration.clusterId)
      return {
        compare: [{ key: keys.caConfiguration(), modRevision: configuration.modifyIndex }, ...rotation.compare],
        ops: [putConfiguration({ ...next, implied }), ...rotation.ops],
      }
    })
  }

  /** Creates a new root. The old root cross-signs it for a week, so that peers that do not know the new root yet accept its leaves. */
  rotate(): Promise<void> {
    return this.#change(async () => {
      const { configuration, settings } = this.#state
      const { compare, ops } = await this.#rotation(settings)
      const next = configurationWith(configuration, undefined, configuration.clusterId)
      return {
        compare: [{ key: keys.caConfiguration(), modRevision: configuration.modifyIndex }, ...compare],
        ops: [putConfiguration(next), ...ops],
      }
    }, this.#leaderStore)
  }

  /** Signs a certificate for exactly `expectUri`. The caller must have checked that the requester may have it. */
  async signCsr(csrPem: string, expectUri: string, dnsNames: string[] = []): Promise<SignedLeaf> {
    const expected = parseSpiffeId(expectUri)
    this.#limitRate(expected && 'partition' in expected ? expected.partition : defaultPartition, expectUri)
    const { uri, publicKey } = readSigningRequest(csrPem)
    const lower = uri.replace(/^spiffe:\/\/[^/]*/i, host => host.toLowerCase())
    const domain = trustDomainOf(lower)
    if (domain !== this.trustDomain) {
      throw new MeshError('bad-request', `SPIFFE ID in CSR from a different trust domain: ${domain ?? uri}, we are ${this.trustDomain}`)
    }
    const identity = parseSpiffeId(lower)
    if (!identity) throw new MeshError('bad-request', `SPIFFE ID in CSR is not in a known form: ${uri}`)
    if (identity.datacenter !== this.#datacenter) {
      throw new MeshError('bad-request', `SPIFFE ID in CSR from a different datacenter: ${identity.datacenter}, we are ${this.#datacenter}`)
    }
    if (lower !== expectUri) throw new MeshError('bad-request', `SPIFFE ID in CSR is not the requester's own: ${uri}`)
    return this.#sign({ spiffeId: expectUri, publicKey, dnsNames })
  }

  /**
   * Signs a certificate for the agent of a node, with the names and addresses of its HTTPS listener. The caller must have checked that the
   * owner of the key may have them, and limits how often: hundreds of new hosts may start at once.
   */
  signNode(id: string, publicKey: KeyObject, dnsNames: string[] = [], partition = defaultPartition): Promise<SignedLeaf> {
    const own = dnsNames.filter(name => partition === defaultPartition || !this.namesServer(name))
    return this.#sign({ spiffeId: nodeId(this.trustDomain, this.#datacenter, id, partition), publicKey, dnsNames: own })
  }

  /** When a certificate that is signed now would be valid. */
  get nextValidity(): Validity {
    const { settings, active } = this.#state
    // Certificates store whole seconds.
    const notBeforeMs = Math.floor(this.#clock.nowMs() / 1000) * 1000 - backdateMs
    return { notBeforeMs, notAfterMs: Math.min(notBeforeMs + settings.leafTtlMs, Date.parse(active.notAfter)) }
  }

  /** When the last of the leaf certificates that were signed so far expires, also if their lifetime has been lowered since. */
  async leavesUntilMs(): Promise<number> {
    return Math.max(this.nextValidity.notAfterMs, (await readLedger(this.#store)).ledger.leavesUntilMs ?? 0)
  }

  /** The leaf of a service with its key; the same one until it is due for renewal. Works for any name. */
  issueLeaf(service: string, partition = defaultPartition): Promise<OwnLeaf> {
    return this.#of(partition).leaves.get(service)
  }

  /** Blocking query: returns the leaf when its index is greater than `index`, or the current one on timeout or abort. */
  waitForLeaf(service: string, index: number, timeoutMs: number, signal?: AbortSignal, partition = defaultPartition): Promise<OwnLeaf> {
    return this.#of(partition).leaves.waitFor(service, index, timeoutMs, signal)
  }

  /** Drops the cached leaves of a deleted partition, so that a new one of that name gets other keys. */
  forgetPartition(partition: string): void {
    this.#partitions.get(partition)?.leaves.close()
    this.#partitions.delete(partition)
  }

  /** Certificate of a server of this agent, with the DNS name that peering dialers send as SNI, further names and addresses, and its SPIFFE id. */
  issueServerCertificate(names: readonly string[] = []): Promise<OwnLeaf> {
    const name = peeringServerName(this.#datacenter, this.trustDomain)
    for (const each of names) if (each !== 'localhost' && isIP(each) === 0) this.#serverNames.add(each.toLowerCase())
    return this.#issueOwn(serverId(this.trustDomain, this.#datacenter), [name, ...names])
  }

  /** True if a certificate with this name, which may be a wildcard, would pass for that of a server. Only the default partition may have one. */
  namesServer(name: string): boolean {
    const servers = [...this.#serverNames, ...this.#tables.instances('consul').value.map(({ node }) => node.node.toLowerCase())]
    return servers.some(each => [each, each.replace(/^[^.]+\./, '*.')].includes(name.toLowerCase()))
  }

  /** Calls `listener` after the set of roots or the active root changed. */
  onRootsChanged(listener: () => void): { close(): void } {
    const own = (): void => listener()
    this.#listeners.add(own)
    return { close: () => void this.#listeners.delete(own) }
  }

  close(): void {
    this.#closed = true
    this.#watch?.close()
    this.#pruning?.cancel()
    this.#renewal.close()
    for (const { leaves } of this.#partitions.values()) leaves.close()
    this.#listeners.clear()
  }

  // ---- signing

  /**
   * Allows a burst of one second's worth of signatures. A rate of 0 means no limit. An identity without a signature in the last second may
   * overdraw it by a tenth, so that one service cannot keep the others from renewing.
   */
  #limitRate(partition: string, uri: string): void {
    const [own, perSecond] = [this.#of(partition), this.#state.settings.csrMaxPerSecond]
    if (own.rate?.perSecond !== perSecond) own.rate = new TokenBucket(Math.max(1, perSecond), perSecond)
    const nowMs = this.#clock.monotonicMs()
    const isRepeated = nowMs - (this.#signedAtMs.get(uri) ?? -Infinity) < 1000
    if (perSecond > 0 && !own.rate.take(nowMs, isRepeated ? 0 : Math.floor(perSecond / 10)))
      throw new MeshError('unavailable', 'rate limit of certificate requests reached; try again in a second, or raise CSRMaxPerSecond')
    this.#signedAtMs.set(uri, nowMs)
  }

  #of(partition: string): { rate?: TokenBucket; leaves: LeafCache } {
    const known = this.#partitions.get(partition)
    if (known) return known
    const issue = (service: string) => this.#issueOwn(serviceId(this.trustDomain, this.#datacenter, service, partition))
    const made = { leaves: new LeafCache({ clock: this.#clock, random: this.#random, issue }) }
    this.#partitions.set(partition, made)
    return made
  }

  async #issueOwn(spiffeId: string, dnsNames: string[] = []): Promise<OwnLeaf> {
    const key = await newPrivateKey({ type: 'ec', bits: 256 })
    const leaf = await this.#sign({ spiffeId, publicKey: createPublicKey(key), dnsNames })
    return { ...leaf, privateKeyPem: privateKeyPem(key) }
  }

  async #sign(request: { spiffeId: string; publicKey: KeyObject; dnsNames?: string[] }): Promise<SignedLeaf> {
    const { active, signer } = this.#state
    const validity = this.nextValidity
    const { serial, revision } = await this.#serials.take(active.id, validity.notAfterMs, true)
    const leaf = leafCertificate({ ...request, serial, signer, validity })
    await this.#tables.reached(revision)
    return {
      certPem: leaf + validIntermediates(active, this.#clock.nowMs()).join(''),
      serialNumber: serialText(serial),
      uri: request.spiffeId,
      validAfterMs: validity.notBeforeMs,
      validBeforeMs: validity.notAfterMs,
      index: revision,
    }
  }

  // ---- roots

  async #rotation(
    settings: CaSettings,
    own?: ImportedRoot,
  ): Promise<{ root: CaRoot; compare: { key: string; modRevision: number }[]; ops: Op[] }> {
    const { active, configuration, signer } = this.#state
    const { serial } = await this.#serials.take()
    if (own?.rootCert !== undefined) checkRoot(own.rootCert, this.trustDomain, settings.leafTtlMs, this.#clock.nowMs())
    const made = await newRoot({ clusterId: configuration.clusterId, serial, settings, nowMs: this.#clock.nowMs(), own })
    // The old root is needed until the certificate it signs here expires.
    const validity = crossSignedValidity(active, this.#clock.nowMs())
    const { serial: crossSerial } = await this.#serials.take(active.id, validity.notAfterMs)
    const intermediate = crossSign({ root: made.root, key: made.key, signer, serial: crossSerial, validity })
    // Add the older intermediates: a peer that missed several rotations knows an older root only.
    const intermediateCerts = [intermediate, ...validIntermediates(active, this.#clock.nowMs())].slice(0, maxIntermediates)
    return {
      root: made.root,
      compare: [{ key: keys.caRoot(active.id), modRevision: active.modifyIndex }],
      ops: [putKey(made.root.id, made.key), putRoot({ ...active, active: false }), putRoot({ ...made.root, intermediateCerts })],
    }
  }

  /** Runs one change of configuration or roots. Resolves when this process has applied it. */
  #change(prepare: () => Promise<{ compare: { key: string; modRevision: number }[]; ops: Op[] }>, store = this.#store): Promise<void> {
    const run = this.#changes.then(async () => {
      const { ok, revision } = await store.txn(await prepare())
      if (!ok) {
        await this.#reload()
        throw new MeshError('conflict', 'the CA was changed by another server at the same time; try again')
      }
      await this.#tables.reached(revision)
      await this.#reload()
    })
    this.#changes = run.catch(() => undefined)
    return run
  }

  /** Reloads one at a time, so that listeners are called once for each change and old data never replaces newer data. */
  #reload(): Promise<void> {
    const run = this.#reloads.then(() => this.#readAgain())
    this.#reloads = run.catch(() => undefined)
    return run
  }

  async #readAgain(): Promise<void> {
    const before = this.#state
    this.#state = await readState(this.#store)
    this.#renewal.follow(this.#state.active, this.#state.settings.leafTtlMs)
    if (before.rootIds === this.#state.rootIds) return
    if (before.active.id !== this.#state.active.id) {
      this.#logger.info({ root: this.#state.active.id, previous: before.active.id }, 'the CA signs with a new root')
      for (const { leaves } of this.#partitions.values()) leaves.rootChanged()
    }
    for (const listener of this.#listeners) listener()
  }

  /** Follows changes that other servers make in the store. */
  #follow(revision: number): void {
    const reload = (): void => {
      this.#reload().catch((error: unknown) =>
        this.#logger.error({ error: messageOf(error) }, 'reading the CA from the store failed; keeping the previous state'),
      )
    }
    this.#watch = this.#store.watch('ca/', revision, {
      onBatch: batch => {
        if (batch.events.some(event => event.key !== keys.caLedger())) reload()
      },
      onCompacted: compacted => {
        reload()
        if (!this.#closed) this.#follow(Math.max(compacted, this.#store.revision))
      },
    })
  }

  /** Deletes rotated-out roots and their keys once everything they signed has expired. Repeats every hour. */
  async #prune(): Promise<void> {
    if (this.#isLeading()) await this.#pruneNow()
    if (!this.#closed) this.#pruning = this.#clock.after(pruneEveryMs, () => void this.#prune())
  }

  async #pruneNow(): Promise<void> {
    try {
      await this.#changes
      const { ledger, modRevision } = await readLedger(this.#store)
      const roots = await readRoots(this.#store)
      const ended = roots.filter(root => !root.active && (ledger.neededUntilMs[root.id] ?? 0) + pruneSlackMs < this.#clock.nowMs())
      if (ended.length > 0) {
        const neededUntilMs = Object.fromEntries(Object.entries(ledger.neededUntilMs).filter(([id]) => !ended.some(root => root.id === id)))
        const ops = ended.flatMap<Op>(root => [
          { op: 'delete', key: keys.caRoot(root.id) },
          { op: 'delete', key: keys.caKey(root.id) },
        ])
        // The comparison fails if a server that did not know of the rotation signed a leaf in the meantime.
        const compare = [{ key: keys.caLedger(), modRevision }]
        const txn = { compare, ops: [...ops, putLedger({ ...ledger, neededUntilMs })] }
        await actingAs({ operation: 'ca-root expiry' }, () => this.#leaderStore.txn(txn))
        await this.#reload()
      }
    } catch (error) {
      this.#logger.error({ error: messageOf(error) }, 'removing expired CA roots failed; retrying in an hour')
    }
  }
}

/** True also without a root of the operator. A configuration that cannot be read must not end the start of a cluster that has a root. */
function isActiveRoot(config: Record<string, unknown>, active: CaRoot): boolean {
  try {
    const { privateKey, rootCert } = readConfiguration({ config })
    const own = readImportedRoot(privateKey, rootCert)
    return own === undefined || isActive(own, active)
  } catch {
    return false
  }
}

/** The cluster's key was lost, and with it that of the root: the cluster keeps its id and gets a new root. */
async function replaceRoot(
  { store, clock = systemClock, logger }: CertificateAuthorityOptions,
  configuration: StoredConfiguration,
  active: CaRoot,
): Promise<number> {
  const { serial } = await new SerialNumbers(store).take()
  const settings = readSettings(configuration.config)
  const { root, key } = await newRoot({ clusterId: configuration.clusterId, serial, settings, nowMs: clock.nowMs() })
  const { revision } = await store.txn({
    compare: [{ key: keys.caConfiguration(), modRevision: configuration.modifyIndex }],
    ops: [
      putConfiguration(configurationWith(configuration, undefined, configuration.clusterId)),
      putKey(root.id, key),
      putRoot({ ...active, active: false }),
      putRoot(root),
    ],
  })
  logger.warn({ root: root.id, previous: active.id }, 'the key of the CA root is lost; the CA has created a new root')
  return revision
}

/** Creates the cluster's id, configuration and first root unless they exist. Returns the revision that contains them. */
async function createCluster(options: CertificateAuthorityOptions): Promise<{ revision: number; isNew: boolean }> {
  const { store, clock = systemClock, clusterId, initialConfig = {}, logger } = options
  const stored = await readConfigurationRecord(store)
  if (stored) {
    const active = (await readRoots(store)).find(root => root.active)
    if (active && !(await store.get(keys.caKey(active.id)))) return { revision: await replaceRoot(options, stored, active), isNew: false }
    if (active && !isActiveRoot(initialConfig, active)) {
      logger.warn(
        { root: active.id },
        'ca_config applies to new clusters only: this one keeps its root; change it with PUT /v1/connect/ca/configuration',
      )
    }
    return { revision: store.revision, isNew: false }
  }
  const { configuration, privateKey, rootCert } = readConfiguration({ config: initialConfig })
  const own = readImportedRoot(privateKey, rootCert)
  const id = clusterId ?? (own?.rootCert === undefined ? undefined : clusterIdOf(own.rootCert)) ?? randomUUID()
  const settings = readSettings(configuration.config)
  if (own?.rootCert !== undefined) checkRoot(own.rootCert, `${id}.consul`, settings.leafTtlMs, clock.nowMs())
  const { root, key } = await newRoot({ clusterId: id, serial: 1, settings, nowMs: clock.nowMs(), own })
  const { revision, ok } = await store.txn({
    compare: [{ key: keys.caConfiguration(), modRevision: 0 }],
    ops: [
      putConfiguration(configurationWith(configuration, own && root, id)),
      putLedger({ lastSerial: 1, neededUntilMs: {} }),
      putKey(root.id, key),
      putRoot(root),
    ],
  })
  // Created here or by another server.
  return { revision, isNew: ok }
}

async function readState(store: Store): Promise<State> {
  const configuration = await readConfigurationRecord(store)
  const roots = await readRoots(store)
  const active = roots.find(root => root.active)
  if (!configuration || !active) throw new MeshError('internal', 'the CA has no active root; restore the data directory')
  const signer = signerOf(active, await readKey(store, active.id))
  const rootIds = roots.map(root => `${root.id}${root.active ? '*' : ''}`).join(' ')
  return { configuration, settings: readSettings(configuration.config), active, signer, rootIds }
}
