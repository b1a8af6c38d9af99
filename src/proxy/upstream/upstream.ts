/**
 * One upstream of a sidecar: its endpoints, its TLS target and the connections to it. Chooses the endpoint of each attempt and opens connections. If an
 * endpoint cannot be reached, the next one is tried; nothing was sent by then, so that is always safe. The pool (connection-pool.ts) assigns connections to
 * requests. With a new leaf or new roots, connections are replaced. They are closed at once if their server is no longer accepted.
 */
import type { Logger } from '../../lib/log.ts'
import { DateWarning } from './date-warning.ts'
import type { Socket } from 'node:net'
import { TLSSocket } from 'node:tls'
import type { ByteStream } from '../io/byte-stream.ts'
import { isHttp2 } from '../../mesh/protocol.ts'
import { Redeal } from '../../mesh/balance/redeal.ts'
import type { RequestAttempts } from '../../mesh/balance/request-attempts.ts'
import { addressOf, isBehindGateways, type Endpoint } from '../../mesh/snapshot.ts'
import type { UpstreamPlan } from '../../mesh/plan.ts'
import { dialTls, serverIdentity, type Dialed, type DialFailure, type TlsTarget } from './dial.ts'
import type { ConnectFailure, UpstreamStream } from '../http1/request-handler.ts'
import type { ProxyMetrics } from '../metrics.ts'
import { MuxStream } from '../mux/stream.ts'
import { readBundle } from '../identity/peer-identity.ts'
import { Probes } from './probes.ts'
import { ConnectionPool, type Opened, type PoolDialer } from './connection-pool.ts'
import { Http1Connection } from './http1-connection.ts'
import { MuxConnection } from './mux-connection.ts'
import { Channel } from '../http2/channel.ts'
import { upstreamChannelLimits, type Http2Limits } from '../http2/limits.ts'
import { isthmusHttp2 } from '../http2/alpn.ts'
import { muxProtocol, tcpMuxProtocol, tcpProtocols, type ClientContexts, type ProxyIdentity } from '../identity/tls.ts'
import { UpstreamLimits } from './upstream-limits.ts'
import { sharedTimers, TimerWheel } from '../io/timer-wheel.ts'
import { headStartMs, raceDials } from './dial-race.ts'
import { gatewayPoolLimits, tcpPoolLimits } from './pool-limits.ts'
import { TcpSession, type TcpLease } from './tcp-session.ts'
import { measureGateways, UpstreamGateways } from './upstream-gateways.ts'
import { unreachedCause, type FailedDial } from './unreached-cause.ts'
import type { Cause } from '../records/request-record.ts'

/** Endpoints tried for one connection, and how many of them may use up the connect timeout. */
const maxAttempts = 8
const maxTimeouts = 3

const noEndpoint: ConnectFailure = { reset: 'no healthy upstream', status: 503, body: 'no healthy upstream' }
/** Connecting to each of the endpoints timed out repeatedly. */
const allTimedOut: ConnectFailure = { reset: 'connection timeout' }
const unusable: ConnectFailure = { reset: 'remote connection failure' }
const noneTried: ReadonlySet<string> = new Set()

/** Opens the connections to a service outside the mesh, in place of mTLS. */
export interface OutsideDialer {
  /** Connections that were opened with another key are replaced at the next update. */
  readonly key: string
  dial(endpoint: Endpoint, timeoutMs: number): Promise<Dialed<Socket>>
}

export interface UpstreamParts {
  outside?: OutsideDialer
  contexts: ClientContexts
  metrics: ProxyMetrics
  logger: Logger | undefined
  http2Limits: Http2Limits
  outageToleranceMs?: () => number | undefined
}

/** The second time is for connections that were being opened at the first. */
const leaveAfterMs = [500, 3000]
/** After meeting a server without sessions, TCP connections are not multiplexed for this time. Otherwise the others would get them all. */
const plainTcpMs = 60_000
/** A server that speaks mTLS by itself may refuse an offer of protocols that it does not know. */
const noCommonProtocol = 'ERR_SSL_TLSV1_ALERT_NO_APPLICATION_PROTOCOL'
/** The nearest gateway gets all requests, so its connections are checked more often than others. */
const gatewayTimers = new TimerWheel(undefined, 250)

