/** The certificate authority of a cluster: signs leaves with the root or issuer that `RootKeeper` manages. CA keys never leave this folder. */
import { createPublicKey, type KeyObject } from 'node:crypto'
import { isIP } from 'node:net'
import { systemClock, type Clock } from '../../../lib/clock.ts'
import { MeshError } from '../../../lib/errors.ts'
import { RecentMap } from '../../../lib/collections/recent-map.ts'
import { TokenBucket } from '../../../lib/time/token-bucket.ts'
import { backdateMs } from '../../../lib/time/validity.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { nodeId, parseSpiffeId, serverId, serviceId, trustDomainOf } from '../../../mesh/names/spiffe.ts'
import { peeringServerName } from '../../../mesh/names/sni.ts'
import type { CaRoot, Reading, Tables } from '../../state/catalog/tables/tables.ts'
import type { Store } from '../../state/store/store.ts'
import { isSupplied, readIssuance, readState, type CaState } from './ca-records.ts'
import { leafCertificate, newPrivateKey, privateKeyPem, serialText, type Signer, type Validity } from './certificate.ts'
import type { CaCondition } from './condition.ts'
import type { CaConfiguration } from './configuration.ts'
import { readSigningRequest } from './csr.ts'
import { ensureRoot } from './first-root.ts'
import { signerLifeMs } from './issuer-renewal.ts'
import { whyAnchorIsWide } from './issuer.ts'
import { LeafCache } from './leaf-cache.ts'
import { RootKeeper, type RootKeeperOptions } from './root-keeper.ts'
import { chainOf, signerOf, signingEndMs, validityOf, type SigningRoot } from './root.ts'
import { revocationOps } from './revocation.ts'
import { isRevoked } from '../../../mesh/names/revoked-certificates.ts'

export interface SignedLeaf {
  /** The leaf, then the chain of its issuer and the cross-certificates that lead to former roots. */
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

/** The defaults of the optional fields suit a single server. */
export interface CertificateAuthorityOptions
  extends
    Pick<RootKeeperOptions, 'store' | 'tables' | 'datacenter' | 'logger'>,
    Partial<Omit<RootKeeperOptions, 'store' | 'tables' | 'datacenter' | 'logger' | 'onChange'>> {
  random?: () => number
}

interface Signing extends Pick<CaCondition, 'anchor' | 'wideAnchor' | 'lastThirdMs'> {
  root: CaRoot
  signer: Signer
  endMs: number
}

/** A leaf's validity ends this much earlier than its TTL implies, as in Consul. */
const shorteningMs = 60_000

export class CertificateAuthority {
  /** True if this start of the server created the cluster's id and first root. */
  readonly isNew: boolean
  /** The peers, hosts and proxies that lack the staged root. Only the leading server knows them (root-activation.ts). */
  awaited: readonly string[] = []
  readonly #keeper: RootKeeper
  readonly #store: Store
  readonly #tables: Tables
  /** The host names in the certificates of this server. */
  readonly #serverNames = new Set<string>()
  readonly #datacenter: string
  readonly #clock: Clock
  readonly #random: () => number
  /** Time of the last signing request that passed the rate limit, by SPIFFE ID, in monotonic ms. */
  readonly #signedAtMs = new RecentMap<number>()
  /** Rate limit and leaf cache of each partition, created on first use. They are separate so that no partition can starve the others. */
  readonly #partitions = new Map<string, { rate?: TokenBucket; leaves: LeafCache }>()
  readonly #listeners = new Set<() => void>()
  /** Cache of the parsed certificates of each root, until the state is read again. */
  readonly #signings = new WeakMap<SigningRoot, Signing>()

