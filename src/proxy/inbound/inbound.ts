/**
 * Accepts connections from other services for the app of a sidecar. In order: connection limit, TLS and authentication of the caller
 * (identity/tls-server.ts), authorization by the intentions (of each request, or of a TCP connection as a whole), quotas, and the app.
 */
import type { Socket } from 'node:net'
import type { TLSSocket } from 'node:tls'
import type { ByteStream } from '../io/byte-stream.ts'
import type { ConnectionSet } from '../io/connection-set.ts'
import { hasLostPin } from '../../lib/dial/app.ts'
import { keepAlive } from '../../lib/dial/keep-alive.ts'
import type { ServedConnection } from '../io/served-connection.ts'
import { logInternalError } from '../../lib/internal-error.ts'
import type { Logger } from '../../lib/log.ts'
import type { CpuBudget } from '../io/cpu-budget.ts'
import type { Decision, Principal } from '../../mesh/authorization/authorize.ts'
import { hasNewRestart } from '../../mesh/catalog/gateway-restarts.ts'
import { parsePodSni } from '../../mesh/catalog/kubernetes.ts'
import { isHttp2, isHttpLike } from '../../mesh/config/protocol.ts'
import { peerOfSni, serviceOfSni } from '../../mesh/names/sni.ts'
import type { SidecarBinding } from '../control/binding.ts'
import { FailureLog } from '../telemetry/failure-log.ts'
import { serveHttp1 } from '../http1/connection.ts'
import { defaultHttp1Limits, type Http1Limits } from '../http1/limits.ts'
import { serveHttp2 } from '../http2/connection.ts'
import { appChannelLimits, defaultHttp2Limits, type Http2Limits } from '../http2/limits.ts'
import { isthmusHttp2 } from '../http2/alpn.ts'
import type { AppAddress } from './app-address.ts'
import { AppDialer, type DialApp } from './app-dialer.ts'
import { appHttp2Pools, appPools, type AppHttp2Pool, type AppPool, type ByCaller } from './app-pools.ts'
import { CalledTerms } from './called-terms.ts'
import type { CalledAs } from '../../mesh/authorization/called-header.ts'
import type { CallerObserver } from './caller-observer.ts'
import { InboundHttp1, inboundHttp2 } from './inbound-http.ts'
import { expiredCaller, InboundAuthorizer, unknownCaller } from './inbound-authorizer.ts'
import { callerOf } from '../telemetry/caller.ts'
import { InboundMeter } from './inbound-meter.ts'
import { serveInboundTcp } from './inbound-tcp.ts'
import type { OutsideService } from './outside-service.ts'
import { type DecisionLabel, type ProxyMetrics, type RefusalReason, type RequestTallies, type Tally } from '../telemetry/metrics.ts'
import { linkLimits } from '../link/timing.ts'
import { serveMux } from '../mux/mux-connection.ts'
import type { MuxStream } from '../mux/stream.ts'
import { sidecarTrust } from '../identity/handshake-trust.ts'
import { readBundle, type PeerIdentity } from '../identity/peer-identity.ts'
import { useSharedBuffer } from '../../lib/node-internals/socket-reads.ts'
import { normalizedServerName, remoteOf, TlsServer, type Caller, type EarliestTime } from '../identity/tls-server.ts'
import { chooseAlpn, muxProtocol, tcpMuxProtocol } from '../identity/tls.ts'
import { decisionCode } from '../../mesh/explain/decision-facts.ts'
import type { Recorder } from '../telemetry/recorder.ts'
import type { Cause, RecordedConnection } from '../telemetry/request-record.ts'
import { refuseAtLimit } from '../io/limit-alert.ts'
import { peekServerName } from '../identity/sni-peek.ts'
import { cutConnection, retire } from '../io/retire.ts'
import { CallQuotas, type QuotaGate } from '../quotas/call-quotas.ts'
import type { PartnerLimits } from '../quotas/partner-limits.ts'
import type { QuotaCounters } from '../quotas/quota-counters.ts'
import { DrainingCallers, isForeignCaller } from './draining-callers.ts'
import { isSameName } from '../../mesh/names/service-name.ts'