export class Upstream {
  readonly limits: UpstreamLimits
  readonly #contexts: ClientContexts
  readonly #outside: OutsideDialer | undefined
  readonly #dateWarning: DateWarning
  /** Which connections to a peer's gateways are replaced because there are more instances behind them. */
  readonly #redeal = new Redeal()
  /** One of these three exists, depending on the protocol. */
  readonly #http1: ConnectionPool<UpstreamStream, Socket> | undefined
  readonly #http2: ConnectionPool<Channel, Socket> | undefined
  readonly #tcp: ConnectionPool<TcpLease, Socket> | undefined
  readonly #dials: { ok: { count: number }; failed: { count: number }; identity: { count: number } }
  readonly #probes: Probes
  readonly #gauges: ProxyMetrics['gauges']
  #plan: UpstreamPlan
  #gateways: UpstreamGateways | undefined
  #plainTcpUntilMs = 0
  #target: TlsTarget
  #key: string
  #failedDial: FailedDial | undefined
  #cause: Cause | undefined

  constructor(
    plan: UpstreamPlan,
    identity: ProxyIdentity,
    { contexts, metrics, logger, http2Limits, outside, outageToleranceMs }: UpstreamParts,
  ) {
    this.#outside = outside
    this.#contexts = contexts
    this.#dateWarning = new DateWarning(logger)
    this.#plan = plan
    const { key, target } = this.#bind(plan, identity)
    this.#key = key
    this.#target = target
    const { name } = plan
    this.limits = new UpstreamLimits(plan, metrics, logger)
    const { outlier } = this.limits
    this.#probes = new Probes(outlier, address => void this.#probe(address))
    metrics.gauges.ejected.set(name, () => outlier.ejected)
    this.#gauges = metrics.gauges
    this.#showTier()
    this.#dials = {
      ok: metrics.dials(name, 'ok'),
      failed: metrics.dials(name, 'failed'),
      identity: metrics.dials(name, 'refused-identity'),
    }
    const [limits, timers] = isBehindGateways(plan.resource) ? [gatewayPoolLimits, gatewayTimers] : [{}, sharedTimers]
    const poolOf = <Lease extends object>(connection: PoolDialer<Lease, Socket>['connection'], own = limits) =>
      new ConnectionPool({ ...this.#dialer(), outageToleranceMs, connection }, own, timers)
    if (isHttp2(plan.resource.protocol)) {
      this.#http2 = poolOf((socket, facts) => new Channel(socket, facts, upstreamChannelLimits, http2Limits))
    } else if (plan.resource.protocol === 'http') {
      this.#http1 = poolOf((socket, facts) =>
        alpnOf(socket) === muxProtocol ? new MuxConnection(socket, facts, timers) : new Http1Connection(socket, facts),
      )
    } else {
      const siblings = new Set<TcpSession>()
      this.#tcp = poolOf((socket, facts) => new TcpSession(socket as TLSSocket, facts, timers, siblings), tcpPoolLimits)
    }
    this.#pool.setKey(key)
    this.#updateGateways()
    this.#redeal.update(plan.instances)
  }

  get plan(): UpstreamPlan {
    return this.#plan
  }

  /** Why a request got no connection, by the plan and the last dial that failed. */
  get unreachedCause(): Cause {
    return (this.#cause ??= unreachedCause(this.#plan, this.#failedDial))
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

  /** Takes over a new plan or leaf. */
  update(plan: UpstreamPlan, identity: ProxyIdentity): void {
    const { key, target } = this.#bind(plan, identity)
    const samePlan = plan === this.#plan
    if (this.#plan.behind?.some(each => plan.behind?.includes(each) === false)) this.#leaveGateway()
    this.#plan = plan
    this.#target = target
    if (key !== this.#key) {
      this.#key = key
      this.#pool.setKey(key)
    }
    if (samePlan) return
    this.#cause = undefined
    const addresses = new Set(plan.endpoints.map(addressOf))
    this.limits.update(plan)
    this.#showTier()
    this.#updateGateways()
    this.#redeal.update(plan.instances)
    this.#pool.update((socket, endpoint) => {
      if (!this.accepts(socket)) return 'close'
      return addresses.has(addressOf(endpoint)) ? 'keep' : 'drain'
    })
    // The limits may be higher now.
    this.#pool.dialForWaiting()
  }

  #updateGateways(): void {
    this.#gateways = isBehindGateways(this.#plan.resource) ? new UpstreamGateways(this.#plan, this.#gateways) : undefined
    this.#pool.setMinConnections(this.#gateways?.minConnections ?? 1)
  }

