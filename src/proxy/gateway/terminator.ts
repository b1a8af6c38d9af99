/**
 * Terminates TLS at a mesh gateway for exported HTTP services that need L7 routing. A caller is authenticated with the roots of the one
 * peer that the server name is for. Its requests go to a sidecar of the service, with X-Forwarded-Client-Cert naming the caller. That
 * sidecar authorizes the caller. The gateway only applies the called name's intentions to requests for other services (route-guard.ts).
 */
import type { Socket } from 'node:net'
import type { TLSSocket } from 'node:tls'
import { FailureLog } from '../telemetry/failure-log.ts'
import { logInternalError } from '../../lib/internal-error.ts'
import type { Logger } from '../../lib/log.ts'
import { isHttp2 } from '../../mesh/config/protocol.ts'
import type { GatewayPlan, GatewayRoute } from '../../mesh/plan/plan.ts'
import { keepsExports } from '../../mesh/snapshot/consumer-exports.ts'
import { nameKey } from '../../mesh/names/service-name.ts'
import { noRouter } from '../outbound/router.ts'
import { serveHttp1 } from '../http1/connection.ts'
import { defaultHttp1Limits } from '../http1/limits.ts'
import { defaultHttp2Limits } from '../http2/limits.ts'
import { retire } from '../io/retire.ts'
import type { ServedConnection } from '../io/served-connection.ts'
import { serveMux } from '../mux/mux-connection.ts'
import type { ProxyMetrics, RequestTallies } from '../telemetry/metrics.ts'
import { OutboundHttp1 } from '../outbound/outbound-http1.ts'
import type { Client } from '../outbound/outbound-request.ts'
import { OutboundHttp2 } from '../outbound/outbound-http2.ts'
import { readBundle, type PeerIdentity, type RootsOf } from '../identity/peer-identity.ts'
import { useSharedBuffer } from '../../lib/node-internals/socket-reads.ts'
import { normalizedServerName, TlsServer, type Caller, type EarliestTime } from '../identity/tls-server.ts'
import { chooseAlpn, muxProtocol, type ProxyIdentity } from '../identity/tls.ts'
import { Upstreams, type RoutedPlan } from '../outbound/upstreams.ts'
import { xfccElement } from '../identity/xfcc.ts'
import type { PartnerLimits } from '../quotas/partner-limits.ts'
import type { Recorder } from '../telemetry/recorder.ts'
import { withSharedFailovers } from '../../mesh/plan/shared-failovers.ts'
import { subsetIn } from '../../wire/peering/subset-protocol.ts'
import { routeGuard } from './route-guard.ts'
import { inSubset } from './subset-leg.ts'

/** An exported service whose TLS this gateway terminates. */
interface ExportedService {
  name: string
  protocol: string
  http2: OutboundHttp2 | undefined
  requests: RequestTallies
}

interface GatewayCaller extends Caller {
  /**
   * The service that the server name selected when the connection began. The connection is drained when the name selects another service.
   */
  service: ExportedService
}

/** A server name that has changed from TLS termination to passthrough. */
interface FormerRoute {
  upstream: string
  /** The last plan in which the gateway terminated TLS for the name. */
  plan: GatewayPlan
  timer: NodeJS.Timeout
}

/** How long a former route is kept for the in-flight requests of drained callers. */
const formerRouteMs = 2000

export interface TerminatorOptions extends EarliestTime {
  metrics: ProxyMetrics
  recorder: Recorder
  logger: Logger
  /** Called for each authenticated caller. Returning false closes the connection. */
  admit?: (socket: TLSSocket) => boolean
  partners?: PartnerLimits
}

export class Terminator {
  readonly #peer: string
  readonly #options: TerminatorOptions
  readonly #tlsServer: TlsServer<GatewayCaller>
  readonly #upstreams: Upstreams
  readonly #services = new Map<string, ExportedService>()
  /** Routes that have changed to passthrough, by server name. */
  readonly #former = new Map<string, FormerRoute>()
  readonly #failures: FailureLog
  /** The subset that the ClientHello of a connection has asked for. */
  readonly #subsets = new WeakMap<TLSSocket, string | undefined>()
  /** Routes, by server name, that still have open connections and are no longer in the plan, although their service is still exported. */
  #orphans = new Map<string, GatewayRoute>()
  #plan: GatewayPlan | undefined
  #identity: ProxyIdentity | undefined