/** Minimum interval between log lines about the same audited rule. */
const auditLogIntervalMs = 10_000
const maxAuditedRules = 1024
/** Most concurrent TLS handshakes. One more closes the oldest. */
export const maxHandshakes = 1024

/**
 * Delay before connections through the gateway are drained. The gateway needs this time to receive the changed routes, and the certificate
 * that they require.
 */
const gatewayChangeMs = 1000
const healthWatchMs = 1000

interface InboundCaller extends Caller {
  /** Protocol of the service when the connection began. When it changes, the connection is drained. */
  protocol: string
  /** At a terminating gateway: the service that the server name selected. When the name leads elsewhere, the connection is drained. */
  outside: OutsideService | undefined
  /**
   * In a pod: the app's port that the server name asks for. If it is set, Kubernetes has chosen this pod, so the connection is not drained
   * when the service's health changes.
   */
  port: number | undefined
  isFurtherPort: boolean
}

/** State that all requests of one connection share. */
interface Link {
  quotas: QuotaGate
  connection: RecordedConnection
  meter: InboundMeter
  outside: OutsideService | undefined
  furtherPort: number | undefined
  called: CalledAs | undefined
}

export interface InboundOptions extends EarliestTime {
  binding: () => SidecarBinding | undefined
  metrics: ProxyMetrics
  recorder: Recorder
  /** Every accepted socket is added to this set, before its handshake. */
  connections: ConnectionSet<Socket>
  quotaCounters: QuotaCounters
  partners: PartnerLimits
  logger: Logger
  limits?: Partial<Http1Limits & Http2Limits>
  /** Override how the app is reached. By default, a connection to its registered address is opened. */
  appAddress?: AppAddress
  dialApp?: DialApp | undefined
  /** In a shared process: the CPU budgets for the connections of callers, and for those to the app. */
  callerBudget?: CpuBudget | undefined
  appBudget?: CpuBudget | undefined
  /** At a terminating gateway, which has no app: returns the outside service for a server name. */
  outsideOf?: (serverName: string) => OutsideService | undefined
  /**
   * Returns true while new callers must be refused. It replaces `Self.refusesCallers` for a proxy that runs the health checks of its app
   * itself.
   */
  refusesCallers?: (() => boolean) | undefined
  /** The proxy runs in a pod, where callers may name a port (`podSni`). */
  isInPod?: boolean | undefined
  /** Called when no intention matches a caller, so that the default policy has allowed or denied it. */
  onDefaultDecision?: (callerUri: string) => void
  onAppUnreachable?: () => void
  observer?: CallerObserver | undefined
}

export class Inbound {
  readonly #options: InboundOptions
  readonly #tlsServer: TlsServer<InboundCaller>
  /** Sockets in their handshake by remote address and port, oldest first. A TLS socket does not expose the raw one below it. */
  readonly #handshakes = new Map<string, Socket>()
  readonly #appDialer: AppDialer
  readonly #appPools: ByCaller<AppPool>
  readonly #appHttp2Pools: ByCaller<AppHttp2Pool>
  readonly #quotas: CallQuotas
  readonly #failures: FailureLog
  readonly #accepted: Tally
  readonly #decisions: Record<DecisionLabel, Tally>
  readonly #requests: Record<DecisionLabel | 'none', RequestTallies>
  /** When each audited rule was last logged. */
  readonly #auditLoggedMs = new Map<string, number>()
  readonly #limits: Http1Limits
  readonly #http2Limits: Http2Limits
  readonly #healthWatch: NodeJS.Timeout | undefined
  #muxSessions = 0
  /** The plan and certificate that were applied last. */
  #binding: SidecarBinding | undefined
  readonly #former = new DrainingCallers(() => this.#review(() => true))
  readonly #calledTerms = new CalledTerms()
  #appAddress = ''
  /** The raw sockets of callers that have chosen this pod by its address. */
  readonly #pinned = new Set<Socket>()
  /** The connection group to which the sockets in `#pinned` move, so that the drain does not wait for them. Set once the pod terminates. */
  #pinnedGroup: ConnectionSet<Socket> | undefined
  #servesOnlyPinned = false
  #closed = false