  /**
   * A gateway of the peer is ending, and only the gateway of this cluster knows which connections lead there. All are replaced, once that one has heard
   * of the end, too.
   */
  #leaveGateway(): void {
    for (const ms of leaveAfterMs) setTimeout(() => this.#pool.update(() => 'drain'), ms).unref()
  }

  /** True if the present plan accepts the server of this stream. */
  accepts(stream: ByteStream | Socket): boolean {
    const socket = stream instanceof MuxStream ? stream.session.socket : stream
    return this.#outside !== undefined || !(socket instanceof TLSSocket) || serverIdentity(socket, this.#target) !== undefined
  }

  hasEndpoint(endpoint: Endpoint): boolean {
    const address = addressOf(endpoint)
    return this.#plan.endpoints.some(each => addressOf(each) === address)
  }

  /** True unless every endpoint, or its app, is known to be unreachable. */
  get reaches(): boolean {
    return this.#plan.picker.size > 0 && this.limits.outlier.reaches(this.#plan.endpoints)
  }

  /** A connection for one attempt of an HTTP/1.1 request, at once where one is ready. `fresh`: after a stream that broke. */
  connect(fresh: boolean, attempts: RequestAttempts): UpstreamStream | ConnectFailure | Promise<UpstreamStream | ConnectFailure> {
    return this.#http1?.acquire(attempts, fresh) ?? unusable
  }

  /** The same for a request of HTTP/2: a connection with a stream reserved on it. */
  connectHttp2(fresh: boolean, attempts: RequestAttempts): Channel | ConnectFailure | Promise<Channel | ConnectFailure> {
    return this.#http2?.acquire(attempts, fresh) ?? unusable
  }

  /** Begins an attempt on a stream that is private to its client. False if the stream leads elsewhere or takes no more requests. */
  resume({ connection }: UpstreamStream, attempts: RequestAttempts): boolean {
    return this.#pool.resume(connection, attempts)
  }

  /** A stream of a session, or else a new connection, for a TCP tunnel. Tunnels with the same `hash` go to the same endpoint. */
  async connectTcp(hash?: number): Promise<Opened<Socket | MuxStream>> {
    const { limits } = this
    if (!limits.circuit.beginConnection()) return { ok: false, failure: limits.over('connections') }
    const first = this.#multiplexesTcp ? this.#pick(noneTried, hash) : undefined
    let lease = first && this.#tcp!.take(first, undefined)
    if (lease === undefined) {
      const opened = await this.#dial(first, hash)
      if (!opened.ok || alpnOf(opened.stream) !== tcpMuxProtocol) return this.#count(opened)
      lease = this.#tcp!.addAndTake(opened.stream, opened.endpoint)
    }
    return this.#count<Opened<MuxStream>>(lease ?? { ok: false, failure: unusable })
  }

  /** `hasSuccessor`: another upstream has its name by now, and shows the gauges. */
  close({ hasSuccessor = false } = {}): void {
    this.#probes.close()
    this.#pool.close()
    if (hasSuccessor) return
    this.#gauges.ejected.delete(this.#plan.name)
    this.#gauges.locality.delete(this.#plan.name)
  }

  get #pool(): ConnectionPool<UpstreamStream, Socket> | ConnectionPool<Channel, Socket> | ConnectionPool<TcpLease, Socket> {
    return (this.#http1 ?? this.#http2 ?? this.#tcp)!
  }