  private constructor(options: CertificateAuthorityOptions, state: CaState, { revision, isNew }: { revision: number; isNew: boolean }) {
    const { store, leaderStore = store, isLeading = () => true, clock = systemClock, logger } = options
    this.isNew = isNew
    this.#store = store
    this.#tables = options.tables
    this.#datacenter = options.datacenter
    this.#clock = clock
    this.#random = options.random ?? Math.random
    this.#of(defaultPartition)
    const onChange = (before: CaState) => {
      const ids = ({ roots }: CaState) => roots.map(root => `${root.id} ${root.active} ${root.isStaged}`).join()
      const [root, previous] = [this.#state.active.root.id, before.active.root.id]
      // With a company's CA, a restore can change the trust domain and keep the root.
      const hasMoved = before.configuration.clusterId !== this.#state.configuration.clusterId
      if (!hasMoved && ids(before) === ids(this.#state)) return
      if (root !== previous) logger.info({ root, previous }, 'the CA signs with a new root')
      // A cached leaf of a dropped root or of the former trust domain must not be served again.
      const isDrop = hasMoved || this.droppedRoots !== (before.configuration.droppedRootIds?.length ?? 0)
      if (root !== previous || isDrop) for (const { leaves } of this.#partitions.values()) leaves.rootChanged(isDrop)
      for (const listener of this.#listeners) listener()
    }
    this.#keeper = new RootKeeper({ ...options, leaderStore, isLeading, clock, onChange }, state, revision)
  }

  /** Opens the CA; creates the cluster's id and first root if there are none. */
  static async open(options: CertificateAuthorityOptions): Promise<CertificateAuthority> {
    const made = await ensureRoot({ ...options, clock: options.clock ?? systemClock })
    const state = await readState(options.store)
    await options.tables.reached(made.revision)
    return new CertificateAuthority(options, state, made)
  }

  get #state(): CaState {
    return this.#keeper.state
  }

  /** The number of roots that were ever dropped as compromised. */
  get droppedRoots(): number {
    return this.#state.configuration.droppedRootIds?.length ?? 0
  }

  get condition(): CaCondition {
    const { configuration, settings, active } = this.#state
    const { anchor, wideAnchor, endMs, lastThirdMs } = this.#signingOf(active)
    return {
      provider: configuration.provider,
      isSupplied: isSupplied(this.#state),
      anchor,
      wideAnchor: this.#keeper.isAnchorDedicated ? undefined : wideAnchor,
      signingEndMs: endMs,
      lastThirdMs,
      leafTtlMs: settings.leafTtlMs,
      sourceProblem: this.#keeper.issuer.problem,
      awaited: this.awaited,
    }
  }

  get leafTtlMs(): number {
    return this.#state.settings.leafTtlMs
  }

  /** The cluster's trust domain, `<uuid>.consul`. */
  get trustDomain(): string {
    return `${this.#state.configuration.clusterId}.consul`
  }

  roots(): Reading<{ activeRootId: string; trustDomain: string; roots: CaRoot[] }> {
    const { value, index, topics } = this.#tables.caRoots()
    const activeRootId = value.roots.find(root => root.active)?.id ?? this.#state.active.root.id
    return { value: { activeRootId, trustDomain: this.trustDomain, roots: value.roots }, index, topics }
  }

  configuration(): CaConfiguration {
    const { clusterId: _, droppedRootIds: _dropped, implied = [], ...configuration } = this.#state.configuration
    const staged = this.#state.staged?.root.id
    return {
      ...configuration,
      state: staged === undefined ? null : { StagedRootID: staged, Awaited: this.awaited.join(', ') },
      config: Object.fromEntries(Object.entries(configuration.config).filter(([name]) => !implied.includes(name))),
    }
  }

  setConfiguration(input: unknown): Promise<void> {
    return this.#keeper.setConfiguration(input)
  }

  rotate(isDryRun?: boolean): Promise<void> {
    return this.#keeper.rotate(isDryRun)
  }

  activate(stagedId: string): Promise<void> {
    return this.#keeper.activate(stagedId)
  }

  dropRoots(isActiveToo: boolean, isDryRun?: boolean): Promise<CaRoot[]> {
    return this.#keeper.drop(isActiveToo, isDryRun)
  }

  /** Signs a certificate for exactly `expectUri`. The caller must have checked that the requester may have it. `marks` name the holder. */
  async signCsr(csrPem: string, expectUri: string, dnsNames: string[] = [], marks = ''): Promise<SignedLeaf> {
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
    return this.#sign({ spiffeId: expectUri, publicKey, dnsNames, marks })
  }

  /**
   * Signs a certificate for the agent of a node, with the names and addresses of its HTTPS listener. The caller must authorize those names.
   * The caller must also limit the rate: `CSRMaxPerSecond` does not apply here, because hundreds of new hosts may start at once.
   */
  signNode(id: string, publicKey: KeyObject, dnsNames: string[] = [], partition = defaultPartition): Promise<SignedLeaf> {
    const own = dnsNames.filter(name => partition === defaultPartition || !this.namesServer(name))
    return this.#sign({ spiffeId: nodeId(this.trustDomain, this.#datacenter, id, partition), publicKey, dnsNames: own })
  }

  /** The validity period of a certificate that is signed now. */
  get nextValidity(): Validity {
    // Certificates store whole seconds.
    const nowMs = Math.floor(this.#clock.nowMs() / 1000) * 1000
    return { notBeforeMs: nowMs - backdateMs, notAfterMs: Math.min(nowMs - shorteningMs + this.leafTtlMs, this.#signing.endMs) }
  }

  /** Returns when the last leaf certificate signed so far expires, even if the leaf TTL has been lowered since. */
  async leavesUntilMs(): Promise<number> {
    return Math.max(this.nextValidity.notAfterMs, (await readIssuance(this.#store)).issuance.leavesUntilMs ?? 0)
  }

  /** Revokes the leaves issued so far that have one of `marks`, or without `marks` all those of a partition. */
  async revoke(partition: string, marks?: string[]): Promise<void> {
    const position = this.#tables.generation + (await this.#keeper.serials.take()).serial
    const ops = revocationOps(
      { partition, marks, position, untilMs: await this.leavesUntilMs() },
      this.#tables.revoked().value,
      this.#clock.nowMs(),
    )
    await this.#tables.reached((await this.#store.txn({ ops })).revision)
  }

  /** True while leaves from before format 7 may be valid. They have no marks. */
  async hasUnmarkedLeaves(): Promise<boolean> {
    return ((await readIssuance(this.#store)).issuance.unmarkedUntilMs ?? Infinity) > this.#clock.nowMs()
  }

  /** Returns the leaf of a service with its key, from the cache until it is due for renewal. The service need not exist. */
  issueLeaf(service: string, partition = defaultPartition, marks = ''): Promise<OwnLeaf> {
    return this.#of(partition).leaves.get(`${marks} ${service}`)
  }

  /** Blocking query: returns the leaf when its index is greater than `index`, or the current one on timeout or abort. */
  waitForLeaf(
    service: string,
    index: number,
    timeoutMs: number,
    signal?: AbortSignal,
    partition = defaultPartition,
    marks = '',
  ): Promise<OwnLeaf> {
    return this.#of(partition).leaves.waitFor(`${marks} ${service}`, index, timeoutMs, signal)
  }

  /** Drops the cached leaves of a deleted partition, so that a new one of that name gets other keys. */
  forgetPartition(partition: string): void {
    this.#partitions.get(partition)?.leaves.close()
    this.#partitions.delete(partition)
  }

  /**
   * Issues a certificate for one of this server's listeners. It has the server's SPIFFE ID, the DNS name that peers send as SNI, and
   * `names`.
   */
  issueServerCertificate(names: readonly string[] = []): Promise<OwnLeaf> {
    const name = peeringServerName(this.#datacenter, this.trustDomain)
    for (const each of names) if (each !== 'localhost' && isIP(each) === 0) this.#serverNames.add(each.toLowerCase())
    return this.#issueOwn(serverId(this.trustDomain, this.#datacenter), [name, ...names])
  }

  /**
   * True if a certificate with this name, which may be a wildcard, could impersonate a server. Only the default partition may use such a
   * name.
   */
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
    this.#keeper.close()
    for (const { leaves } of this.#partitions.values()) leaves.close()
    this.#listeners.clear()
  }

  // ---- signing

  /**
   * Applies `CSRMaxPerSecond`, with a burst of one second's worth of signatures; 0 means no limit. An identity that got no certificate in
   * the last second may exceed the limit by a tenth, so that one service cannot keep the others from renewing.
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
    const issue = (key: string) => {
      const [marks, ...service] = key.split(' ')
      return this.#issueOwn(serviceId(this.trustDomain, this.#datacenter, service.join(' '), partition), [], marks)
    }
    const isWithdrawn = (leaf: OwnLeaf) => isRevoked(this.#tables.revoked().value, leaf.serialNumber, partition)
    const made = { leaves: new LeafCache({ clock: this.#clock, random: this.#random, issue, isRevoked: isWithdrawn }) }
    this.#partitions.set(partition, made)
    return made
  }

  async #issueOwn(spiffeId: string, dnsNames: string[] = [], marks = ''): Promise<OwnLeaf> {
    const key = await newPrivateKey({ type: 'ec', bits: 256 })
    const leaf = await this.#sign({ spiffeId, publicKey: createPublicKey(key), dnsNames, marks })
    return { ...leaf, privateKeyPem: privateKeyPem(key) }
  }

  /**
   * The root that signs now. A staged root signs while the active one has expired; this switch is not stored, because the clock may be
   * wrong.
   */
  get #signing(): Signing {
    const { active, staged } = this.#state
    const signing = this.#signingOf(active)
    return staged && signing.endMs <= this.#clock.nowMs() ? this.#signingOf(staged) : signing
  }

  #signingOf(of: SigningRoot): Signing {
    const known = this.#signings.get(of)
    if (known) return known
    const { root } = of
    const anchor = root.issuerChain && validityOf(root.rootCert)
    const wideAnchor = whyAnchorIsWide(root)
    const signing = { root, signer: signerOf(of), endMs: signingEndMs(root), lastThirdMs: signerLifeMs(root, 2 / 3), anchor, wideAnchor }
    this.#signings.set(of, signing)
    return signing
  }

  async #sign(request: { spiffeId: string; publicKey: KeyObject; dnsNames?: string[]; marks?: string }): Promise<SignedLeaf> {
    const hasExpired = () => this.#signing.endMs <= this.#clock.nowMs()
    // The issuer may have expired while the server was down, or may come from a restored backup. Try to renew it first.
    if (hasExpired()) await this.#keeper.issuer.look()
    const { root, signer, endMs } = this.#signing
    // Sign the server's own certificate even with an expired CA, because the server cannot start without one.
    if (hasExpired() && request.spiffeId !== serverId(this.trustDomain, this.#datacenter))
      throw new MeshError(
        'unavailable',
        `the CA expired at ${new Date(endMs).toISOString()}, unless the clock of the server is wrong; see isthmus check`,
      )
    const validity = this.nextValidity
    const { serial: count, revision } = await this.#keeper.serials.take(root.id, validity.notAfterMs, true)
    // A restored server repeats the counts since its backup. Its generation, a time in ms, puts its leaves after all earlier ones.
    const serial = BigInt(`0x${(this.#tables.generation + count).toString(16)}${request.marks ?? ''}`)
    const leaf = leafCertificate({ ...request, serial, signer, validity })
    await this.#tables.reached(revision)
    return {
      certPem: leaf + chainOf(root, this.#clock.nowMs()).join(''),
      serialNumber: serialText(serial),
      uri: request.spiffeId,
      validAfterMs: validity.notBeforeMs,
      validBeforeMs: validity.notAfterMs,
      index: revision,
    }
  }
}