  constructor(options: InboundOptions) {
    const { metrics } = options
    this.#options = options
    this.#quotas = new CallQuotas(options.quotaCounters, options.partners, metrics.limits)
    this.#failures = new FailureLog(options.logger)
    this.#limits = { ...defaultHttp1Limits, ...options.limits }
    this.#http2Limits = { ...defaultHttp2Limits, ...options.limits }
    this.#appDialer = new AppDialer(this.#failures, options.dialApp, options.appBudget, options.appAddress)
    this.#appDialer.onFailure = options.onAppUnreachable
    this.#appPools = appPools(options.binding, this.#appDialer)
    this.#appHttp2Pools = appHttp2Pools(options.binding, this.#http2Limits, this.#appDialer)
    this.#accepted = metrics.connections('inbound')
    this.#decisions = byDecision(label => metrics.decision(label))
    const requests = byDecision(label => metrics.requests('inbound', '', label))
    this.#requests = { ...requests, none: metrics.requests('inbound', '') }
    // Poll `refusesCallers`, because no plan announces its changes, and open sessions would keep carrying new calls.
    if (options.refusesCallers)
      this.#healthWatch = setInterval(() => options.refusesCallers!() && this.#drainCallers(), healthWatchMs).unref()
    this.#tlsServer = new TlsServer<InboundCaller>({
      direction: 'inbound',
      earliestMs: options.earliestMs,
      recorder: options.recorder,
      metrics,
      logger: options.logger,
      alpn: (offered, name) => chooseAlpn(offered, this.#isFurther(this.#portIn(name)) ? 'tcp' : (this.#binding?.plan.self.protocol ?? '')),
      admits: (raw, received) => this.#admits(raw, received),
      ...(options.isInPod && { refusesName: name => this.#servesOnlyPinned && !parsePodSni(name)?.isPinned }),
      rootsOf: () => {
        const roots = options.binding()?.plan.inboundRoots
        return roots && (realm => (roots.has(realm) ? readBundle(roots.get(realm)!.pems) : undefined))
      },
      serve: (socket, tlsPeer) => this.#serve(socket, tlsPeer),
      revocationsOf: ({ trustDomain, realm }) => {
        const { roots, self } = options.binding()!.plan
        // The local roots cover all partitions. Two peers can share a trust domain, so a peer's roots are found by realm.
        return roots.get(trustDomain === self.trustDomain ? trustDomain : realm)?.revoked
      },
      cpuBudget: options.callerBudget,
      helloWasRead: false,
      isDraining: ({ port }) => port === undefined && this.#options.binding()?.plan.self.draining === true,
      handshakeDone: socket => this.#handshakeDone(socket),
      internalError: error => this.#internalError(error),
    })
  }

  /** HTTP/1.1 connections to the app. */
  get appPools(): AppPool[] {
    return [this.#appPools.local, this.#appPools.partners]
  }

  get #allAppPools(): (AppPool | AppHttp2Pool)[] {
    return [...this.appPools, this.#appHttp2Pools.local, this.#appHttp2Pools.partners]
  }

  get muxSessions(): number {
    return this.#muxSessions
  }

  /** Accepts a connection and begins its TLS handshake. */
  accept(raw: Socket): void {
    const binding = this.#options.binding()
    raw.on('error', () => {})
    if (!binding || this.#closed || this.#binding === undefined) return this.#reject(raw, 'not-ready')
    if (binding.plan.self.refusesCallers || this.#options.refusesCallers?.()) return this.#reject(raw, 'not-ready')
    if (!this.#quotas.mayConnect('')) return this.#reject(raw, 'limit', refuseAtLimit)
    if (this.#handshakes.size >= maxHandshakes) {
      // Anyone who can reach the gateway can leave handshakes unfinished. A legitimate one takes milliseconds, so the oldest is closed.
      const [oldest] = this.#handshakes.values()
      this.#options.metrics.limits.reached('handshakes', '', maxHandshakes)
      this.#reject(oldest!, 'limit')
    }
    const key = remoteOf(raw)
    keepAlive(raw)
    this.#options.connections.add(raw)
    this.#handshakes.delete(key)
    this.#handshakes.set(key, raw)
    raw.once('close', () => this.#handshakeEnded(key, raw))
    this.#tlsServer.accept(raw)
  }

  /**
   * Refuses a connection before its handshake if the peer in its server name is at a limit, because a later refusal could not say why. The
   * name is not authenticated yet, so nothing is counted for that peer.
   */
  #admits(raw: Socket, received: Buffer): boolean {
    const { trustDomain, inboundPeers } = this.#binding!.plan.self
    const hello = peekServerName(received)
    const peer = hello.state === 'done' ? peerOfSni(hello.sni, trustDomain) : undefined
    if (peer === undefined || !inboundPeers.includes(peer) || this.#quotas.hasRoom(peer)) return true
    this.#reject(raw, 'limit', refuseAtLimit)
    return false
  }

  #handshakeDone(socket: TLSSocket): void {
    const key = remoteOf(socket)
    const isPinned = this.#options.isInPod && parsePodSni(normalizedServerName(socket.servername))?.isPinned
    const raw = isPinned ? this.#handshakes.get(key) : undefined
    this.#handshakeEnded(key)
    if (raw === undefined) return
    this.#pinned.add(raw.once('close', () => this.#pinned.delete(raw)))
    if (this.#pinnedGroup) this.#movePinned(raw, this.#pinnedGroup)
  }

  #movePinned(raw: Socket, group: ConnectionSet<Socket>): void {
    this.#options.connections.delete(raw)
    group.add(raw)
  }

  #handshakeEnded(key: string, raw?: Socket): void {
    if (raw === undefined || this.#handshakes.get(key) === raw) this.#handshakes.delete(key)
  }

  #countRefusal(reason: RefusalReason): undefined {
    this.#options.metrics.refused('inbound', reason).count += 1
  }

  #reject(raw: Socket, reason: RefusalReason, close = (socket: Socket): unknown => socket.destroy()): undefined {
    this.#countRefusal(reason)
    this.#options.recorder.connection('inbound', '', raw).refused('connection-refused', reason)
    this.#handshakeEnded(remoteOf(raw), raw)
    close(raw)
  }

  /** Serves an authenticated caller by the protocol of the service. */
  #serve(socket: TLSSocket, tlsPeer: PeerIdentity): InboundCaller | undefined {
    const outside = this.#outsideOf(socket)
    if (this.#options.outsideOf && !outside) return undefined
    const { self } = this.#options.binding()!.plan
    const { trustDomain } = self
    const port = this.#portIn(socket.servername)
    const furtherPort = this.#isFurther(port) ? port : undefined
    if (furtherPort !== undefined && !this.#mayUse(furtherPort, tlsPeer)) return this.#reject(socket, 'unknown-server-name')
    const protocol = furtherPort === undefined ? self.protocol : 'tcp'
    const peer = this.#peerOf(tlsPeer)
    // Refuse a peer that uses another peer's server name, because the gateway has counted the connection against that other peer's quota.
    const isForOtherPeer = peer !== '' && peer !== (peerOfSni(normalizedServerName(socket.servername), trustDomain) ?? peer)
    if (isForOtherPeer) return this.#reject(socket, 'unknown-server-name')
    if (!this.#quotas.admit(peer, socket, isMultiplexed(socket))) return this.#reject(socket, 'limit')
    if (socket.alpnProtocol !== tcpMuxProtocol) this.#accepted.count += 1
    else if (protocol !== 'tcp') return undefined
    useSharedBuffer(socket)
    this.#options.callerBudget?.add(socket)
    const served = this.#connectionOf(socket, tlsPeer, protocol, { outside, furtherPort })
    return { socket, tlsPeer, protocol, outside, port, isFurtherPort: furtherPort !== undefined, served }
  }

  #portIn(servername: unknown): number | undefined {
    return this.#options.isInPod ? parsePodSni(normalizedServerName(servername))?.port : undefined
  }

  #isFurther(port: number | undefined): boolean {
    return port !== undefined && port !== this.#options.binding()?.plan.self.app?.port
  }

  /**
   * True if the caller may use `furtherPort`, a port of the pod other than the service's own. Only callers from this partition may, because
   * exports and gateway routes cover only the service's own port.
   */
  #mayUse(furtherPort: number, { uri }: PeerIdentity): boolean {
    const { self, authorizer } = this.#options.binding()!.plan
    const caller = authorizer.identify(uri)
    return self.pod?.ports.includes(furtherPort) === true && caller?.peer === '' && caller.partition === undefined
  }

  #peerOf({ uri }: PeerIdentity): string {
    return this.#options.binding()!.plan.authorizer.identify(uri)?.peer ?? ''
  }

  /** Returns a function that reports how many concurrent calls the app or outside service can be sent. */
  #capacity(protocol: string, outside: OutsideService | undefined): () => number {
    const { local, partners } = this.#appHttp2Pools
    const ofHttp2 = () => Math.min(local.capacity(appChannelLimits.maxStreams), partners.capacity(appChannelLimits.maxStreams))
    if (outside === undefined) return isHttp2(protocol) ? ofHttp2 : () => Infinity
    return () => {
      const { maxConnections, maxConcurrentRequests } = outside.upstream.plan.limits
      return isHttpLike(protocol) ? maxConcurrentRequests : maxConnections
    }
  }