  get #multiplexesTcp(): boolean {
    const isAllowed = this.#tcp !== undefined && this.#gateways !== undefined && this.#plan.resource.tcpMultiplexing !== false
    return isAllowed && performance.now() >= this.#plainTcpUntilMs
  }

  /** How the pool chooses endpoints, opens connections and counts them. */
  #dialer(): Omit<PoolDialer<never, Socket>, 'connection'> {
    const { circuit, outlier } = this.limits
    return {
      pick: (attempts, fresh) =>
        (fresh ? this.#pick(attempts.tried, attempts.hash) : undefined) ?? this.#pick(noneTried, attempts.hash) ?? this.#noEndpoint,
      needsNewConnection: endpoint => outlier.doubts(endpoint),
      beginConnection: () => {
        if (this.#beginPooled()) return 'begun'
        return circuit.connections > 0 ? 'later' : this.limits.over('connections')
      },
      dial: async (first, hash) => this.#count(await this.#dial(first, hash)),
      dialExtra: endpoint => this.#dialExtra(endpoint),
      beginPending: () => (circuit.beginPending() ? undefined : this.limits.over('pending')),
      endPending: () => circuit.endPending(),
      // Ejects the endpoint before its requests are retried, so that they go elsewhere.
      lost: endpoint => this.#failed(endpoint, true, 'an open connection went silent'),
      silent: (address, isSilent) => outlier.silent(address, isSilent),
      replaceBeforeMs: () => this.#redeal.beforeMs,
      drainedByServer: () => this.#redeal.lost(),
      isHealthy: endpoint => this.#plan.endpoints.some(each => each.healthy && addressOf(each) === addressOf(endpoint)),
      gateways: () => (this.#tcp === undefined || this.#multiplexesTcp ? this.#gateways : undefined),
    }
  }

  /** The gauge of the locality tier in use; only for upstreams that prefer near endpoints. */
  #showTier(): void {
    const { locality } = this.#gauges
    const { name, picker } = this.#plan
    if (picker.tier === undefined) locality.delete(name)
    else locality.set(name, () => this.#plan.picker.tier ?? 0)
  }

  /** The protocols that connections offer. HTTP/1.1 requests share multiplexed sessions if the server is a proxy of this program. */
  get #alpn(): readonly string[] {
    const { protocol } = this.#plan.resource
    if (this.#multiplexesTcp) return tcpProtocols
    return protocol === 'http' ? [muxProtocol, 'http/1.1'] : isHttp2(protocol) ? [isthmusHttp2, 'h2'] : []
  }

  /** Opens one more connection to this endpoint, beside others. A failure says nothing about the endpoint, which can be reached. */
  async #dialExtra(endpoint: Endpoint): Promise<Opened<Socket>> {
    const target = this.#target
    const dialled = this.#countPooled(await this.#connect(endpoint, target))
    if (!dialled.ok) return { ok: false, failure: { reset: dialled.reset } }
    const { stream } = dialled
    if (!this.#canPool(stream) || (target !== this.#target && !this.accepts(stream))) {
      stream.destroy()
      return { ok: false, failure: unusable }
    }
    this.#dials.ok.count += 1
    this.limits.outlier.reached(addressOf(endpoint))
    return { ok: true, stream, endpoint }
  }

  /** Tries an address that could not be reached. The connection is kept for the next request. */
  async #probe(address: string): Promise<void> {
    const endpoint = this.#plan.endpoints.find(each => addressOf(each) === address)
    if (endpoint === undefined || !this.#beginPooled()) return
    const target = this.#target
    const dialled = this.#countPooled(await this.#reach(endpoint, target))
    if (dialled.ok) this.#keep(dialled.stream, endpoint, target)
  }

  /** Keeps a connection that was opened for no request. */
  #keep(socket: Socket, endpoint: Endpoint, target: TlsTarget): void {
    if (this.#canPool(socket) && target === this.#target) this.#pool.add(socket, endpoint)
    else socket.destroy()
  }

  #canPool(socket: Socket): boolean {
    return this.#tcp === undefined || alpnOf(socket) === tcpMuxProtocol
  }

  /** Tries up to `maxAttempts` endpoints. Gateways are raced, unless a hash ties the caller to one. */
  async #dial(first: Endpoint | undefined, hash: number | undefined): Promise<Opened<Socket>> {
    const tried = new Set<string>()
    const distances = hash === undefined ? this.#gateways?.distances : undefined
    let [attempts, timeouts] = [0, 0]
    let failure: DialFailure | undefined
    const won = await raceDials({
      next: () => {
        if (++attempts > maxAttempts || timeouts >= maxTimeouts) return undefined
        return attempts === 1 && first ? first : this.#pick(tried, hash)
      },
      dial: async endpoint => {
        tried.add(addressOf(endpoint))
        const target = this.#target
        const dialled = await this.#reach(endpoint, target)
        if (!dialled.ok) {
          failure = dialled
          if (dialled.reason === 'timeout') timeouts += 1
          return undefined
        }
        // If the plan has changed meanwhile, the server may no longer be accepted.
        if (target === this.#target || this.accepts(dialled.stream)) return { ...dialled, endpoint, target }
        dialled.stream.destroy()
        // A gateway may lead the next connection to another server.
        tried.delete(addressOf(endpoint))
        return undefined
      },
      headStartMs: endpoint => distances && headStartMs(distances.rttOf(endpoint), 3),
      overtaken: endpoint => distances?.overtaken(endpoint),
      surplus: late =>
        this.#beginPooled() ? this.#keep(this.#countPooled(late).stream, late.endpoint, late.target) : late.stream.destroy(),
    })
    return won ?? { ok: false, failure: failure ? { reset: failure.reset } : this.#noEndpoint }
  }

  async #connect(endpoint: Endpoint, target: TlsTarget): Promise<Dialed<Socket>> {
    if (this.#outside) return this.#outside.dial(endpoint, this.#plan.resource.connectTimeoutMs)
    const alpn = this.#alpn
    const { connectTimeoutMs } = this.#plan.resource
    const dialled = await dialTls(endpoint, target, alpn, connectTimeoutMs)
    if (!dialled.ok && dialled.dateFault) this.#dateWarning.warn(this.#plan, addressOf(endpoint), dialled.dateFault)
    if (alpn === tcpProtocols && (dialled.ok ? alpnOf(dialled.stream) !== tcpMuxProtocol : dialled.cause === noCommonProtocol)) {
      this.#plainTcpUntilMs = performance.now() + plainTcpMs
      if (!dialled.ok) return this.#connect(endpoint, target)
    }
    if (!dialled.ok || this.#gateways === undefined) return dialled
    // Pings measure multiplexed connections.
    if (this.#http2 !== undefined || [muxProtocol, tcpMuxProtocol].includes(alpnOf(dialled.stream))) return dialled
    this.#gateways.measured(endpoint, dialled.connectMs ?? 0)
    measureGateways(this.#gateways.distances, this.#plan.endpoints, target.leavesCluster === true, connectTimeoutMs)
    return dialled
  }

  /** Tries one endpoint, and records whether it could be reached. */
  async #reach(endpoint: Endpoint, target: TlsTarget): Promise<Dialed<Socket>> {
    const dialled = await this.#connect(endpoint, target)
    if (dialled.ok) {
      this.#dials.ok.count += 1
      this.limits.outlier.reached(addressOf(endpoint))
      return dialled
    }
    this.#failedDial = { endpoint, failure: dialled }
    this.#cause = undefined
    if (dialled.reason === 'identity') this.#dials.identity.count += 1
    else this.#dials.failed.count += 1
    this.#failed(endpoint, dialled.reason === 'timeout', dialled.cause ?? dialled.reason)
    return dialled
  }

  get #noEndpoint(): ConnectFailure {
    return this.#plan.picker.size > 0 ? allTimedOut : noEndpoint
  }

  #failed(endpoint: Endpoint, timedOut: boolean, detail: string): void {
    const address = addressOf(endpoint)
    // Other connections to the gateway receive data, so something behind it is silent.
    if (timedOut && this.#pool.isHeard(address)) return
    this.limits.failed(endpoint, timedOut, detail)
    this.#probes.schedule(this.#plan.resource.connectTimeoutMs)
  }

  /** The limit on connections applies to TCP tunnels, not to the sessions that carry them. */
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

  #pick(tried: ReadonlySet<string>, hash: number | undefined): Endpoint | undefined {
    return this.limits.outlier.pick((this.#gateways ?? this.#plan).picker, tried, this.#plan.resource.connectTimeoutMs, hash)
  }

  #bind(plan: UpstreamPlan, identity: ProxyIdentity): { key: string; target: TlsTarget } {
    const { key, context } = this.#contexts.get(identity, plan.rootPems)
    const { sni } = plan.resource
    const target: TlsTarget = {
      sni,
      trustDomain: plan.trustDomain,
      spiffeIds: plan.spiffeIds,
      roots: readBundle(plan.rootPems),
      context,
      isOfPeer: isBehindGateways(plan.resource),
      leavesCluster: plan.resource.peer !== '' && plan.behind === undefined,
    }
    return { key: this.#outside?.key ?? `${key}/${sni}`, target }
  }
}

function alpnOf(socket: Socket): string {
  return (socket instanceof TLSSocket && socket.alpnProtocol) || ''
}
