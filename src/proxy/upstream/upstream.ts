/**
 * One upstream of a sidecar: its endpoints, its limits and the connections to it. The dialer (upstream-dialer.ts) opens connections, and the pool
 * (gateway-pool.ts) assigns them to requests. With a new leaf or new roots, connections are replaced. They are closed at once only if their server is no
 * longer trusted.
 */
import type { Socket } from 'node:net'
import { ChurnMap } from '../../lib/collections/churn.ts'
import type { Dialed, DialFailure } from '../../lib/dial/connect.ts'
import type { ByteStream } from '../io/byte-stream.ts'
import { isHttp2 } from '../../mesh/config/protocol.ts'
import { hasNewRestart } from '../../mesh/catalog/gateway-restarts.ts'
import { LastResort } from '../../mesh/balance/last-resort.ts'
import { Rebalance } from '../../mesh/balance/rebalance.ts'
import type { RequestAttempts } from '../../mesh/balance/request-attempts.ts'
import { shown } from '../../mesh/names/service-name.ts'
import { addressOf, isBehindGateways, names, type Endpoint } from '../../mesh/snapshot/snapshot.ts'
import type { UpstreamPlan } from '../../mesh/plan/plan.ts'
import type { TlsTarget } from './dial.ts'
import type { ConnectFailure, UpstreamStream } from '../http1/request-handler.ts'
import type { Avoided, ProxyMetrics, ServedTallies } from '../telemetry/metrics.ts'
import { linkLimits } from '../link/timing.ts'
import type { MuxStream } from '../mux/stream.ts'
import { headStartMs } from '../../lib/dial/race.ts'
import { Probes } from './probes.ts'
import type { Verdict } from './connection-pool.ts'
import { GatewayPool, type GatewayParts } from './gateway-pool.ts'
import type { EndpointHealth, Opened, PoolCircuit, PoolDialer } from './pool-roles.ts'
import { Http1Connection } from './http1-connection.ts'
import { MuxConnection } from './mux-connection.ts'
import { Channel } from './http2-channel.ts'
import { upstreamChannelLimits, type Http2Limits } from '../http2/limits.ts'
import { muxProtocol, tcpMuxProtocol, type ProxyIdentity } from '../identity/tls.ts'
import { alpnOf, UpstreamDialer, type DialerParts } from './upstream-dialer.ts'
import { isAtLimit } from '../io/limit-alert.ts'
import { overflow, UpstreamLimits } from './upstream-limits.ts'
import { sharedTimers, TimerWheel } from '../io/timer-wheel.ts'
import { gatewayPoolLimits } from './pool-limits.ts'
import { acceptanceOf, TcpSession, type TcpLease } from './tcp-session.ts'
import { TunnelDials } from './tunnel-dials.ts'
import { SiblingConnections, type Sibling } from './sibling-connections.ts'
import type { Cause } from '../telemetry/request-record.ts'
import { RoundRobin } from '../../mesh/balance/round-robin.ts'

const unusable: ConnectFailure = { reset: 'remote connection failure' }
const noneTried: ReadonlySet<string> = new Set()

export interface UpstreamParts extends DialerParts {
  http2Limits: Http2Limits
  outageToleranceMs?: () => number | undefined
  staysWarm?: (wasUsed: boolean) => boolean
}

interface TunnelEnd {
  readonly stream: ByteStream
  readonly endpoint: Endpoint
}

/** Most endpoints whose open sessions are tried for one TCP connection, before the proxy dials a new mTLS connection. */
const maxStreamAttempts = 3
/** A TCP connection waits this long for a quiet session to answer, before a new session is dialed. */
const confirmation = { baseMs: 500, rtts: 3 }
/** Delays after which `#leaveGateway` drains the pool. The second drain catches connections that were still being opened at the first. */
const leaveAfterMs = [500, 3000]
/** The nearest gateway gets all requests, so its connections are checked more often than others. */
const gatewayTimers = new TimerWheel(undefined, 250)