  #calledAs(socket: TLSSocket, tlsPeer: PeerIdentity): CalledAs | undefined {
    const { service, trustDomain } = this.#options.binding()!.plan.self
    const name = serviceOfSni(normalizedServerName(socket.servername), trustDomain)
    return name === undefined || isSameName(name, service) || this.#peerOf(tlsPeer) === '' ? undefined : { name, duty: 'rules' }
  }

  #outsideOf(socket: TLSSocket): OutsideService | undefined {
    return this.#options.outsideOf?.(normalizedServerName(socket.servername))
  }

  #connectionOf(socket: TLSSocket, tlsPeer: PeerIdentity, protocol: string, to: Pick<Link, 'outside' | 'furtherPort'>): ServedConnection {
    const { outside } = to
    const { recorder, binding, metrics } = this.#options
    const plan = outside && (() => binding()!.plan)
    const connection = recorder.connection('inbound', '', socket, { peerUri: tlsPeer.uri, serverName: socket.servername, plan })
    const quotas = this.#quotas.gate(this.#capacity(protocol, outside), isMultiplexed(socket))
    const called = this.#calledAs(socket, tlsPeer)
    const link = { ...to, quotas, connection, called, meter: new InboundMeter(metrics.callers, () => binding()!, tlsPeer.uri) }
    if (isHttp2(protocol)) return this.#serveHttp2(socket, tlsPeer, link)
    if (isHttpLike(protocol)) {
      if (socket.alpnProtocol !== muxProtocol) return this.#serveHttp1(socket, tlsPeer, link, false)
      return this.#serveMux(socket, tlsPeer, stream => this.#serveHttp1(stream, tlsPeer, link, true))
    }
    socket.setTimeout(0)
    if (socket.alpnProtocol !== tcpMuxProtocol) return this.#serveTcp(socket, tlsPeer, link)
    return this.#serveMux(socket, tlsPeer, stream => {
      this.#accepted.count += 1
      // Accept the stream before checking quotas. Otherwise the caller would mistake an exhausted quota for the connection limit, and try
      // another instance.
      stream.session.announce(stream)
      return this.#serveTcp(stream, tlsPeer, link)
    })
  }

  #serveTcp(stream: TLSSocket | MuxStream, tlsPeer: PeerIdentity, link: Link): ServedConnection {
    return serveInboundTcp(stream, {
      binding: this.#options.binding,
      ...link,
      dialer: this.#appDialer,
      callerUri: tlsPeer.uri,
      authorize: isOpen => this.#authorizeTcp(tlsPeer, isOpen, link),
      countDecision: decision => this.#countDecision(decision, tlsPeer),
      allowed: this.#decisions.allow,
      enterQuotas: () => this.#enterTcp(stream, tlsPeer, link),
    })
  }

  #enterTcp(stream: TLSSocket | MuxStream, { uri }: PeerIdentity, { quotas, called }: Link): Cause | undefined {
    const caller = this.#options.binding()!.plan.authorizer.identify(uri)
    const entered = caller && quotas.enter(caller, undefined, called && this.#calledTerms.ruleOf(called, caller))
    if (entered?.ok) stream.once('close', () => quotas.leave(entered))
    if (entered?.ok !== false) return undefined
    this.#countRefusal('limit')
    this.#failures.report('info', '', `refused a connection of ${uri}: ${entered.body}`)
    return { reason: entered.status === 429 ? 'rate-limited' : 'overflow', detail: '' }
  }

  #serveHttp1(stream: ByteStream, tlsPeer: PeerIdentity, link: Link, isIsthmusClient: boolean): ServedConnection {
    link.meter.countBytes(stream)
    return serveHttp1(
      stream,
      new InboundHttp1({
        pools: this.#appPools,
        dialer: this.#appDialer,
        isIsthmusClient,
        ...this.#handlerOptions(tlsPeer, link),
        ...link,
      }),
      this.#limits,
    )
  }

  #serveMux(socket: TLSSocket, tlsPeer: PeerIdentity, serve: (stream: MuxStream) => ServedConnection): ServedConnection {
    this.#muxSessions += 1
    const carriesTcp = socket.alpnProtocol === tcpMuxProtocol
    const defaultToleranceMs = carriesTcp && this.#peerOf(tlsPeer) === '' ? linkLimits.localTcpToleranceMs : undefined
    return serveMux(socket, {
      serve: stream => (this.#quotas.admit(this.#peerOf(tlsPeer), stream, true) ? serve(stream) : this.#countRefusal('limit')),
      carriesTcp,
      outageToleranceMs: () => this.#binding?.plan.self.outageToleranceMs ?? defaultToleranceMs,
      closed: fault => {
        this.#muxSessions -= 1
        if (fault !== '') this.#options.logger.warn({ fault, caller: tlsPeer.uri }, 'multiplexed connection failed')
      },
    })
  }

  #serveHttp2(socket: TLSSocket, tlsPeer: PeerIdentity, link: Link): ServedConnection {
    const flooded = () => {
      this.#countRefusal('limit')
      this.#options.metrics.limits.reached('stream-resets', this.#peerOf(tlsPeer))
    }
    const isIsthmusClient = socket.alpnProtocol === isthmusHttp2
    link.meter.countBytes(socket)
    return serveHttp2(
      socket,
      inboundHttp2({
        ...this.#handlerOptions(tlsPeer, link),
        ...link,
        pools: this.#appHttp2Pools,
        dialer: this.#appDialer,
        isIsthmusClient,
        flooded,
      }),
      this.#http2Limits,
    )
  }

  /** Options that the handlers of HTTP/1.1 and HTTP/2 have in common. */
  #handlerOptions(tlsPeer: PeerIdentity, { called }: Link) {
    const binding = () => this.#options.binding()!
    const authorizer = new InboundAuthorizer({
      tlsPeer,
      called,
      calledTerms: this.#calledTerms,
      binding,
      former: this.#former,
      isInApp: this.#options.dialApp !== undefined,
      countDecision: (decision, xfcc) => this.#countDecision(decision, tlsPeer, xfcc),
    })
    return {
      authorizer,
      binding,
      requests: this.#requests,
      failures: this.#failures,
      internalError: (error: unknown) => this.#internalError(error),
    }
  }

  /** Authorizes a TCP connection, which has no requests. */
  #authorizeTcp(tlsPeer: PeerIdentity, isOpen: boolean, { called }: Link): Decision {
    if (Date.now() >= tlsPeer.validUntilMs) return expiredCaller
    const former = isOpen ? this.#former.forOpenRequests : this.#former.forNewRequests
    const authorizer = isForeignCaller(former, tlsPeer.uri) ? former! : this.#options.binding()!.plan.authorizer
    const principal: Principal | undefined = authorizer.identify(tlsPeer.uri)
    const refusal = called && this.#calledTerms.refusal(called, principal)
    const decision = principal ? (refusal ?? authorizer.authorize(principal, undefined)) : unknownCaller
    this.#noteDecision(decision, tlsPeer)
    return decision
  }

  #noteDecision(decision: Decision, { uri }: PeerIdentity): void {
    this.#options.observer?.decided(uri, decision)
    if (decision.reason === 'default') this.#options.onDefaultDecision?.(uri)
  }

  /** Only logs the error. The code that calls this closes the connection or answers 500. */
  #internalError(error: unknown): void {
    logInternalError(this.#options.logger, error, 'serving an inbound connection')
  }

  #countDecision(decision: Decision, tlsPeer: PeerIdentity, xfcc?: string): DecisionLabel {
    this.#noteDecision(decision, tlsPeer)
    const label = decisionLabel(decision)
    this.#decisions[label].count += 1
    if (label === 'audit') this.#logAudited(decision)
    if (!decision.allow) {
      const { binding, metrics } = this.#options
      const { authorizer, self } = binding()!.plan
      metrics.denials(callerOf(authorizer, tlsPeer.uri, xfcc), decisionCode(decision)!, self.service).count += 1
    }
    return label
  }

  /** Logs an audited rule at most once in 10 s. The metric counts every decision. */
  #logAudited({ rule, permission, unproven }: Decision): void {
    const now = performance.now()
    if (now - (this.#auditLoggedMs.get(rule) ?? -Infinity) < auditLogIntervalMs) return
    if (this.#auditLoggedMs.size >= maxAuditedRules) this.#auditLoggedMs.clear()
    this.#auditLoggedMs.set(rule, now)
    this.#options.logger.warn({ rule, permission, unproven }, 'intention in audit mode would deny this caller')
  }

  /** Applies a new plan or certificate, and closes the connections that are no longer allowed. */
  update(binding: SidecarBinding): void {
    this.#tlsServer.setIdentity(binding.identity, sidecarTrust(binding.plan), binding.plan.self.incomingTls)
    const before = this.#binding
    this.#binding = binding
    this.#calledTerms.update(binding)
    this.#quotas.update(binding.plan)
    const hadFormer = this.#former.forOpenRequests !== undefined
    this.#former.update(binding.plan)
    const appAddress = JSON.stringify([binding.plan.self.app, binding.plan.self.avoidsHostAddress])
    if (appAddress !== this.#appAddress) {
      for (const pool of this.#allAppPools) {
        pool.setKey(appAddress)
        pool.update(socket => (hasLostPin(socket, binding.plan.self.app) ? 'close' : 'keep'))
      }
    }
    this.#appAddress = appAddress
    const hasOtherRoots = (realm: string) => before?.plan.inboundRoots.get(realm) !== binding.plan.inboundRoots.get(realm)
    this.#review(realm => before === undefined || hadFormer || hasOtherRoots(realm))
    if (before === undefined) return
    const { self, authorizer } = binding.plan
    if (hasNewRestart(before.plan.self.gatewayRestarts, self.gatewayRestarts))
      this.#drainForwarded(({ uri }) => isForeignCaller(authorizer, uri))
    else if (before.plan.self.peerRoutes !== self.peerRoutes) this.#drainForwarded(({ trustDomain }) => trustDomain !== self.trustDomain)
  }

  /**
   * Closes the connections that have lost their permission, and drains those that are obsolete. Certificates are verified again only for
   * the realms (trust domain and partition) that `hasOtherTrust` selects.
   */
  #review(hasOtherTrust: (realm: string) => boolean): void {
    const { protocol, draining } = this.#binding!.plan.self
    const { forOpenRequests, forNewRequests } = this.#former
    for (const caller of this.#tlsServer.callers) {
      const { socket, served, tlsPeer } = caller
      const isFormer = isForeignCaller(forOpenRequests, tlsPeer.uri)
      if (hasOtherTrust(tlsPeer.realm) && (this.#tlsServer.isRevoked(tlsPeer) || (!isFormer && !this.#tlsServer.isStillTrusted(caller)))) {
        cutConnection(socket, served.isUnframed)
        continue
      }
      served.reauthorize()
      const hasMoved = caller.isFurtherPort
        ? !this.#mayUse(caller.port!, tlsPeer)
        : caller.protocol !== protocol || this.#isFurther(caller.port)
      if (hasMoved || (isFormer && !isForeignCaller(forNewRequests, tlsPeer.uri))) {
        retire(socket, served)
        served.closeWhenIdle?.()
      } else if ((draining && caller.port === undefined) || caller.outside !== this.#outsideOf(socket)) served.drain()
    }
  }

  #drainCallers(): void {
    for (const { served } of this.#tlsServer.callers) served.drain()
  }

  /**
   * Drains connections of peers and other partitions. They pass through the gateway encrypted, so only this end can ask their callers to
   * reconnect.
   */
  #drainForwarded(isAffected: (caller: PeerIdentity) => boolean): void {
    const drain = () => {
      for (const { tlsPeer, served } of this.#tlsServer.callers) if (isAffected(tlsPeer)) served.drain()
    }
    setTimeout(drain, gatewayChangeMs).unref()
  }

  /** Drains every connection, also those that are accepted later. */
  drain(): void {
    this.#tlsServer.drain()
  }

  /**
   * Moves the pinned connections, whose callers chose this pod by its address, into `group`, for which the drain does not wait. These
   * callers have nowhere else to go, so waiting would only delay the pod's successor.
   */
  releasePinned(group: ConnectionSet<Socket>): void {
    this.#pinnedGroup = group
    for (const raw of this.#pinned) this.#movePinned(raw, group)
  }

  /** From now on, serves only callers that have chosen this pod by its address. Call it when the pod terminates. */
  refuseOthers(): void {
    this.#servesOnlyPinned = true
  }

  close(): void {
    this.#closed = true
    clearInterval(this.#healthWatch)
    this.#former.close()
    this.#tlsServer.close()
    this.#options.connections.cut()
    for (const pool of this.#allAppPools) pool.close()
  }
}

function isMultiplexed({ alpnProtocol }: TLSSocket): boolean {
  return alpnProtocol === muxProtocol || alpnProtocol === tcpMuxProtocol
}

function decisionLabel(decision: Decision): DecisionLabel {
  if (decision.malformed === true) return 'malformed'
  if (decision.audited === true) return 'audit'
  return decision.allow ? 'allow' : `deny-${decision.reason}`
}

/** Makes one value for each decision. */
function byDecision<T>(make: (label: DecisionLabel) => T): Record<DecisionLabel, T> {
  const labels: DecisionLabel[] = ['allow', 'audit', 'deny-intention', 'deny-default', 'deny-peer-default', 'deny-identity', 'malformed']
  return Object.fromEntries(labels.map(label => [label, make(label)])) as Record<DecisionLabel, T>
}
