/**
 * Forwards TLS connections between clusters. Reads the server name from the ClientHello, looks it up in the table of the address that was
 * dialed, and forwards the bytes unchanged, so that TLS is end to end. The gateway terminates TLS only for services that need L7 routing
 * (terminator.ts), and for guests: partners that call with client certificates and have no peering stream. Any other name that is not in
 * the table gets a TCP reset before any TLS byte, so a caller cannot tell unexported names from nonexistent ones.
 */
import type { Socket } from 'node:net'
import type { Duplex } from 'node:stream'
import { ChurnSet } from '../../lib/collections/churn.ts'
import { dialPlain } from '../../lib/dial/connect.ts'
import { toRawSocket } from '../../lib/node-internals/raw-socket.ts'
import type { Logger } from '../../lib/log.ts'
import { socketPair } from '../../lib/net/socket-pair.ts'
import type { GatewayPlan, GatewayRoute } from '../../mesh/plan/plan.ts'
import { names } from '../../mesh/snapshot/snapshot.ts'
import { hasEndpoint, tunnelAction, type DrainLimit, type TunnelFacts } from '../../mesh/plan/tunnel-action.ts'
import { keepAlive } from '../../lib/dial/keep-alive.ts'
import { resetSocket } from '../../lib/node-internals/socket-reset.ts'
import { ConnectionRegistry, type ConnectionSet } from '../io/connection-set.ts'
import { Listener, type ListenAddress } from '../sockets/listener.ts'
import { RebindingListener } from '../sockets/rebinding-listener.ts'
import type { FirstWorker, ListeningSockets, PassedState } from '../sockets/listening-sockets.ts'
import { LoadBalancers } from '../sockets/load-balancers.ts'
import type { ProxyMetrics, RefusalReason, Tally } from '../telemetry/metrics.ts'
import { asDuplex } from '../mux/as-duplex.ts'
import { MuxStream } from '../mux/stream.ts'
import { readHello } from './hello-reader.ts'
import { reverseLimits } from './reverse/limits.ts'
import { ReverseSessions, type ReverseOptions } from './reverse/reverse-sessions.ts'
import { RouteDialer } from './route-dialer.ts'
import { PeerTerminators } from './peer-terminators.ts'
import { connectionsWithinDescriptors } from '../quotas/descriptors.ts'
import { GatewayQuotas, type Party } from '../quotas/gateway-quotas.ts'
import type { PartnerLimits } from '../quotas/partner-limits.ts'
import { QuotaCounters } from '../quotas/quota-counters.ts'
import type { ProxyIdentity } from '../identity/tls.ts'
import { remoteOf, type EarliestTime } from '../identity/tls-server.ts'
import { openTunnel, type Tunnel } from '../sockets/tunnel.ts'
import type { Recorder } from '../telemetry/recorder.ts'
import type { Reason } from '../../mesh/telemetry/request-facts.ts'
import { refuseAtLimit } from '../io/limit-alert.ts'
import { retireLimits } from '../io/retire.ts'
import { probeProtocol, probeRefusal } from '../../wire/peering/gateway-probe.ts'
import { GuestTerminators, type GuestTerminatorsOptions } from './guests/guest-terminators.ts'
import { wrappedStream } from '../../lib/node-internals/handles.ts'

export interface GatewayLimits {
  /** Timeout for reading a complete ClientHello, and for a PROXY protocol header before it. */
  peekMs: number
  connectMs: number
  /** Maximum number of endpoints dialed for one connection. */
  attempts: number
  tunnelIdleMs: number
  /** Maximum number of concurrent connections. */
  maxConnections: number
  /** A tunnel to a server that is no longer in the plan is closed once it has been idle for this time. */
  drainQuietMs: number
  /** Hard deadline for draining a tunnel to a removed server, or a TCP tunnel whose export may have been removed. */
  drainLimitMs: number
  /**
   * Deadline for draining any other tunnel to a removed endpoint. Such a tunnel is not closed when idle, because it also looks idle while
   * it awaits a response.
   */
  requestsLimitMs: number
}
export const gatewayLimits: GatewayLimits = {
  peekMs: 5000,
  connectMs: 5000,
  attempts: 3,
  tunnelIdleMs: Infinity,
  maxConnections: Math.min(16_384, connectionsWithinDescriptors()),
  drainQuietMs: 1000,
  drainLimitMs: retireLimits.connectionMs,
  requestsLimitMs: retireLimits.requestsMs,
}

