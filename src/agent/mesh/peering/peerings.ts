/**
 * The peerings of this cluster: generating and redeeming tokens, deleting, and starting streams. Stored states change only here; ACTIVE and
 * FAILING are computed on reading. Deleting or losing a peer removes only data stored under that peer. With several servers, only the
 * leader does any of this. Followers answer the secret exchange and refuse streams.
 */
import { randomUUID } from 'node:crypto'
import type { Clock } from '../../../lib/clock.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import type { Registry } from '../../../lib/metrics.ts'
import { buildName } from '../../../lib/version.ts'
import type { PeeringHealth } from '../../../mesh/peering/peering-health.ts'
import { tokenTtlMs } from '../../../wire/sharing/invitation.ts'
import { sleepAware } from '../../lib/sleep-aware-clock.ts'
import { KeyedMutex } from '../../../lib/keyed-mutex.ts'
import type { Freshness } from '../../../mesh/peering/freshness.ts'
import type { Locality } from '../../../mesh/catalog/node.ts'
import { hasEnded, type PeerClock, type Peering, type StoredPeering } from '../../../mesh/peering/peering.ts'
import { holdText } from '../../../mesh/peering/hold.ts'
import { unexpectedName } from '../../../mesh/peering/partner-meta.ts'
import { encodeToken, type PeeringToken, type TokenIssuer } from '../../../mesh/peering/peering-token.ts'
import { peeringServerName } from '../../../mesh/names/sni.ts'
import { demandIndex } from '../../lib/demand-index.ts'
import { actingAs } from '../../lib/actor.ts'
import type { CertificateAuthority } from '../../identity/ca/authority.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Reading } from '../../state/catalog/tables/tables.ts'
import type { Store } from '../../state/store/store.ts'
import type { Term } from '../../state/store/leader-election.ts'
import { Acceptor, type PeerStreamHandlers } from './acceptor.ts'
import { localGatewayAddresses, serverAddresses, type PeeringServersOptions } from './addresses.ts'
import { PeerKeys } from './peer-keys.ts'
import { dialledAddresses, readToken, redeemToken, type RedeemOptions } from './redeem-token.ts'
import type { ImportLimits } from './importer.ts'
import { LeaderWatch } from './leader-watch.ts'
import { streamStatusOf, type PeeringRuntime } from './peering-runtime.ts'
import { isDialer, ownLocation, PeerStreams } from './peer-streams.ts'
import { peeringMetrics, type PeeringCondition } from './metrics.ts'
import { PeeringRecords, putSecrets } from './records.ts'
import {
  checkEnabled,
  checkEstablishRequest,
  checkTokenRequest,
  checkWritable,
  invalid,
  type EstablishRequest,
  type GenerateTokenRequest,
  type PeeringSwitches,
} from './requests.ts'
import { newSecret, withToken, type DialerSecrets } from './secrets.ts'
import { grpcTransport, type PeerTransport } from './transport.ts'
import { PeeringStatus } from './peering-status.ts'
import { SharedFreshness } from './shared-freshness.ts'
import { tokenWarning } from './warnings.ts'
import { noteWay, type WayReport } from './ways.ts'
import { bundleOfIssuer, checkInvitee, checkIssuer, dialsIssuer } from './token-issuer.ts'
import type { Guest } from '../../../mesh/peering/guest.ts'
import { markConverting, putGuest, putGuestBundle, refuseGuest } from './guests.ts'

/** If `servers` is set, this server is the leader between the calls of `start` and `halt`. Otherwise it is always the leader. */
export interface PeeringsOptions extends PeeringServersOptions {
  /** The version that peers are told. Default: `buildName`. */
  build?: string | undefined
  store: Store
  ca: Pick<CertificateAuthority, 'trustDomain' | 'roots'>
  datacenter: string
  /** Region and optional zone of the servers. */
  locality?: Locality | undefined
  clock: Clock
  logger: Logger
  /** Set only for the default partition, which also reports the metrics of all other partitions. */
  metrics?: Registry | undefined
  enabled: PeeringSwitches
  allowPlaintext: boolean
  importLimits?: ImportLimits
  /** Default: gRPC. */
  transport?: PeerTransport
  /** Returns a number between 0 and 1, for jitter. */
  random?: () => number
}