export class Upstream {
  readonly limits: UpstreamLimits
  readonly lastResort = new LastResort()
  readonly #dialer: UpstreamDialer
  /** Decides which connections are replaced because there are more instances behind gateways that choose among them. */
  readonly #rebalance = new Rebalance()
  /** Exactly one of these three pools exists, depending on the protocol. */
  readonly #http1: GatewayPool<UpstreamStream, Socket> | undefined
  readonly #http2: GatewayPool<Channel, Socket> | undefined
  readonly #tcp: GatewayPool<TcpLease, Socket> | undefined
  readonly #siblings = new SiblingConnections()
  readonly #tunnelDials = new TunnelDials(sharedTimers.clock)
  readonly #probes: Probes
  /** Probes the instances of a peer that have refused a connection. It is replaced together with `limits.instances`. */
  #instanceProbes: Probes | undefined
  readonly #gauges: ProxyMetrics['gauges']
  readonly #metrics: ProxyMetrics
  #served: ServedTallies | null | undefined
  #subsetCalls: ServedTallies | undefined
  /** Open TCP tunnels. They are tracked here because the pool does not know the tunnels that have a connection of their own. */
  readonly #tunnels = new ChurnMap<TunnelEnd, (verdict: Verdict) => void>()
  #plan: UpstreamPlan
  /** Addresses of the plan's endpoints. Built on demand. */
  #addresses: ReadonlySet<string> | undefined
  /** The addresses of the lost endpoints in the previous plan. */
  #wereLost: readonly string[] = []
  /** This upstream was removed from the plan, and a new one may use its name in the metrics. */
  #isRetired = false