/**
 * How long a connection waits for the gateway's leaf certificate. The gateway requests one when its first service-router or
 * service-splitter makes it terminate TLS.
 */
const certificateWaitMs = 1000

const refusalReasons: Partial<Record<RefusalReason, Reason>> = {
  'unknown-server-name': 'gateway-route-missing',
  'no-endpoint': 'endpoint-unreachable',
  'no-session': 'gateway-unreachable',
}

/** Selects a route table: the server names for callers from other clusters (`wan`) or from the local cluster (`lan`). */
type Table = 'wan' | 'lan'

/** A connection at a listener, or a stream of a reverse session. */
type Client = Socket | MuxStream
/** Looks up a server name in the current plan, among the routes that one client may use. */
type LookUp = (sni: string) => GatewayRoute | undefined

/** A connection that is forwarded unchanged. */
interface ForwardedConnection extends TunnelFacts {
  client: Client
  lookUp: LookUp
  sni: string
  tunnel: Tunnel
  /** True once a delayed drain is scheduled. */
  isEnding: boolean
}

export interface GatewayOptions
  extends Partial<Pick<ReverseOptions, 'reportWay'>>, Pick<GuestTerminatorsOptions, 'guestCertificate'>, EarliestTime {
  sockets?: ListeningSockets
  connections?: ConnectionRegistry
  firstWorker?: FirstWorker | undefined
  quotaCounters?: QuotaCounters
  partners?: PartnerLimits
  metrics: ProxyMetrics
  recorder: Recorder
  logger: Logger
  limits?: Partial<GatewayLimits>
  proxyProtocolFrom?: readonly string[] | undefined
}