export class Peerings {
  readonly peerKeys: PeerKeys
  readonly #options: PeeringsOptions
  readonly #transport: PeerTransport
  readonly #random: () => number
  /** The streams of the current leadership term; undefined while another server is the leader. */
  #present: PeerStreams | undefined
  /** Ids of peerings whose secrets are lost. */
  readonly #needToken = new Set<string>()
  readonly #view: PeeringStatus
  readonly #cleaning = new Set<Promise<void>>()
  /** One lock per peering name, so that generating a token, establishing and deleting never overlap. */
  readonly #locks = new KeyedMutex()
  readonly #leaderWatch: LeaderWatch
  readonly #told: SharedFreshness | undefined
  #closed = false
  /** Whether any peer was asked to reconnect. */
  #hasLeft = false
  /** Called when a peer refuses this server, with the later generation that it has seen. */
  onReplaced: (seen: number) => void = () => {}
  readonly #acceptor: Acceptor
  /** The peerings of the other partitions, whose peers dial the same port. */
  readonly #others = new Set<Peerings>()
  #onClose = () => {}

  constructor(options: PeeringsOptions) {
    const clock = sleepAware(options.clock)
    this.#options = { ...options, clock }
    this.peerKeys = new PeerKeys(options.store)
    this.#transport = options.transport ?? grpcTransport
    this.#random = options.random ?? Math.random
    this.#present = this.#streamsWithoutTerm()
    const leads = () => this.#present !== undefined
    this.#leaderWatch = new LeaderWatch({ leads, servers: options.servers, transport: this.#transport, clock })
    this.#acceptor = new Acceptor({
      elsewhere: id => {
        for (const other of this.#others) if (other.#options.tables.peeringById(id)) return other.#acceptor
        return undefined
      },
      tables: options.tables,
      records: new PeeringRecords(options.store, options.tables),
      clock,
      logger: options.logger,
      leads,
      leaderSettled: () => this.#leaderWatch.settled(),
      addresses: () => serverAddresses(this.#options).value,
      ready: () => !this.#closed && options.ca.roots().value.roots.length > 0,
      isBusy: (id, term) => this.#present?.get(id)?.refusesStream(term) ?? false,
      leave: id => this.#present?.get(id)?.leave(),
      onReplaced: seen => this.onReplaced(seen),
      begin: (peering, link, opened) => this.#streams.accept(peering, link, opened),
    })
    this.#view = new PeeringStatus({
      tables: options.tables,
      clock,
      live: id => this.#present?.get(id),
      told: id => this.#told?.of(id),
      needsToken: id => this.#needToken.has(id),
    })
    // With several servers, only the leader reports peering metrics.
    if (options.metrics) peeringMetrics(options.metrics, () => (leads() ? this.#conditions() : []))
    this.#told = options.servers && new SharedFreshness({ ...this.#options, known: () => this.#view.facts() })
  }

  get handlers(): PeerStreamHandlers {
    return this.#acceptor
  }

  get build(): string {
    return this.#options.build ?? buildName
  }

  /** Number of open, authenticated streams that peers have dialled, in all partitions. */
  get acceptedStreams(): number {
    const own = this.#present?.all().filter(each => each.isDialled).length ?? 0
    return [...this.#others].reduce((sum, other) => sum + other.acceptedStreams, own)
  }

  /** Creates the peerings of another partition, with the same settings. */
  ofPartition(own: Pick<PeeringsOptions, 'store' | 'tables' | 'logger'>): Peerings {
    const other = new Peerings({ ...this.#options, ...own, metrics: undefined })
    this.#others.add(other)
    other.#onClose = () => this.#others.delete(other)
    return other
  }

  #conditions(): PeeringCondition[] {
    const ofOthers = [...this.#others].flatMap(other =>
      other.#view.conditions().map(each => ({ ...each, partition: other.#options.tables.partitionName })),
    )
    return [...this.#view.conditions(), ...ofOthers]
  }

  /**
   * Creates the streams of a single server with a local store, whose leadership term never ends. Returns undefined if servers share the
   * store.
   */
  #streamsWithoutTerm(): PeerStreams | undefined {
    const { servers, store } = this.#options
    return servers ? undefined : this.#streamsOf({ holds: true, number: 0, store })
  }

  #streamsOf(term: Term): PeerStreams {
    const onTerminated = (runtime: PeeringRuntime) => this.#terminated(runtime)
    return new PeerStreams({ ...this.#options, term, transport: this.#transport, random: this.#random, onTerminated })
  }

  get #streams(): PeerStreams {
    if (this.#present) return this.#present
    throw new MeshError('unavailable', 'another server leads this cluster and has its peerings; ask that one, or try again')
  }

  get #records(): PeeringRecords {
    return this.#streams.records
  }

  /** Resumes stored peerings: dials, and finishes interrupted deletions. `term` is needed if other servers share the store. */
  async start(term?: Term): Promise<void> {
    if (this.#options.servers && term) {
      this.#present = this.#streamsOf(term)
      this.#told?.start(term)
    }
    this.#needToken.clear()
    await Promise.all(this.#options.tables.peerings().value.map(({ name }) => this.#locks.run(name, () => this.#resume(name))))
  }

  async #resume(name: string): Promise<void> {
    const peering = this.#options.tables.peering(name).value
    // A request may have deleted or started the peering already.
    if (!peering || this.#streams.get(peering.id)) return
    // A restore may have brought back the peering of a stolen copy.
    const bundle = hasEnded(peering) ? undefined : this.#options.tables.trustBundle(name).value
    if (bundle && (await this.peerKeys.read(name))?.refused.length && (await this.peerKeys.refuses(bundle, false)))
      return this.#shutOut(peering)
    await this.#checkSecrets(peering)
    if (peering.state === 'DELETING') this.#clean(peering)
    else if (peering.state === 'TERMINATED') this.#work(peering, () => this.#forgetRest(name))
    else if (isDialer(peering)) await this.#streams.dial(peering, false)
  }

  /** Reports lost secrets, and limits a token that was stored without an expiry. The secrets are sealed, so no migration can do that. */
  async #checkSecrets(peering: StoredPeering): Promise<void> {
    if (hasEnded(peering) || peering.guest) return
    const { secrets, modRevision } = await this.#records.secrets(peering.id)
    if (secrets?.role === 'acceptor' && secrets.establishment && secrets.expiresAtMs === undefined) {
      const limited = { ...secrets, expiresAtMs: this.#options.clock.nowMs() + tokenTtlMs }
      // A store that cannot be written must not stop the peerings. The next start tries again.
      await this.#records.swapSecrets(peering.id, limited, modRevision).catch(() => false)
    }
    if (secrets) return
    this.#needToken.add(peering.id)
    this.#options.logger.warn({ peer: peering.name }, tokenWarning(peering))
  }

  /**
   * Refuses new streams and asks the peers that dialled this cluster to reconnect. Returns true if there were any, in which case the caller
   * should allow a moment for the last messages to be sent.
   */
  release(): boolean {
    this.#closed = true
    this.#leaderWatch.close()
    this.#askToReturn()
    for (const other of this.#others) if (other.release()) this.#hasLeft = true
    return this.#hasLeft
  }

  #askToReturn(): void {
    for (const live of this.#present?.all() ?? []) {
      if (!live.isDialled) continue
      this.#hasLeft = true
      live.leave()
    }
  }

  /** Closes every stream. The next leader reopens them, or a later `start` does. */
  async halt(): Promise<void> {
    this.#askToReturn()
    const ended = this.#present
    this.#present = this.#streamsWithoutTerm()
    this.#told?.stop()
    await ended?.stop()
  }

  /** After a restore replaced the stored data: ends every stream and starts the stored peerings. */
  async restart(): Promise<void> {
    await this.halt()
    await this.start()
    for (const peering of this.#options.tables.peerings().value) {
      if (isDialer(peering) || hasEnded(peering) || peering.guest || this.#needToken.has(peering.id)) continue
      this.#options.logger.warn(
        { peer: peering.name },
        'after the restore this peering waits for its peer; if the peer was established with a token that is newer than the snapshot, generate a new token here and establish it there again',
      )
    }
  }

  async close(): Promise<void> {
    this.#closed = true
    this.#onClose()
    this.#told?.close()
    await this.halt()
    await Promise.all(this.#cleaning)
  }

  /** Creates or replaces a guest. `cas` is its stored revision, or 0 if it must be new. */
  async putGuest(name: string, guest: Guest, cas: number | undefined, meta?: Record<string, string>): Promise<void> {
    checkEnabled(this.#options.enabled)
    const nowMs = this.#options.clock.nowMs()
    await this.#locks.run(name, () => putGuest({ created: newPeering(name, meta), guest, cas, nowMs }, this.#records))
  }

  /**
   * Generates a peering token. With `convertsGuest`, the peer's name belongs to a guest, which becomes a peer once the token is redeemed.
   * With `refusesKeys`, the present peering ends, and all keys that the peer has used are refused.
   */
  async generateToken(request: GenerateTokenRequest, { convertsGuest = false, refusesKeys = false } = {}): Promise<string> {
    const { tables, ca, datacenter } = this.#options
    checkTokenRequest(request, this.#options.enabled)
    const name = request.peerName
    const roots = ca.roots().value.roots
    if (roots.length === 0) throw invalid('CA has not finished initializing')
    const servers = serverAddresses(this.#options)
    if (servers.throughGateways && servers.value.length === 0) {
      throw new MeshError('invalid', 'servers are configured to PeerThroughMeshGateways, but no mesh gateway instances are registered', {
        reason: 'no-gateway',
      })
    }
    checkWritable(tables.peering(name).value)
    const secret = newSecret()
    const peering = await this.#locks.run(name, async () => {
      if (convertsGuest) await markConverting(name, this.#records)
      else refuseGuest(tables.peering(name).value)
      await this.#records.owners.freeIfUnused(name)
      const current = tables.peering(name).value
      if (!refusesKeys || (current && isDialer(current))) return this.#acceptorFor(request, secret)
      if (current) await this.#shutOut(current)
      await this.#records.peerKeys.refuseFormer(name)
      return this.#acceptorFor({ meta: current?.meta, ...request }, secret, { terms: current?.terms, found: current?.found })
    })
    return encodeToken({
      ca: roots.map(root => withNewline(root.rootCert)),
      manualServerAddresses: request.serverExternalAddresses ?? [],
      serverAddresses: servers.value,
      serverName: peeringServerName(datacenter, ca.trustDomain),
      peerId: peering.id,
      establishmentSecret: secret,
      remote: ownLocation(this.#options),
    })
  }

  /**
   * Creates the acceptor's record or reuses it, with a new establishment secret. A peering that the peer terminated is recreated under a
   * new id, with the members of `kept`.
   */
  async #acceptorFor(
    { peerName: name, meta, expiresAtMs = this.#options.clock.nowMs() + tokenTtlMs, inherit }: GenerateTokenRequest,
    secret: string,
    kept: Partial<StoredPeering> = {},
  ): Promise<Peering> {
    const { tables } = this.#options
    for (;;) {
      const current = tables.peering(name).value
      if (current && isDialer(current)) throw invalid(`cannot create peering with name: "${name}"; there is already an established peering`)
      checkWritable(current)
      if (current && current.state !== 'TERMINATED') {
        const { secrets, modRevision } = await this.#records.secrets(current.id)
        const next = withToken(secrets?.role === 'acceptor' ? secrets : undefined, secret, expiresAtMs, inherit)
        if (!(await this.#records.swapSecrets(current.id, next, modRevision))) continue
        await this.#records.touch(current)
        this.#needToken.delete(current.id)
        return current
      }
      if (current) await this.#forget(current)
      const created = { ...newPeering(name, meta), ...kept }
      const stored = await this.#records.update(name, found => (found && found.state !== 'TERMINATED' ? undefined : created), [
        putSecrets(created.id, withToken(undefined, secret, expiresAtMs, inherit)),
      ])
      if (stored?.id === created.id) return created
    }
  }

  /** Ends a peering without telling the peer. Its stream secret and its certificates are no longer accepted; its shares stay. */
  async #shutOut({ id, name }: Peering): Promise<void> {
    await this.#records.update(name, current =>
      current?.id === id && !hasEnded(current) ? { ...current, state: 'TERMINATED' } : undefined,
    )
    await this.#streams.get(id)?.stop({ cancel: true })
    await this.#forgetImports(name)
  }

  /**
   * Gives up the stream secrets of the peerings that this cluster dials, because a copy of it has them. Each connected peer is told to end
   * the peering. Returns, by peer, whether it has acknowledged that.
   */
  async abandonSecrets(): Promise<Map<string, boolean>> {
    const abandon = async ({ id, name }: Peering) => {
      const isTold = (await this.#streams.get(id)?.terminate()) === true
      this.#streams.forget(id)
      await this.#records.remove(keys.peeringSecrets(id))
      this.#needToken.add(id)
      return [name, isTold] as const
    }
    const dialled = this.#options.tables.peerings().value.filter(each => isDialer(each) && !hasEnded(each))
    return new Map(await Promise.all(dialled.map(each => this.#locks.run(each.name, () => abandon(each)))))
  }

  /**
   * Changes keys of a peering's `meta`: an undefined value keeps its key, and an empty one removes it. Releases a hold that the new `meta`
   * or `inherit` confirms. Returns false if there is no such peering.
   */
  async update(name: string, changes: Record<string, string | undefined>, inherit = false, cas?: number): Promise<boolean> {
    const change = (current: StoredPeering | undefined) => {
      demandIndex('peering', current, cas)
      checkWritable(current)
      const meta = { ...current?.meta }
      for (const [key, value] of Object.entries(changes)) {
        if (value) meta[key] = value
        else if (value === '') delete meta[key]
      }
      return current && { ...current, meta }
    }
    return this.#locks.run(name, async () => {
      await this.#records.update(name, change)
      const peering = this.#options.tables.peering(name).value
      if (!peering?.hold || hasEnded(peering)) return peering !== undefined
      if (peering.hold === 'misnamed' ? unexpectedName(peering) === undefined : inherit) await this.#endHold(peering, inherit)
      else if (inherit) throw new MeshError('conflict', holdText(peering))
      return true
    })
  }

  /** Lets the held cluster or guest take the place of the name's former one. Without `inherit`, its trust bundle is still to be verified. */
  async #endHold(held: StoredPeering, inherit: boolean): Promise<void> {
    const { id, name } = held
    await this.#streams.get(id)?.stop({ cancel: true })
    this.#streams.forget(id)
    await this.#forgetImports(name)
    const released = await this.#records.update(
      name,
      current => {
        // Another cluster may have redeemed a token in the meantime, and the operator has not confirmed that one.
        if (current?.modifyIndex !== held.modifyIndex) throw new MeshError('conflict', `${name} was changed in the meantime; try again`)
        return { ...current, hold: undefined, ...(inherit && { isUnverified: undefined }) }
      },
      held.guest ? [putGuestBundle(held)] : [],
    )
    if (released && isDialer(released)) await this.#streams.dial(released, true)
  }

  /** Frees a deleted peer's name for another cluster, if no share or import names it any more. */
  freeName(name: string): Promise<void> {
    return this.#locks.run(name, () => this.#records.owners.freeIfUnused(name))
  }

  /** Returns false if there was nothing to clear. */
  forgetCopy(name: string, acceptsRefused: boolean): Promise<boolean> {
    this.#streams.get(this.#options.tables.peering(name).value?.id ?? '')?.forgetDuplicate()
    return this.#records.peerKeys.clear(name, acceptsRefused).finally(() => this.#askForRefusedBundles())
  }

  async establish(request: EstablishRequest): Promise<TokenIssuer> {
    checkEstablishRequest(request, this.#options.enabled)
    const name = request.peerName
    const ownServerName = peeringServerName(this.#options.datacenter, this.#options.ca.trustDomain)
    const { tables, allowPlaintext } = this.#options
    const token = readToken(request.peeringToken, { ownServerName, partition: tables.partitionName, allowPlaintext })
    checkWritable(this.#options.tables.peering(name).value)
    checkInvitee(request, token, this.#options.datacenter, tables)
    return this.#locks.run(name, () => this.#establish(request, token))
  }

  async #establish({ peerName: name, meta, inherit, discardOnFailure }: EstablishRequest, token: PeeringToken): Promise<TokenIssuer> {
    const existing = this.#options.tables.peering(name).value
    checkWritable(existing)
    refuseGuest(existing)
    if (existing && !isDialer(existing)) {
      throw invalid(`cannot create peering with name: "${name}"; there is an existing peering expecting to be dialed`)
    }
    const issuer = await checkIssuer(name, token, this.#options.tables, this.peerKeys)
    // As in Consul, a new peering is stored with the token's fields even if the peer then refuses the token's secret. An existing peering
    // is not changed by a bad token.
    const fields = { ...fieldsOf(token), meta: meta ?? existing?.meta }
    const id = existing?.id ?? randomUUID()
    const secrets: DialerSecrets = { role: 'dialer', tokenCa: token.ca.map(withNewline) }
    if (!existing) await this.#write(name, { ...newPeering(name, fields.meta), ...fields, id }, secrets)
    const streamSecret = await this.#redeem(name, token).catch(async (error: unknown) => {
      if (discardOnFailure && !existing) await this.#records.remove(keys.peeringSecrets(id), keys.peering(name))
      throw error
    })
    await this.#streams.get(id)?.stop({ cancel: true })
    this.#streams.forget(id)
    // The token belongs to another cluster: delete everything imported from the previous one, including its trust domain.
    const isSameCluster = existing !== undefined && dialsIssuer(existing, token)
    if (existing && !isSameCluster) await this.#forgetImports(name)
    // A stored trust bundle pins the trust domain, so its cluster needs no comparison.
    const isPinned = this.#options.tables.trustBundle(name).value !== undefined
    const isHeld = !inherit && !isPinned && (await this.#records.owners.wouldInherit(bundleOfIssuer(name, token)))
    const current = this.#options.tables.peering(name).value
    checkWritable(current)
    const {
      formerServerAddresses: _former,
      peerGeneration: _seen,
      hold: _decided,
      offer,
      ...kept
    }: StoredPeering = current ?? newPeering(name, fields.meta)
    const established: StoredPeering = {
      ...kept,
      ...(isSameCluster && offer && { offer }),
      ...fields,
      ...(isHeld && { hold: 'other-cluster' }),
      id,
      state: 'ESTABLISHING',
    }
    await this.#write(name, established, { ...secrets, stream: streamSecret })
    this.#needToken.delete(id)
    await this.#streams.dial(established, true)
    return issuer
  }

  /**
   * Redeems the token. If peering goes through the local mesh gateways, they need the token's server name and addresses to forward the
   * exchange, so these are stored in the record first.
   */
  async #redeem(name: string, token: PeeringToken): Promise<string> {
    const gateways = localGatewayAddresses(this.#options.tables)
    const options: RedeemOptions = { transport: this.#transport, clock: this.#options.clock, random: this.#random }
    if (gateways.length === 0) return redeemToken(token, gateways, options)
    const exchanging = { serverName: token.serverName, addresses: dialledAddresses(token) }
    const mark = (change: { exchanging?: StoredPeering['exchanging'] }) =>
      this.#records.update(name, current => (current && isDialer(current) ? { ...current, ...change } : undefined))
    await mark({ exchanging })
    try {
      return await redeemToken(token, gateways, options)
    } finally {
      await mark({ exchanging: undefined })
    }
  }

  async #write(name: string, peering: StoredPeering, secrets: DialerSecrets): Promise<void> {
    const stored = await this.#records.update(name, current => (current && current.id !== peering.id ? undefined : peering), [
      putSecrets(peering.id, secrets),
    ])
    if (stored?.id !== peering.id)
      throw new MeshError('conflict', `peering "${name}" was changed by another request in the meantime; try again`)
  }

  async delete(name: string, cas?: number): Promise<void> {
    checkEnabled(this.#options.enabled)
    const existing = this.#options.tables.peering(name).value
    if (!existing) return
    const deletedAt = new Date(this.#options.clock.nowMs()).toISOString()
    const marked = await this.#records.update(
      existing.name,
      current => {
        demandIndex('peering', current, cas)
        return current?.id === existing.id ? { ...current, state: 'DELETING', deletedAt } : undefined
      },
      [{ op: 'delete', key: keys.peeringSecrets(existing.id) }],
    )
    if (marked?.id === existing.id) this.#clean(marked)
  }

  /** Finishes a deletion: tells the peer, then removes imported data and the record. */
  #clean(peering: Peering): void {
    this.#work(peering, () => this.#cleanNow(peering))
  }

  /** Runs `clear` under the peering's lock. `close` waits for it. */
  #work(peering: Peering, clear: () => Promise<void>): void {
    const work = this.#locks
      .run(peering.name, () => actingAs({ operation: 'peering delete' }, clear))
      .catch((error: unknown) => {
        this.#options.logger.error(
          { peer: peering.name, error: messageOf(error) },
          'deleting the data of a peering failed; retrying at the next start',
        )
      })
    this.#cleaning.add(work)
    void work.finally(() => this.#cleaning.delete(work))
  }

  /** Resumes the cleanup of a terminated peering that a shutdown interrupted. */
  async #forgetRest(name: string): Promise<void> {
    const { tables } = this.#options
    if (tables.peering(name).value?.state !== 'TERMINATED') return
    const hasImports = tables.importedServices(name).value.length > 0 || tables.importedNames(name).value.length > 0
    if (hasImports || tables.trustBundle(name).value) await this.#forgetImports(name)
  }

  async #cleanNow(peering: Peering): Promise<void> {
    await this.#streams.get(peering.id)?.terminate()
    await this.#forget(peering)
    this.#options.logger.info({ peer: peering.name }, 'peering deleted')
  }

  async #forget(peering: Peering): Promise<void> {
    this.#streams.forget(peering.id)
    await this.#forgetImports(peering.name)
    await this.#records.owners.freeIfUnused(peering.name)
    await this.#records.remove(keys.peeringSecrets(peering.id), keys.peering(peering.name))
  }

  /**
   * Deletes what was imported from a peer. Services go before the trust bundle, so that none is left whose certificates cannot be verified.
   */
  async #forgetImports(name: string): Promise<void> {
    await this.#streams.catalog.purgeImported(name)
    await this.#records.peerKeys.remember(this.#options.tables.trustBundle(name).value)
    await this.#records.owners.remember(name)
    await this.#records.remove(keys.trustBundle(name))
    // The peer's trust domain is free again.
    this.#askForRefusedBundles()
  }

  /** Peers whose trust bundle was refused must reconnect, because they do not send a bundle twice on one stream. */
  #askForRefusedBundles(): void {
    for (const live of this.#streams.all()) if (live.status?.refusedBundle !== undefined) live.leave()
  }

  #terminated(runtime: PeeringRuntime): void {
    this.#locks
      .run(runtime.name, () =>
        actingAs({ operation: 'peering delete', name: `peer ${runtime.name}` }, () => this.#terminatedByPeer(runtime)),
      )
      .catch((error: unknown) => {
        this.#options.logger.error(
          { peer: runtime.name, error: messageOf(error) },
          'cleaning up after the peer deleted this peering failed; retrying at the next start',
        )
      })
  }

  /** The peer deleted the peering: remove its data and keep the record until the operator deletes it. */
  async #terminatedByPeer(live: PeeringRuntime): Promise<void> {
    const { tables, logger } = this.#options
    const { id } = live
    const peering = tables.peeringById(id)
    // The peering was re-established in the meantime. This Terminated message belongs to the previous stream.
    if (!peering || peering.state === 'DELETING' || this.#present?.get(id) !== live) return
    await this.#records.update(peering.name, current =>
      current?.id === id && current.state !== 'DELETING' ? { ...current, state: 'TERMINATED' } : undefined,
    )
    await live.stop({ cancel: false })
    await this.#forgetImports(peering.name)
    logger.warn({ peer: peering.name }, 'the peer deleted this peering; delete it here or establish it again with a new token')
  }

  /** Stores a gateway's report of whether it reaches a peer directly. Followers accept such reports, too. */
  noteWay(report: WayReport): Promise<void> {
    const { store, tables } = this.#options
    return noteWay(report, new PeeringRecords(store, tables), tables)
  }

  read(name: string, withServices?: boolean): Reading<Peering | undefined> {
    return this.#view.read(name, withServices)
  }

  /** Returns the roots of this cluster that the peer has acknowledged. `id` is the peering's id. */
  acknowledgedRoots(id: string): string[] {
    return this.#view.acknowledgedRoots(id)
  }

  /** Returns when the peering's unused token or invitation expires, if it has one. */
  async invitationExpiryMs(id: string): Promise<number | undefined> {
    const { secrets } = this.#needToken.has(id) ? {} : await this.#records.secrets(id)
    return secrets?.role === 'acceptor' && secrets.establishment ? secrets.expiresAtMs : undefined
  }

  /** Returns the health of these peerings by name. A failing store leaves out the stored parts. */
  async health(peerings: readonly Peering[], mayProbe: boolean): Promise<Map<string, PeeringHealth>> {
    const all = peerings.map(each => [each, this.#view.health(each, mayProbe)] as const)
    const stored = all.length === 0 ? undefined : await this.peerKeys.list().catch(() => undefined)
    for (const [{ id, name, state }, health] of all) {
      health.copy = stored?.get(name)?.copy
      health.hasRefusedKeys = Boolean(stored?.get(name)?.refused.length)
      if (state === 'PENDING') health.invitationExpiryMs = await this.invitationExpiryMs(id).catch(() => undefined)
    }
    return new Map(all.map(([{ name }, health]) => [name, health]))
  }

  silentMs(id: string): number | undefined {
    return this.#view.silentMs(id)
  }

  clocks(): PeerClock[] {
    return this.#view.clocks()
  }

  list(): Reading<Peering[]> {
    return this.#view.list()
  }

  /** Returns the freshness of one imported service. An `id` that ends in `-sidecar-proxy` selects the service's virtual proxies. */
  freshness(peer: string, id: string): Freshness {
    return this.#view.freshness(peer, id)
  }

  isSilent(peer: string): boolean {
    return this.#view.isSilent(peer)
  }
}

function newPeering(name: string, meta: Record<string, string> | undefined): Peering {
  return {
    id: randomUUID(),
    name,
    meta,
    state: 'PENDING',
    streamStatus: streamStatusOf(undefined),
    createIndex: 0,
    modifyIndex: 0,
    remote: { partition: '', datacenter: '' },
  }
}

function fieldsOf(token: PeeringToken) {
  return {
    peerId: token.peerId,
    peerCaPems: token.ca.map(withNewline),
    peerServerName: token.serverName,
    peerServerAddresses: token.serverAddresses,
    manualServerAddresses: token.manualServerAddresses,
    remote: token.remote,
  }
}

function withNewline(pem: string): string {
  return pem.endsWith('\n') ? pem : `${pem}\n`
}