  /** A terminator trusts only the roots of `peer`, so the caller must pass it only connections with a server name of that peer. */
  constructor(peer: string, options: TerminatorOptions) {
    this.#peer = peer
    this.#options = options
    this.#failures = new FailureLog(options.logger)
    this.#upstreams = new Upstreams(options.metrics, defaultHttp2Limits)
    this.#tlsServer = new TlsServer<GatewayCaller>({
      direction: 'gateway',
      earliestMs: options.earliestMs,
      recorder: options.recorder,
      metrics: options.metrics,
      logger: options.logger,
      alpn: (offered, servername, socket) => {
        this.#subsets.set(socket, subsetIn(offered))
        return chooseAlpn(offered, this.#serviceOf(servername)?.protocol ?? '')
      },
      rootsOf: socket => this.#rootsOf(normalizedServerName(socket.servername)),
      revocationsOf: ({ realm }) => this.#plan!.roots.get(realm)?.revoked,
      serve: (socket, tlsPeer) => this.#serve(socket, tlsPeer),
      helloWasRead: true,
      isDraining: () => this.#plan!.self.draining,
      internalError: error => logInternalError(options.logger, error, 'accepting a connection; it is closed'),
    })
  }

  /**
   * Applies a new plan or certificate, and closes or drains the connections that no longer match it. `passedNow` lists the routes of this
   * peer that change from TLS termination to passthrough with this plan.
   */
  update(plan: GatewayPlan, identity: ProxyIdentity | undefined, passedNow: readonly GatewayRoute[] = []): void {
    this.#keepFormerRoutes(plan, passedNow)
    this.#keepOrphans(plan)
    this.#plan = plan
    this.#identity = identity
    const rootPemsOf = () => [...plan.roots.values()].find(({ peer }) => peer === this.#peer)?.pems ?? []
    if (identity !== undefined) this.#tlsServer.setIdentity(identity, { rootPemsOf }, plan.self.incomingTls)
    const routed = withSharedFailovers(withFormerRoutes(plan, [...this.#former.values()]), plan.self.consumerExports?.[this.#peer]?.names)
    const releaseOld = identity && this.#upstreams.update(routed, identity)
    const protocols = protocolsOf(routed)
    for (const [name, service] of this.#services) if (protocols.get(name) !== service.protocol) this.#services.delete(name)
    if (identity !== undefined) for (const [name, protocol] of protocols) this.#addService(name, protocol)
    for (const caller of this.#tlsServer.callers) this.#review(caller)
    releaseOld?.()
  }

  /** Terminates TLS on a connection. The caller must have pushed the ClientHello back onto the socket. */
  accept(socket: Socket): void {
    this.#tlsServer.accept(socket)
  }

  /** Drains the open connections. Call it when a bandwidth limit is added, because the limit applies only to new connections. */
  retireConnections(): void {
    for (const { socket, served } of this.#tlsServer.callers) retire(socket, served)
  }

  drain(): void {
    this.#tlsServer.drain()
  }

  close(): void {
    this.#tlsServer.close()
    this.#upstreams.close()
    for (const servername of this.#former.keys()) this.#forgetRoute(servername)
  }

  /**
   * Keeps the routes that change to passthrough for `formerRouteMs`, and drops those that are no longer exported. Call it before `next` is
   * applied.
   */
  #keepFormerRoutes(next: GatewayPlan, passedNow: readonly GatewayRoute[]): void {
    for (const servername of this.#former.keys()) if (!isPassedThrough(servername, next)) this.#forgetRoute(servername)
    for (const { sni, upstream } of passedNow) {
      const timer = setTimeout(() => this.#endFormerRoute(sni), formerRouteMs).unref()
      this.#former.set(sni, { upstream: upstream!, plan: this.#plan!, timer })
    }
  }

  /** Recomputes `#orphans`. Call it before `next` is applied. */
  #keepOrphans(next: GatewayPlan): void {
    const orphans = new Map<string, GatewayRoute>()
    for (const { socket } of this.#tlsServer.callers) {
      const servername = normalizedServerName(socket.servername)
      const route = this.#routeOf(servername) ?? this.#orphans.get(servername)
      if (route === undefined || next.wan.has(servername)) continue
      if (keepsExports({ names: [nameKey(route.service)] }, next.self.consumerExports?.[route.peer])) orphans.set(servername, route)
    }
    this.#orphans = orphans
  }

  #endFormerRoute(servername: string): void {
    this.#forgetRoute(servername)
    // Close the connections with this name, because their next request would find no route.
    for (const { socket, served } of this.#tlsServer.callers)
      if (normalizedServerName(socket.servername) === servername) served.closeWhenIdle?.()
    this.update(this.#plan!, this.#identity)
  }

  #forgetRoute(servername: string): void {
    clearTimeout(this.#former.get(servername)?.timer)
    this.#former.delete(servername)
  }

  #addService(name: string, protocol: string): void {
    if (this.#services.has(name)) return
    const { metrics, logger } = this.#options
    const requests = metrics.requests('gateway', name)
    const router = () => this.#upstreams.router(name) ?? noRouter
    const http2 = isHttp2(protocol)
      ? new OutboundHttp2({ name, router, requests, failures: this.#failures, limits: defaultHttp2Limits, logger })
      : undefined
    this.#services.set(name, { name, protocol, http2, requests })
  }

  /** Looks up a server name in the WAN route table, which has the exported services. */
  #routeOf(servername: string): GatewayRoute | undefined {
    return this.#plan?.wan.get(servername)
  }

  #serviceOf(servername: string): ExportedService | undefined {
    const name = this.#routeOf(servername)?.upstream ?? this.#former.get(servername)?.upstream
    return name === undefined ? undefined : this.#services.get(name)
  }

  /** Roots of the peer that the server name is for. */
  #rootsOf(servername: string): RootsOf | undefined {
    const route = this.#routeOf(servername) ?? this.#orphans.get(servername)
    if (route === undefined) return undefined
    return realm => {
      const roots = this.#plan!.roots.get(realm)
      return roots?.peer === route.peer ? readBundle(roots.pems) : undefined
    }
  }

  /** Starts to serve an authenticated caller. Undefined if the plan has changed since the ClientHello. */
  #serve(socket: TLSSocket, tlsPeer: PeerIdentity): GatewayCaller | undefined {
    const servername = normalizedServerName(socket.servername)
    const service = this.#serviceOf(servername)
    if (service === undefined || this.#identity === undefined || this.#options.admit?.(socket) === false) return undefined
    this.#options.partners?.charge(this.#peer, socket)
    const xfcc = xfccElement(this.#identity.uri, tlsPeer)
    const served = this.#serveRequests(socket, service, tlsPeer, xfcc)
    if (this.#former.has(servername)) served.drain()
    return { socket, tlsPeer, service, served }
  }

  #serveRequests(
    socket: TLSSocket,
    { name, http2, requests }: ExportedService,
    { uri, identity }: PeerIdentity,
    xfcc: string,
  ): ServedConnection {
    useSharedBuffer(socket)
    const connection = this.#options.recorder.connection('gateway', name, socket, { peerUri: uri, serverName: socket.servername })
    const servername = normalizedServerName(socket.servername)
    const caller = { name: identity?.kind === 'service' ? identity.service : '', peer: this.#peer, isGuest: false }
    const guard = routeGuard(() => this.#former.get(servername)?.plan ?? this.#plan!, name, caller)
    const subset = this.#subsets.get(socket)
    // The route is read for each request, so that a peer which leaves the group loses its choice on open connections, too.
    if (subset !== undefined) guard.reroute = routed => (this.#routeOf(servername)?.keepsSubsets ? inSubset(routed, subset) : routed)
    if (http2 !== undefined) return http2.serve(socket, connection, xfcc, guard)
    const { logger } = this.#options
    const isIsthmus = socket.alpnProtocol === muxProtocol
    const client: Client = { address: socket.remoteAddress ?? '', xfcc, isIsthmus, connection, guard }
    const router = () => this.#upstreams.router(name) ?? noRouter
    const newHandler = () => new OutboundHttp1({ name, router, requests, failures: this.#failures, logger }, client)
    if (!isIsthmus) return serveHttp1(socket, newHandler(), defaultHttp1Limits)
    return serveMux(socket, {
      serve: stream => serveHttp1(stream, newHandler(), defaultHttp1Limits),
      outageToleranceMs: () => this.#plan!.self.outageToleranceMs,
      closed: fault => {
        if (fault !== '') logger.warn({ fault, caller: uri }, 'multiplexed connection failed')
      },
    })
  }

  /** Closes, drains or reauthorizes an open connection, as the new plan requires. */
  #review(caller: GatewayCaller): void {
    const { socket, service, served } = caller
    // The service is no longer exported, the peer's roots have changed, or the certificate is revoked.
    if (!this.#tlsServer.isStillTrusted(caller)) return void socket.destroy()
    const servername = normalizedServerName(socket.servername)
    if (this.#serviceOf(servername) !== service || this.#former.has(servername) || this.#plan!.self.draining) served.drain()
    served.reauthorize()
    if (this.#orphans.has(servername)) served.closeWhenIdle?.()
  }
}

export function isPassedThrough(servername: string, { wan }: GatewayPlan): boolean {
  return wan.has(servername) && wan.get(servername)!.upstream === undefined
}

/** Adds the chains and upstreams of former routes to the plan, unless it has entries with the same names. */
function withFormerRoutes(plan: RoutedPlan, former: readonly FormerRoute[]): RoutedPlan {
  if (former.length === 0) return plan
  const [upstreams, chains] = [new Map(plan.upstreams), new Map(plan.chains)]
  for (const { upstream: name, plan: before } of former) {
    const chain = before.chains.get(name)
    if (chain && !chains.has(name)) chains.set(name, chain)
    for (const target of chain ? Object.values(chain.resource.targets) : [name]) {
      const upstream = before.upstreams.get(target)
      if (upstream && !upstreams.has(target)) upstreams.set(target, upstream)
    }
  }
  return { ...plan, upstreams, chains }
}

/** Protocols by the name of an upstream or chain. */
function protocolsOf({ upstreams, chains }: RoutedPlan): Map<string, string> {
  return new Map([...upstreams.values(), ...chains.values()].map(({ name, resource }) => [name, resource.protocol]))
}