export class Gateway {
  readonly #options: GatewayOptions
  readonly #limits: GatewayLimits
  readonly #probes = new WeakSet<Client>()
  readonly #clients: ConnectionSet<Client>
  /**
   * Callbacks that count a terminated connection against its peer's quota once the caller is authenticated. They are keyed by remote
   * address, because a TLS socket does not expose its raw socket.
   */
  readonly #verifiers = new Map<string, () => boolean>()
  /** Open streams of reverse sessions, by peer. */
  readonly #streams = new Map<string, number>()
  readonly #forwarded = new ChurnSet<ForwardedConnection>()
  /** Callbacks that resume the connections which wait for the gateway's certificate. */
  readonly #waiting = new Set<() => void>()
  readonly #dialer: RouteDialer
  readonly #reverse: ReverseSessions
  readonly #listeners = {
    lan: new RebindingListener(at => this.#listen('lan', at)),
    wan: new RebindingListener(at => this.#listen('wan', at)),
  }
  readonly #balancers: LoadBalancers
  readonly #accepted: Tally
  readonly #terminator: PeerTerminators
  readonly #guests: GuestTerminators
  readonly #quotas: GatewayQuotas<Client>
  #plan: GatewayPlan | undefined
  #onListening = () => {}
  #hasStoppedAccepting = false
  /** True during a drain without a successor. */
  #isStopping = false
  #closesPeeringStreams = false
  /**
   * The WAN address, if it is only advertised and not bound, as behind NAT. WAN callers then arrive at the LAN address, which uses the
   * route table `plan.shared`.
   */
  #remoteWanAddress = ''
  /** When the WAN listener was opened. Its first connection clears this. */
  #unreachedSinceMs: number | undefined

  constructor(options: GatewayOptions) {
    this.#options = options
    this.#limits = { ...gatewayLimits, ...options.limits }
    this.#balancers = new LoadBalancers(options.logger, options.proxyProtocolFrom)
    this.#accepted = options.metrics.connections('gateway')
    options.metrics.gauges.unreachedMs = () => this.#unreachedSinceMs && performance.now() - this.#unreachedSinceMs
    const admit = (socket: Socket) => this.#verifiers.get(remoteOf((wrappedStream(socket) as Socket | undefined) ?? socket))?.() ?? true
    this.#terminator = new PeerTerminators({ ...options, admit })
    this.#guests = new GuestTerminators({ ...options, admit })
    this.#quotas = new GatewayQuotas(options.quotaCounters ?? new QuotaCounters(), this.#limits.maxConnections, options.metrics.limits)
    this.#dialer = new RouteDialer(options.metrics, this.#limits, options.logger)
    const { firstWorker } = options
    this.#reverse = new ReverseSessions({
      acceptsSessions: firstWorker?.isThisProcess !== false,
      reportWay: () => {},
      ...options,
      onStream: this.#acceptStream.bind(this),
    })
    if (firstWorker) firstWorker.onConnection = (socket, state) => this.#acceptPassed(socket, state)
    this.#clients = (options.connections ?? new ConnectionRegistry(options.metrics.gauges.open)).group('gateway')
  }

  get reverse(): ReverseSessions['view'] {
    return this.#reverse.view
  }

  port(table: Table): number | undefined {
    return (this.#listeners[table].current ?? this.#listeners.lan.current)?.port
  }

  get listening(): boolean {
    return Object.values(this.#listeners).every(({ current }) => current?.isReady !== false)
  }

  /** False while the gateway needs a certificate to terminate TLS and has none. */
  get hasCertificate(): boolean {
    return this.#terminator.ready
  }

  /** Drains the connections whose TLS this gateway terminates. The gateway cannot send a GOAWAY on passthrough connections. */
  drain(how = { hasStopped: false }): void {
    this.#hasStoppedAccepting ||= how.hasStopped
    this.#terminator.drain()
    this.#guests.drain()
    // A peer that was asked to leave a sole gateway would have no session for its calls.
    if (how.hasStopped || !this.#plan?.self.isSoleInstance) this.#reverse.drain(how)
    this.#isStopping ||= !how.hasStopped
    for (const connection of this.#forwarded) this.#releasePeeringStream(connection)
  }

  /** Closes the peering streams, also those that are opened later. */
  closePeeringStreams(): void {
    this.#closesPeeringStreams = true
    for (const connection of this.#forwarded) this.#releasePeeringStream(connection)
  }

  /** A stop does not wait for a peering stream, because that never ends by itself, and resumes without loss. */
  #releasePeeringStream({ scope, client, tunnel }: ForwardedConnection): void {
    if (scope !== 'server' && scope !== 'peer-server') return
    if (this.#closesPeeringStreams) tunnel.destroy()
    else if (this.#isStopping) this.#clients.delete(client)
  }

  /**
   * Applies a new plan: listeners first, then the open connections whose route has changed. `onListening` is called whenever an address
   * is bound.
   */
  async update(plan: GatewayPlan, onListening: () => void, identity?: ProxyIdentity): Promise<void> {
    const before = this.#plan
    this.#plan = plan
    this.#quotas.update(plan)
    this.#terminator.update(plan, identity)
    this.#guests.update(plan, identity)
    this.#reverse.update(plan, identity)
    if (plan.endpoints !== before?.endpoints) this.#dialer.update([...plan.endpoints.values()])
    const { listen, wan } = plan.self
    // A WAN listener on the same port cannot be told apart from a LAN listener that is bound to all addresses.
    const separate = wan !== undefined && plan.lan !== plan.wan && !(isAnyAddress(listen.address) && wan.port === listen.port)
    const listensAtWan = separate && this.#remoteWanAddress !== `${wan.address}:${wan.port}`
    this.#onListening = onListening
    // A former LAN address at which peers arrive must close at once, or it could serve them internal names.
    const keepsWan = listensAtWan && wan.address === before?.self.wan?.address && wan.port === before.self.wan.port
    const mayOverlap = keepsWan && this.#listeners.wan.current?.listening === true
    const tried = [this.#listeners.lan.moveTo(listen, { mayOverlap }), this.#listeners.wan.moveTo(listensAtWan ? wan : undefined)]
    for (const connection of this.#forwarded) {
      const action = tunnelAction(connection, connection.lookUp(connection.sni), before, plan)
      connection.isStillExported = action.kind === 'drain' && action.reason === 'route-removed'
      if (action.kind === 'close') connection.tunnel.destroy()
      else if (action.kind === 'drain') this.#drainConnection(connection, action.limit)
    }
    if (this.#terminator.ready) for (const resume of this.#waiting) resume()
    await Promise.all(tried)
    onListening()
  }

  close(): void {
    for (const listener of Object.values(this.#listeners)) listener.close()
    // Destroy the tunnels first, because a tunnel resets both of its connections.
    for (const { tunnel } of this.#forwarded) tunnel.destroy()
    this.#terminator.close()
    this.#guests.close()
    this.#clients.cut()
    this.#reverse.close()
  }

  #listen(table: Table, at: ListenAddress): Listener {
    const { logger, sockets } = this.#options
    const onFailure = (code: string, ip: string | undefined) => {
      const why = table === 'wan' && this.#whyOnlyAdvertised(code, ip)
      if (!why) return true
      this.#remoteWanAddress = `${at.address}:${at.port}`
      logger.warn(
        { address: at.address, port: at.port },
        `the WAN address ${why}: the LAN address serves peers, too, and no internal names`,
      )
      void this.#listeners.wan.moveTo(undefined)
      return false
    }
    const onConnection = (socket: Socket) => this.#accept(socket, table)
    const listener = new Listener({
      at,
      purpose: `gateway ${table}`,
      logger,
      ...(sockets ? { sockets } : {}),
      plain: true,
      mayNotResolve: table === 'wan',
      onConnection,
      onFailure,
    })
    listener.whenListening(() => {
      if (table === 'wan') this.#unreachedSinceMs = performance.now()
      this.#onListening()
    })
    return listener
  }

  /** Explains why a WAN address that cannot be bound is only advertised. Returns undefined if the gateway must keep trying to bind it. */
  #whyOnlyAdvertised(code: string, ip: string | undefined): string | undefined {
    const { listen, wan } = this.#plan!.self
    if (code === 'EADDRNOTAVAIL' || code === 'EAFNOSUPPORT') return 'does not belong to this machine'
    if (ip === listen.address && wan?.port === listen.port) return 'is a name of the LAN address'
    const isTaken = code === 'EADDRINUSE' || code === 'EACCES'
    return isTaken && this.#balancers.isConfigured ? `is left to a load balancer on this machine (${code})` : undefined
  }

  #table(table: Table): ReadonlyMap<string, GatewayRoute> {
    const plan = this.#plan!
    if (this.#listeners.wan.current?.listening !== true) return plan.shared
    return table === 'wan' ? plan.wan : plan.lan
  }

  /** Step 1: accepts a connection. So far the gateway knows only which address the client dialed. */
  #accept(socket: Socket, table: Table): void {
    socket.on('error', () => {})
    // A sidecar's TCP keep-alive probes end at this gateway, so only the gateway can detect that the host on its other side is gone.
    keepAlive(socket)
    this.#accepted.count += 1
    if (table === 'wan') this.#unreachedSinceMs = undefined
    if (!this.#admit(socket)) return
    const proceed = () =>
      this.#readName(socket, (hello, sni) => {
        if (this.#needsFirstWorker(table, sni)) this.#options.firstWorker!.pass(socket, { table, sni, hello: hello.toString('base64') })
        else this.#dispatch(socket, table, hello, sni)
      })
    const refuse = () => this.#refuse(socket, 'proxy-protocol')
    this.#balancers.readHeader(socket, { timeoutMs: this.#limits.peekMs, isOptional: true, proceed, refuse })
  }

  /** Serves a connection that another worker has accepted and counted. */
  #acceptPassed(socket: Socket, { table, hello, sni }: PassedState): void {
    socket.on('error', () => {})
    if (this.#admit(socket)) this.#dispatch(socket, table, Buffer.from(hello, 'base64'), sni)
  }

  /** Accepts a stream of a reverse session. The peer is already authenticated, so the stream may use only the names exported to that peer. */
  #acceptStream(stream: MuxStream, peer: string, onHello: (hello: Buffer) => void): void {
    const { remoteAddress, remotePort } = stream.session.socket as Socket
    const open = this.#streams.get(peer) ?? 0
    if (open >= reverseLimits.streamsPerPeer) {
      this.#options.metrics.limits.reached('reverse-streams', peer)
      return this.#refuse(stream, 'limit')
    }
    this.#streams.set(peer, open + 1)
    stream.once('close', () => this.#streams.set(peer, this.#streams.get(peer)! - 1))
    this.#accepted.count += 1
    if (!this.#admit(Object.assign(stream, { remoteAddress, remotePort }))) return
    const lookUp: LookUp = sni => {
      const route = this.#plan!.wan.get(sni)
      return route?.scope === 'exported' && route.peer === peer ? route : undefined
    }
    this.#readName(stream, (hello, sni) => {
      onHello(hello)
      void this.#forward(stream, lookUp, hello, sni)
    })
  }

  /** Applies the connection limit, evicting an unverified connection if possible. Returns false if `client` was refused. */
  #admit(client: Client): boolean {
    if (this.#clients.size >= this.#limits.maxConnections) {
      const oldest = this.#quotas.unverified.nextToEvict() ?? client
      this.#options.metrics.limits.reached(oldest === client ? 'process-connections' : 'handshakes', '', this.#limits.maxConnections)
      if (oldest === client) {
        this.#refuseAtLimit(client)
        return false
      }
      this.#refuse(oldest, 'limit')
      this.#forget(oldest)
    }
    this.#clients.add(client)
    this.#quotas.unverified.add(client)
    client.once('close', () => this.#forget(client))
    return true
  }

  #forget(client: Client): void {
    this.#clients.delete(client)
    this.#quotas.forget(client)
  }

  /** Step 2: reads the server name from the ClientHello. */
  #readName(client: Client, found: (hello: Buffer, sni: string) => void): void {
    readHello(client, this.#limits.peekMs, {
      refuse: (reason, received) => {
        if (received && !(client instanceof MuxStream)) this.#balancers.diagnose(client, received)
        // A partner's own proxy sends no server name by default, and would otherwise fail without a trace here.
        if (reason === 'no-server-name' && this.#plan!.self.guests)
          this.#options.metrics.guests.refused('', 'it sent no TLS server name (SNI)')
        this.#refuse(client, reason)
      },
      found,
    })
  }

  /**
   * Whether the connection must be passed to the first worker. A reverse session lives in one process, so that worker gets all sessions and
   * all connections that need one.
   */
  #needsFirstWorker(table: Table, sni: string): boolean {
    const { firstWorker } = this.#options
    if (firstWorker === undefined || this.#hasStoppedAccepting) return false
    if (this.#reverse.serves(sni)) return !firstWorker.isThisProcess
    // If the peer has no reverse session, even the first worker passes the connection on, because the supervisor holds it until a hot
    // restart is complete.
    return this.#lacksSession(table, sni)
  }

  #lacksSession(table: Table, sni: string): boolean {
    const route = this.#table(table).get(sni)
    return route?.scope === 'imported' && this.#reverse.carries(route.peer) && !this.#reverse.hasSession(route.peer)
  }

  /**
   * Relays a connection to the new process of a hot restart, which has the reverse sessions and listens at the address that the client
   * dialed.
   */
  async #relayToSuccessor(socket: Socket, hello: Buffer, sni: string): Promise<void> {
    const dialed = await dialPlain({ address: socket.localAddress ?? '', port: socket.localPort ?? 0 }, this.#limits.connectMs)
    if (!dialed.ok) return this.#refuse(socket, 'no-session', sni)
    dialed.stream.write(hello)
    openTunnel(socket, dialed.stream, { idleMs: this.#limits.tunnelIdleMs })
  }

  #dispatch(socket: Socket, table: Table, hello: Buffer, sni: string): void {
    if (this.#hasStoppedAccepting && this.#lacksSession(table, sni)) return void this.#relayToSuccessor(socket, hello, sni)
    const guest = this.#guests.guestOf(sni)
    if (guest !== undefined) return this.#acceptGuest(socket, guest, hello, sni)
    if (!this.#reverse.serves(sni)) return void this.#forward(socket, name => this.#table(table).get(name), hello, sni)
    socket.unshift(hello)
    // Stop tracking the connection once it becomes a reverse session, so that a drain does not wait for it. Each call on the session is
    // tracked separately.
    this.#reverse.accept(socket, () => this.#forget(socket))
  }

  /** Step 3: looks up the route, dials an endpoint or opens a reverse stream, and starts a tunnel. */
  async #forward(client: Client, lookUp: LookUp, hello: Buffer, sni: string): Promise<void> {
    if (hello.includes(probeProtocol)) this.#probes.add(client)
    const route = lookUp(sni)
    if (!route) return this.#refuse(client, 'unknown-server-name', sni)
    const { partners, metrics } = this.#options
    const partner = route.scope === 'exported' || route.scope === 'imported' ? route.peer : ''
    if (partners?.hasBuffers(partner) === false) return this.#refuseAtLimit(client, sni)
    const evict = (other: Client) => this.#refuse(other, 'limit')
    if (!this.#quotas.admit(route, client, client instanceof MuxStream, evict)) return this.#refuseAtLimit(client, sni)
    // A closure here would keep `hello` in memory for as long as the tunnel is open.
    if (route.upstream !== undefined && !this.#terminator.ready)
      return this.#awaitCertificate(client, this.#forward.bind(this, client, lookUp, hello, sni))
    if (route.upstream !== undefined) return this.#terminator.accept(route.peer, this.#streamForTls(client, route, hello))
    const opened = route.scope === 'imported' ? await this.#reverse.open(route.peer, route.service, hello) : undefined
    if (opened === 'limit') metrics.limits.reached('reverse-streams', route.peer)
    if (opened === 'no-session') return this.#refuse(client, opened, sni)
    const dialed = opened === undefined ? await this.#dialer.dial(route, client, hello) : undefined
    if (opened === 'limit' || dialed === 'limit') return this.#refuseAtLimit(client, sni)
    const { stream, endpoint } = opened ? { stream: opened, endpoint: undefined } : (dialed ?? {})
    if (client.destroyed) return void stream?.destroy()
    if (!stream) return this.#refuse(client, 'no-endpoint', sni)
    // The plan may have changed while the endpoint was dialed.
    const now = lookUp(sni)
    if (!now || !hasEndpoint(now, endpoint)) {
      stream.destroy()
      return this.#forward(client, lookUp, hello, sni)
    }
    // For an exported service, the route's peer or partition names the caller, so it is not part of the upstream's name.
    const upstream = now.scope === 'exported' ? now.service : names.of(now)
    this.#options.recorder.connection('gateway', upstream, client, { serverName: sni }).recordAtClose().endpoint = endpoint
    const onClose = () => this.#forwarded.delete(connection)
    const [caller, server] = [toRawSocket(client), toRawSocket(stream)]
    // A stream of a reverse session is charged with its session.
    const remote = now.scope === 'imported' ? server : caller
    if (!(remote instanceof MuxStream)) partners?.charge(partner, remote)
    const pace = this.#quotas.paceOf(now, client)
    const tunnel = openTunnel(caller, server, { idleMs: this.#limits.tunnelIdleMs, pace, onClose })
    this.#quotas.verifyBy(server, now, client, () => this.#refuse(client, 'limit', sni))
    const connection: ForwardedConnection = {
      client,
      lookUp,
      sni,
      scope: now.scope,
      service: now.service,
      peer: now.peer,
      hasRequests: now.hasRequests === true,
      endpoint,
      tunnel,
      isEnding: false,
      isStillExported: false,
    }
    this.#forwarded.add(connection)
    this.#releasePeeringStream(connection)
    if (tunnel.closed) onClose()
  }

  #awaitCertificate(client: Client, next: () => unknown): void {
    const resume = () => {
      clearTimeout(timer)
      this.#waiting.delete(resume)
      if (client.destroyed) return
      if (this.#terminator.ready) next()
      else this.#refuse(client, 'not-ready')
    }
    const timer = setTimeout(resume, certificateWaitMs).unref()
    this.#waiting.add(resume)
  }

  /**
   * Accepts a connection of a guest (a partner that calls with client certificates). A guest has the quotas of a peer, and the connection
   * counts against them only once its certificate is accepted.
   */
  #acceptGuest(client: Socket, guest: string, hello: Buffer, sni: string): void {
    const party = { scope: 'exported', peer: guest } as const
    if (!this.#quotas.admit(party, client, false)) return this.#refuse(client, 'limit', sni)
    const open = () => this.#streamForTls(client, party, hello)
    const accept = () => this.#guests.accept(sni, client, open, () => this.#refuse(client, 'not-ready', sni))
    if (this.#terminator.ready) accept()
    else this.#awaitCertificate(client, accept)
  }

  /** Returns the stream on which to terminate TLS, with the ClientHello pushed back onto it. */
  #streamForTls(client: Client, party: Party, hello: Buffer): Socket {
    // A stream of a reverse session needs no verifier, because its peer is already authenticated.
    if (!(client instanceof MuxStream)) {
      const key = remoteOf(client)
      this.#verifiers.set(key, () => this.#quotas.verify(party, client))
      client.once('close', () => this.#verifiers.delete(key))
    }
    const isPaced = this.#quotas.limitsBandwidth(party.peer)
    const stream = isPaced ? this.#paced(client, party) : client instanceof MuxStream ? asDuplex(client) : client
    stream.unshift(hello)
    return stream as Socket
  }

  /** Applies the peer's bandwidth limit through a socket pair. Without the pair, TLS would read the socket directly and bypass the limit. */
  #paced(client: Client, party: Party): Duplex {
    const [near, far] = socketPair()
    openTunnel(client, near, { idleMs: Infinity, pace: this.#quotas.paceOf(party, client) })
    const { remoteAddress, remotePort } = client as Socket
    return Object.assign(far, { remoteAddress, remotePort })
  }

  /** Refuses a connection to which nothing was sent yet, in a way that does not make its caller fail over. */
  #refuseAtLimit(client: Client, serverName?: string): void {
    if (this.#probes.has(client)) return this.#refuse(client, 'limit', serverName)
    this.#recordRefusal(client, 'limit', serverName)
    this.#forget(client)
    refuseAtLimit(client)
  }

  #refuse(client: Client, reason: RefusalReason, serverName?: string): void {
    this.#recordRefusal(client, reason, serverName)
    if (client instanceof MuxStream) client.destroy()
    else if (this.#probes.has(client)) client.end(probeRefusal.alert, () => client.destroy())
    else resetSocket(client)
  }

  #recordRefusal(client: Client, reason: RefusalReason, serverName: string | undefined): void {
    const { metrics, recorder, logger } = this.#options
    recorder.connection('gateway', '', client, { serverName }).refused(refusalReasons[reason] ?? 'connection-refused', reason)
    metrics.refused('gateway', reason).count += 1
    logger.debug({ reason, serverName, from: (client as Partial<Socket>).remoteAddress }, 'connection refused')
  }

  #drainConnection(connection: ForwardedConnection, limit: DrainLimit): void {
    const { drainQuietMs, drainLimitMs, requestsLimitMs } = this.#limits
    if (limit !== 'idle-later')
      return connection.tunnel.drain(limit === 'idle' ? drainQuietMs : Infinity, limit === 'requests' ? requestsLimitMs : drainLimitMs)
    if (!connection.isEnding) setTimeout(() => this.#drainConnection(connection, 'idle'), drainQuietMs).unref()
    connection.isEnding = true
  }
}

function isAnyAddress(address: string): boolean {
  return address === '' || address === '0.0.0.0' || address === '::'
}