  constructor(plan: UpstreamPlan, identity: ProxyIdentity, parts: UpstreamParts) {
    const { metrics, logger, http2Limits } = parts
    this.#plan = plan
    this.lastResort.update(plan.resource.lastResort, performance.now())
    const { name } = plan
    this.limits = new UpstreamLimits(plan, metrics, logger)
    const { outlier } = this.limits
    this.#dialer = new UpstreamDialer(plan, identity, parts, {
      limits: this.limits,
      failedBehindGateway: (endpoint, failure) => this.#failedBehindGateway(endpoint, failure),
      failed: (endpoint, timedOut, detail) => this.#failed(endpoint, timedOut, detail),
      refused: (endpoint, failure) => this.#refused(endpoint, failure),
      awaitReturn: () => this.#awaitReturn(),
      isQuiet: () => this.#pool.isQuiet,
      surplus: late =>
        this.#beginPooled() ? this.#keep(this.#countPooled(late).stream, late.endpoint, late.target) : late.stream.destroy(),
    })
    this.#probes = new Probes(outlier, address => this.#probe(address))
    metrics.gauges.ejected.set(name, () => this.limits.ejected)
    metrics.gauges.avoided.set(this, () => this.#ejectedInstances())
    const { service, peer } = plan.resource
    if (peer !== '') metrics.gauges.openAtPeers.set(this, () => ({ service, peer, count: this.#tcp ? this.tunnels : this.#pool.busyCount }))
    this.#gauges = metrics.gauges
    this.#metrics = metrics
    this.#showTier()
    const [limits, timers] = isBehindGateways(plan.resource) ? [gatewayPoolLimits, gatewayTimers] : [{}, sharedTimers]
    const outageToleranceMs = () => parts.outageToleranceMs?.() ?? (this.#isLocalTcp ? linkLimits.localTcpToleranceMs : undefined)
    const gatewayParts: GatewayParts = {
      gateways: () => (this.#tcp === undefined || this.#dialer.multiplexesTcp() ? this.#dialer.gateways : undefined),
      // Over a reverse session, a new connection takes one round trip, as the confirmation of a quiet one does.
      staysWarm: wasUsed => parts.staysWarm?.(wasUsed) !== false && !this.#plan.isReverse,
      siblings: this.#siblings,
      rebalance: this.#rebalance,
    }
    const poolOf = <Lease extends object>(connection: PoolDialer<Lease, Socket>['connection']) => {
      const dialer = this.#poolDialer<Lease>((socket, facts) => connection(socket, { ...facts, outageToleranceMs }))
      return new GatewayPool(dialer, gatewayParts, { limits, timers, circuit: this.#poolCircuit(), health: this.#endpointHealth() })
    }
    const sibling = <C extends Sibling & (Channel | MuxConnection | TcpSession)>(made: C, socket: Socket) => {
      this.#dialer.allowRenewal(socket, made)
      return this.#dialer.gateways ? this.#siblings.add(made, socket) : made
    }
    if (isHttp2(plan.resource.protocol)) {
      this.#http2 = poolOf((socket, facts) => sibling(new Channel(socket, facts, upstreamChannelLimits, http2Limits), socket))
    } else if (plan.resource.protocol === 'http') {
      this.#http1 = poolOf((socket, facts) =>
        alpnOf(socket) === muxProtocol ? sibling(new MuxConnection(socket, facts, timers), socket) : new Http1Connection(socket, facts),
      )
    } else {
      const paths = { siblings: this.#siblings, hasOtherInstances: () => (this.#plan.instances ?? 1) > 1 }
      this.#tcp = poolOf((socket, facts) => sibling(new TcpSession(socket, facts, timers, this.#dialer.gateways && paths), socket))
    }
    this.#pool.setKey(this.#dialer.key)
    this.#followInstances()
  }

  get plan(): UpstreamPlan {
    return this.#plan
  }

  /** Counts the calls that a peer serves, or another service than the one that the app dials; undefined for all other targets. */
  get served(): ServedTallies | undefined {
    if (this.#served === undefined) this.#served = this.#metrics.served(names.dialledOf(this.#plan.name), this.#plan.resource) ?? null
    return this.#served ?? undefined
  }

  /** Counts the requests that a subset serves, here or in a peer; undefined without a subset. */
  get subsetCalls(): ServedTallies | undefined {
    const { name, resource } = this.#plan
    return resource.subset === undefined ? undefined : (this.#subsetCalls ??= this.#metrics.subsetCalls(names.dialledOf(name), resource))
  }

  /** Lists the ejected instances while others get the calls. Gateways are no instances, and a target without any has no calls to move. */
  #ejectedInstances(): Avoided[] {
    const { name, resource } = this.#plan
    const { outlier, instances } = this.limits
    const detector = isBehindGateways(resource) ? instances?.outlier : outlier
    if (!detector?.hasFaults || !this.reaches) return []
    const { service, peer, partition } = resource
    return detector.ejections.map(({ address, cause, nextTrialMs }) => ({
      upstream: names.dialledOf(name),
      target: { service, peer, partition },
      name: shown(resource),
      endpoint: instances?.endpoints.find(each => addressOf(each) === address)?.id ?? address,
      cause,
      nextTrialMs,
    }))
  }

  get unreachedCause(): Cause {
    return this.#dialer.unreachedCause
  }

  get idleStreams(): number {
    return this.#http1?.idleCount ?? 0
  }

  get busyStreams(): number {
    return this.#http1?.busyCount ?? 0
  }

  get sessions(): number {
    return (this.#http1 ?? this.#tcp)?.multiplexedCount ?? 0
  }

  /** Applies a new plan or leaf certificate. */
  update(plan: UpstreamPlan, identity: ProxyIdentity): void {
    const { key } = this.#dialer
    const samePlan = plan === this.#plan
    if (!samePlan) this.limits.update(plan)
    this.#dialer.update(plan, identity)
    const hasLostGateway = this.#plan.behind?.some(each => plan.behind?.includes(each) === false) === true
    if (hasLostGateway || hasNewRestart(this.#plan.restarts, plan.restarts)) this.#leaveGateway()
    if (!samePlan) this.#wereLost = this.#plan.endpoints.filter(each => each.isLost).map(addressOf)
    this.#plan = plan
    if (key !== this.#dialer.key) this.#pool.setKey(this.#dialer.key)
    if (samePlan) return
    this.#addresses = this.#served = this.#subsetCalls = undefined
    this.lastResort.update(plan.resource.lastResort, performance.now())
    this.#showTier()
    this.#followInstances()
    this.#pool.update((socket, endpoint) => this.verdict(socket, endpoint))
    for (const [{ stream, endpoint }, apply] of this.#tunnels) apply(this.verdict(stream, endpoint))
    // The limits may be higher now.
    this.#pool.dialForWaiting()
  }

  #followInstances(): void {
    const { instances } = this.limits
    this.#pool.setMinConnections(this.#dialer.gateways?.minConnections ?? 1)
    this.#rebalance.update(instances ? undefined : this.#plan.instances)
    if (instances) this.#instanceProbes ??= new Probes(instances.outlier, address => this.#probeInstance(address))
    else {
      this.#instanceProbes?.close()
      this.#instanceProbes = undefined
    }
  }

  /**
   * Replaces all connections when one of the peer's gateways shuts down. All are replaced because only the local gateway knows which of
   * them lead to that one, and the delay lets the local gateway learn of the shutdown too. Connections are also replaced after a hot
   * restart of a local gateway.
   */
  #leaveGateway(): void {
    for (const ms of leaveAfterMs) setTimeout(() => this.#pool.update(() => 'drain'), ms).unref()
  }

  /** Decides whether an open connection is kept, drained or closed under the current plan. */
  verdict(stream: ByteStream | Socket, endpoint: Endpoint): Verdict {
    if (!this.#dialer.accepts(stream)) return this.#dialer.trusts(stream) ? 'drain' : 'close'
    this.#addresses ??= new Set(this.#plan.endpoints.map(addressOf))
    const address = addressOf(endpoint)
    return this.#addresses.has(address) ? 'keep' : this.#wereLost.includes(address) ? 'close' : 'drain'
  }

  /** Calls `apply` with the verdict of each new plan, until the stream closes. */
  watchTunnel(end: TunnelEnd, apply: (verdict: Verdict) => void): void {
    if (end.stream.destroyed) return
    this.#tunnels.set(end, apply)
    end.stream.once('close', () => this.#tunnels.delete(end))
  }

  /** Number of open TCP tunnels. */
  get tunnels(): number {
    return this.#tunnels.size
  }

  get hasRequests(): boolean {
    return this.#pool.busyCount > 0 || this.#tunnels.size > 0
  }

  /** Accepts no more requests. Those in flight continue while `rootPems` verify their servers. */
  retire(identity: ProxyIdentity, rootPems: readonly string[]): void {
    if (this.#isRetired && rootPems === this.#plan.rootPems) return
    this.#releaseGauges()
    this.update({ ...this.#plan, rootPems, endpoints: [], keyed: undefined, picker: new RoundRobin([]) }, identity)
  }

  /** True unless every endpoint, or its app, is known to be unreachable. */
  get reaches(): boolean {
    const { outlier, instances } = this.limits
    return this.#plan.picker.size > 0 && outlier.reaches(this.#plan.endpoints) && instances?.reaches !== false
  }

  /**
   * Returns a connection for one attempt of an HTTP/1.1 request; synchronously if one is ready. `fresh`: the previous attempt's stream
   * broke.
   */
  connect(fresh: boolean, attempts: RequestAttempts): UpstreamStream | ConnectFailure | Promise<UpstreamStream | ConnectFailure> {
    return this.#http1?.acquire(attempts, fresh) ?? unusable
  }

  /** Returns a connection with a reserved stream for one attempt of an HTTP/2 request; synchronously if one is ready. */
  connectHttp2(fresh: boolean, attempts: RequestAttempts): Channel | ConnectFailure | Promise<Channel | ConnectFailure> {
    return this.#http2?.acquire(attempts, fresh) ?? unusable
  }

  /**
   * Begins an attempt on a stream on which its client has authenticated (NTLM, Negotiate). False if the stream leads to another upstream or
   * accepts no more requests.
   */
  resume({ connection }: UpstreamStream, attempts: RequestAttempts): boolean {
    return this.#pool.resume(connection, attempts)
  }

  /**
   * Connects a TCP tunnel: over a stream of a multiplexed session, or else over a new connection. Tunnels with the same `hash` go to the
   * same endpoint.
   */
  async connectTcp(hash?: number): Promise<Opened<Socket | MuxStream>> {
    const { limits } = this
    if (!limits.circuit.beginConnection()) return { ok: false, failure: limits.over('connections') }
    let lease: TcpLease | undefined
    let dialing: Promise<Opened<Socket> | undefined> | undefined
    const dial = (first: Endpoint | undefined) =>
      (dialing ??= this.#tunnelDials.track(
        first,
        this.#dialer.dial(first, hash).then(opened => {
          const isSession = opened.ok && alpnOf(opened.stream) === tcpMuxProtocol
          if (isSession) lease = this.#tcp!.addAndTake(opened.stream, opened.endpoint)
          return isSession ? undefined : opened
        }),
      ))
    const taken = await this.#takeStream(hash, false, dial)
    if (taken.lease !== undefined) lease = taken.lease
    else {
      const opened = await dial(taken.first)
      if (opened !== undefined) {
        if (!opened.ok && this.#pool.mayUseAnyConnection(opened.failure))
          ({ lease } = await this.#takeStream(this.limits.instances ? undefined : hash, opened.failure === overflow))
        if (lease === undefined) return this.#count(opened)
      }
    }
    if (lease !== undefined) this.#dialer.countStream()
    return this.#count<Opened<MuxStream>>(lease ?? { ok: false, failure: unusable })
  }

  /**
   * Returns a stream of an open session, or else the endpoint to dial first. `isFull`: a limit has just refused a further session. `dial`
   * is called without a pause if no session is open, so that the other connections of the same turn find that dial and wait for it.
   */
  async #takeStream(
    hash: number | undefined,
    isFull: boolean,
    dial?: (first: Endpoint | undefined) => unknown,
  ): Promise<{ first?: Endpoint | undefined; lease?: TcpLease | undefined }> {
    const dialer = this.#dialer
    const tried = new Set<string>()
    while (dialer.multiplexesTcp() && tried.size < maxStreamAttempts) {
      const first = this.#pickForTunnel(tried, hash)
      const instances = isFull || this.#isLocalTcp || first?.keyed ? 1 : (this.#plan.instances ?? 1)
      const take = () => first && this.#tcp!.takeForTunnel(first, instances)
      let lease = take()
      if (lease === undefined && dialer.cpuBudget) {
        await dialer.cpuBudget.awaitTurn()
        // A session may have opened meanwhile.
        lease = take()
      }
      const joined = lease === undefined && first && this.#tunnelDials.join(first, instances)
      if (joined) {
        await joined
        lease = take()
      }
      if (lease?.connection.isQuiet && !this.#isLocalTcp) {
        const outcome = await acceptanceOf(lease.stream, confirmation.baseMs + confirmation.rtts * lease.connection.link.rttMs)
        return outcome === 'accepted' ? { lease } : { first }
      }
      if (lease === undefined) dial?.(first)
      if (lease === undefined || !this.#isLocalTcp) return { first, lease }
      const outcome = await acceptanceOf(lease.stream, this.#plan.resource.connectTimeoutMs)
      if (outcome === 'accepted') return { lease }
      if (outcome === 'timeout') {
        lease.connection.drain()
        this.#failed(lease.endpoint, true, 'an open connection went silent')
      }
      tried.add(addressOf(lease.endpoint))
    }
    await dialer.cpuBudget?.awaitTurn()
    return { first: this.limits.instances && dialer.pick(tried, hash) }
  }

  #pickForTunnel(tried: ReadonlySet<string>, hash: number | undefined): Endpoint | undefined {
    if (hash !== undefined) return this.#dialer.pick(tried, hash)
    const picked = this.#pool.instanceOfRun() ?? this.#dialer.pick(tried, hash)
    return picked && this.#pool.preferOpen(picked)
  }

  /** `hasSuccessor`: a new upstream with the same name has taken over the gauges, so they must not be removed. */
  close({ hasSuccessor = false } = {}): void {
    this.#probes.close()
    this.#instanceProbes?.close()
    for (const apply of this.#tunnels.values()) apply('close')
    this.#pool.close()
    this.#gauges.avoided.delete(this)
    this.#gauges.openAtPeers.delete(this)
    if (!hasSuccessor) this.#releaseGauges()
  }

  #releaseGauges(): void {
    if (this.#isRetired) return
    this.#isRetired = true
    this.#gauges.ejected.delete(this.#plan.name)
    this.#gauges.locality.delete(this.#plan.name)
  }

  get #isLocalTcp(): boolean {
    return this.#tcp !== undefined && this.#dialer.gateways === undefined
  }

  get #pool(): GatewayPool<UpstreamStream, Socket> | GatewayPool<Channel, Socket> | GatewayPool<TcpLease, Socket> {
    return (this.#http1 ?? this.#http2 ?? this.#tcp)!
  }

  #poolDialer<Lease>(connection: PoolDialer<Lease, Socket>['connection']): PoolDialer<Lease, Socket> {
    return {
      pick: (attempts, fresh) =>
        (fresh ? this.#dialer.pick(attempts.tried, attempts.hash) : undefined) ??
        this.#dialer.pick(noneTried, attempts.hash) ??
        this.#dialer.noEndpoint,
      dial: (first, isExtra, hash) => (isExtra ? this.#dialExtra(first) : this.#dialForRequests(first, hash)),
      connection,
    }
  }

  #poolCircuit(): PoolCircuit {
    const { circuit } = this.limits
    return {
      beginConnection: () => {
        if (this.#beginPooled()) return 'begun'
        return circuit.connections > 0 ? 'later' : this.limits.over('connections')
      },
      beginPending: () => (circuit.beginPending() ? undefined : this.limits.over('pending')),
      endPending: () => circuit.endPending(),
    }
  }

  #endpointHealth(): EndpointHealth {
    const { outlier } = this.limits
    return {
      doubts: endpoint => outlier.doubts(endpoint),
      // TCP endpoints in this cluster always count as healthy here: a host that is cut off fails its health checks, but its database
      // sessions may still resume.
      isHealthy: endpoint => this.#isLocalTcp || this.#plan.endpoints.some(each => each.healthy && addressOf(each) === addressOf(endpoint)),
      awaitReturn: () => this.#awaitReturn(),
      stalled: endpoint => {
        this.limits.stalled(endpoint)
        // Ejects the endpoint before its requests are retried, so that they go elsewhere.
        this.#failed(endpoint, true, 'an open connection went silent')
      },
      silent: (address, isSilent) => outlier.silent(address, isSilent),
      checked: () => this.#dialer.sampleUse(),
    }
  }

  async #dialForRequests(first: Endpoint, hash: number | undefined): Promise<Opened<Socket>> {
    if (this.#dialer.cpuBudget) await this.#dialer.cpuBudget.awaitTurn()
    return this.#count(await this.#dialer.dial(first, hash))
  }

  /** Publishes the gauge of the locality tier in use. Only upstreams that prefer near endpoints have one. */
  #showTier(): void {
    if (this.#isRetired) return
    const { locality } = this.#gauges
    const { name, picker } = this.#plan
    if (picker.tier === undefined) locality.delete(name)
    else locality.set(name, () => this.#plan.picker.tier ?? 0)
  }

  /**
   * Opens a connection to this endpoint in addition to existing ones. A failure does not count against the endpoint, which is known to be
   * reachable, but against a chosen instance behind it.
   */
  async #dialExtra(endpoint: Endpoint): Promise<Opened<Socket>> {
    const target = this.#dialer.target
    const dialled = this.#countPooled(await this.#dialer.connect(endpoint, target))
    if (!dialled.ok && endpoint.keyed && dialled.wasConnected) this.#instanceFailed(endpoint.keyed.instance, dialled)
    if (!dialled.ok) return { ok: false, failure: { reset: dialled.reset } }
    const { stream } = dialled
    if (!this.#canPool(stream) || (target !== this.#dialer.target && !this.#dialer.accepts(stream))) {
      stream.destroy()
      return { ok: false, failure: unusable }
    }
    this.#dialer.reached(endpoint, stream)
    return { ok: true, stream, endpoint }
  }

  /** Resolves with true if an endpoint answers again, after connecting to all has timed out. */
  async #awaitReturn(): Promise<boolean> {
    const { picker, isReverse, resource } = this.#plan
    const { outlier } = this.limits
    const endpoint = picker.pick()
    if (endpoint === undefined || !outlier.doubts(endpoint)) return false
    // The local gateway may have to wait for the peer's next dial. It refuses the probe if it expects none.
    const waitMs = isReverse ? resource.connectTimeoutMs : headStartMs(this.#dialer.gateways?.distances.rttOf(endpoint), 3)
    await this.#probes.awaitNext(addressOf(endpoint), waitMs)
    return outlier.reaches(this.#plan.endpoints)
  }

  /** Tries an address that could not be reached. The connection is kept for the next request. */
  async #probe(address: string): Promise<void> {
    const { endpoints } = this.#plan
    const { outlier } = this.limits
    // Without a probe, the ejection would fail calls at once although the address may be back, so it is forgotten.
    if (this.#dialer.isIdle() && endpoints.every(each => !each.healthy || outlier.doubts(each))) return outlier.reached(address)
    const endpoint = endpoints.find(each => addressOf(each) === address)
    if (endpoint === undefined || !this.#beginPooled()) return
    const target = this.#dialer.target
    const dialled = this.#countPooled(await this.#dialer.reach(endpoint, target))
    if (dialled.ok) this.#keep(dialled.stream, endpoint, target)
  }

  /** Like `#probe`, for an instance of a peer. Its ejection is forgotten if no probe is possible or worthwhile. */
  async #probeInstance(address: string): Promise<void> {
    const { instances } = this.limits
    const instance = instances?.endpoints.find(each => addressOf(each) === address)
    const endpoint = instance && this.#dialer.routeTo(instance)
    if (endpoint === undefined || this.#dialer.isIdle() || !this.#beginPooled()) return instances?.outlier.reached(address)
    const target = this.#dialer.target
    const dialled = this.#countPooled(await this.#dialer.connect(endpoint, target))
    if (!dialled.ok) return this.#instanceFailed(instance!, dialled)
    this.#dialer.reached(endpoint, dialled.stream)
    this.#keep(dialled.stream, endpoint, target)
  }

  /** Handles a connection that a gateway has accepted, and that reached no instance. A gateway with a working connection is not ejected. */
  #failedBehindGateway(endpoint: Endpoint, failure: DialFailure): void {
    const timedOut = failure.reason === 'timeout'
    if (endpoint.keyed) this.#instanceFailed(endpoint.keyed.instance, failure)
    // After a timeout, the network may be down behind a local gateway, or the gateway may hang.
    if ((timedOut || !endpoint.keyed) && !this.#pool.responds(other => addressOf(other) === addressOf(endpoint)))
      this.#failed(endpoint, timedOut, failure.cause ?? failure.reason)
  }

  /** Lets calls prefer other endpoints for a time. The caller cannot tell whether the limit is that of a gateway or of the instance. */
  #refused(endpoint: Endpoint, failure: DialFailure): void {
    this.limits.outlier.refused(addressOf(endpoint))
    this.#probes.schedule(this.#plan.resource.connectTimeoutMs)
    if (endpoint.keyed) this.#instanceFailed(endpoint.keyed.instance, failure)
  }

  /** An instance with a working connection is not ejected, because an Envoy does not say that a limit has refused the new one. */
  #instanceFailed(instance: Endpoint, failure: DialFailure): void {
    if (this.#pool.responds(({ keyed }) => keyed?.instance.id === instance.id))
      return this.limits.instances?.outlier.reached(addressOf(instance))
    if (isAtLimit(failure)) this.limits.instances?.outlier.refused(addressOf(instance))
    else this.limits.instanceFailed(instance, failure.reason === 'timeout', failure.cause ?? failure.reason)
    this.#instanceProbes?.schedule(this.#plan.resource.connectTimeoutMs)
  }

  /** Keeps a connection that was opened for no request. */
  #keep(socket: Socket, endpoint: Endpoint, target: TlsTarget): void {
    if (this.#canPool(socket) && target === this.#dialer.target) this.#pool.add(socket, endpoint)
    else socket.destroy()
  }

  #canPool(socket: Socket): boolean {
    return this.#tcp === undefined || alpnOf(socket) === tcpMuxProtocol
  }

  #failed(endpoint: Endpoint, timedOut: boolean, detail: string): void {
    const address = addressOf(endpoint)
    // Other connections to the gateway still receive data, so the timeout lies with an instance behind it. Do not eject the gateway.
    if (timedOut && this.#pool.isHeard(address)) return
    this.limits.failed(endpoint, timedOut, detail)
    this.#probes.schedule(this.#plan.resource.connectTimeoutMs)
  }

  /**
   * Counts a pooled connection against the connection limit. For protocol tcp the limit applies to tunnels, so the sessions that carry them
   * are not counted.
   */
  #beginPooled(): boolean {
    return this.#tcp !== undefined || this.limits.circuit.beginConnection()
  }

  #countPooled<D extends Dialed<Socket>>(dialled: D): D {
    return this.#tcp === undefined ? this.#count(dialled) : dialled
  }

  /** Counts an open connection until it closes. The caller has called `beginConnection`. */
  #count<D extends { ok: true; stream: ByteStream } | { ok: false }>(dialled: D): D {
    const { circuit } = this.limits
    if (dialled.ok && !dialled.stream.closed) {
      dialled.stream.once('close', () => {
        circuit.endConnection()
        this.#pool.dialForWaiting()
      })
    } else circuit.endConnection()
    return dialled
  }
}
