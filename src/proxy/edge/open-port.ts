/**
 * One open port of an edge gateway and its connections. New routes apply to the next request. When its protocol changes or it gains or
 * loses TLS, the port stays open and the connections that were accepted before the change are drained.
 */
import type { Socket } from 'node:net'
import type { Logger } from '../../lib/log.ts'
import { plainAddress } from '../../lib/net/origin.ts'
import type { EdgeClient } from '../../mesh/edge/admission.ts'
import { EdgeRoutes } from '../../mesh/edge/edge-routes.ts'
import type { EdgeListener } from '../../mesh/snapshot/edge-listener.ts'
import { isHttpLike } from '../../mesh/config/protocol.ts'
import type { JwtVerifier } from '../../wire/jwt/jwt-verifier.ts'
import type { FailureLog } from '../telemetry/failure-log.ts'
import { keepAlive } from '../../lib/dial/keep-alive.ts'
import type { ServedConnection } from '../io/served-connection.ts'
import { resetSocket } from '../../lib/node-internals/socket-reset.ts'
import type { ProxyMetrics, RefusalReason, RequestTallies, Tally } from '../telemetry/metrics.ts'
import { serveOutboundTcp } from '../outbound/outbound-tcp.ts'
import type { ConnectionRegistry, ConnectionSet } from '../io/connection-set.ts'
import { retire } from '../io/retire.ts'
import type { Recorder } from '../telemetry/recorder.ts'
import { Listener } from '../sockets/listener.ts'
import type { ListeningSockets } from '../sockets/listening-sockets.ts'
import type { LoadBalancers } from '../sockets/load-balancers.ts'
import { useSharedBuffer } from '../../lib/node-internals/socket-reads.ts'
import type { Certificates } from '../control/certificates.ts'
import { serveAnyHttp, type HttpLimits } from '../outbound/any-http.ts'
import type { ClientSources } from '../quotas/client-sources.ts'
import { EdgeCall, type EdgePort, type EdgeService } from './edge-call.ts'
import { EdgeTlsServer } from './edge-tls.ts'

/** Most connections of load balancers that may wait for their PROXY protocol header while the gateway is full. */
const maxUnidentified = 1024

/** An admitted connection. With TLS, `socket` changes when the handshake begins. */
interface Admitted {
  socket: Socket
  port: OpenPort
}

/** The services and limits that all ports of a gateway share. */
export interface PortOwner {
  metrics: ProxyMetrics
  recorder: Recorder
  logger: Logger
  failures: FailureLog
  sockets: ListeningSockets
  connections: ConnectionRegistry
  balancers: LoadBalancers
  certificates: Certificates
  limits: HttpLimits & { handshakeMs: number }
  service(name: string): EdgeService
  tokens(): JwtVerifier | undefined
  accepted: Tally
  clients: ClientSources<Admitted>
  maxConnections(): number
  isDraining(): boolean
}

export class OpenPort implements EdgePort {
  readonly listener: Listener
  readonly address: string
  readonly unrouted: RequestTallies
  readonly failures: FailureLog
  readonly logger: Logger
  routes!: EdgeRoutes
  redirectPort: number | undefined
  readonly #owner: PortOwner
  readonly #connections: ConnectionSet<Socket>
  #plan: EdgeListener | undefined
  #tls: EdgeTlsServer | undefined

  constructor(address: string, plan: EdgeListener, owner: PortOwner) {
    const { logger, sockets } = owner
    this.address = address
    this.#owner = owner
    this.#connections = owner.connections.group('outbound')
    this.unrouted = owner.metrics.requests('outbound', '')
    this.failures = owner.failures
    this.logger = logger
    this.update(plan)
    const onConnection = (socket: Socket) => this.#accept(socket)
    this.listener = new Listener({ at: { address, port: plan.port }, purpose: `listener ${plan.port}`, logger, sockets, onConnection })
  }

  get isServing(): boolean {
    return this.listener.listening && this.#tls?.pairs.length !== 0
  }

  service(name: string): EdgeService {
    return this.#owner.service(name)
  }

  tokens(): JwtVerifier | undefined {
    return this.#owner.tokens()
  }

  update(plan: EdgeListener): void {
    const before = this.#plan
    this.#plan = plan
    if (plan !== before) {
      const problems: string[] = []
      this.routes = new EdgeRoutes(plan, problems)
      this.redirectPort = plan.redirectPort
      if (problems.length > 0) this.logger.warn({ port: plan.port, problems }, 'ignored invalid parts of a listener')
    }
    this.updateCertificates(JSON.stringify(plan.tls) !== JSON.stringify(before?.tls) || plan.protocol !== before?.protocol)
    if (before && kindOf(before) !== kindOf(plan)) this.#end()
    this.reauthorize()
  }

  reauthorize(): void {
    this.#connections.reauthorize()
  }

  /**
   * Rebuilds the TLS contexts, but only if a certificate or setting has changed: clients can resume their sessions only with the existing
   * contexts.
   */
  updateCertificates(hasOtherSettings = false): void {
    const { tls, protocol } = this.#plan!
    const pairs = tls?.certificates.flatMap(each => this.#owner.certificates.pair(each) ?? []) ?? []
    const isSame = pairs.length === this.#tls?.pairs.length && pairs.every((pair, i) => pair === this.#tls!.pairs[i])
    if (!isSame || hasOtherSettings) this.#tls = tls && new EdgeTlsServer(tls, pairs, protocol === 'http')
  }

  drain(): void {
    this.#connections.drain()
  }

  /** Closes the port and drains its connections. In-flight requests may finish. */
  close(): void {
    this.listener.close()
    this.routes = new EdgeRoutes({ hosts: [] }, [])
    this.#end()
  }

  /** Closes the port and its connections at once. */
  cut(): void {
    this.listener.close()
    this.#connections.cut()
  }

  get hasConnections(): boolean {
    return this.#connections.size > 0
  }

  #end(): void {
    for (const [socket, served] of this.#connections) retire(socket, served)
  }

  #accept(raw: Socket): void {
    raw.on('error', () => {})
    this.#owner.accepted.count += 1
    if (this.#owner.connections.size('outbound') >= this.#owner.maxConnections() + maxUnidentified) return this.#refuse(raw, 'limit')
    keepAlive(raw)
    this.#connections.add(raw)
    this.#owner.balancers.readHeader(raw, {
      timeoutMs: this.#owner.limits.handshakeMs,
      // If the PROXY protocol header were optional, a load balancer that sends none would go unnoticed, and its clients could forge one.
      isOptional: false,
      proceed: () => this.#begin(raw),
      refuse: () => this.#refuse(raw, 'proxy-protocol'),
    })
  }

  /** Applies the connection limit, at the expense of a source that holds far more connections if there is one. */
  #admit(socket: Socket, address: string): Admitted | undefined {
    const { clients } = this.#owner
    if (socket.destroyed) return undefined
    if (clients.size >= this.#owner.maxConnections()) {
      const other = clients.displace(address, each => each.port.#connections.servedOf(each.socket)?.isIdle === true)
      this.#refuse(other?.socket ?? socket, 'limit')
      if (other === undefined) return undefined
    }
    const admitted = { socket, port: this }
    clients.add(admitted, address)
    socket.once('close', () => clients.delete(admitted))
    return admitted
  }

  #begin(raw: Socket): void {
    const plan = this.#plan!
    const address = plainAddress(raw.remoteAddress ?? '')
    const admitted = this.#admit(raw, address)
    if (admitted === undefined) return
    if (plan.tls === undefined) return this.#serve(raw, plan, { address, scheme: 'http' })
    const server = this.#tls!
    if (server.pairs.length === 0) return this.#refuse(raw, 'not-ready')
    // A client that half-closes during the handshake is gone.
    raw.allowHalfOpen = false
    const timer = setTimeout(() => raw.destroy(), this.#owner.limits.handshakeMs).unref()
    raw.once('close', () => clearTimeout(timer))
    // Read the ClientHello before starting TLS, to save memory. Node never frees the first read buffer of a TLS socket: that buffer has 64
    // KiB if the TLS socket reads the ClientHello itself, but only the size of the ClientHello if it was read beforehand.
    raw.once('readable', () => {
      if (raw.destroyed || raw.readableLength === 0) return void raw.destroy()
      const first = raw.read(raw.readableLength) as Buffer
      raw.unshift(first)
      this.#owner.balancers.diagnose(raw, first)
      this.#connections.delete(raw)
      admitted.socket = server.accept(raw)
      this.#handshake(admitted.socket, timer, plan, address)
    })
  }

  #handshake(socket: Socket, timer: NodeJS.Timeout, plan: EdgeListener, address: string): void {
    this.#connections.add(socket)
    socket.on('error', () => {
      if (this.#connections.servedOf(socket) !== undefined) return
      this.#owner.metrics.refused('outbound', 'tls').count += 1
      socket.destroy()
    })
    socket.once('secure', () => {
      clearTimeout(timer)
      socket.allowHalfOpen = true
      this.#serve(socket, plan, { address, scheme: 'https' })
    })
  }

  #serve(socket: Socket, plan: EdgeListener, client: EdgeClient): void {
    if (socket.destroyed) return
    useSharedBuffer(socket)
    const served = plan.protocol === 'tcp' ? this.#serveTcp(socket) : this.#serveHttp(socket, client)
    // On a tcp listener, a PROXY protocol header may be meant for the app, so no warning about an unexpected header is logged.
    if (plan.protocol !== 'tcp') socket.prependOnceListener('data', (first: Buffer) => this.#owner.balancers.diagnose(socket, first))
    this.#connections.add(socket, served)
    if (this.#owner.isDraining()) served?.drain()
  }

  #serveHttp(socket: Socket, from: EdgeClient): ServedConnection {
    const { recorder, limits, logger } = this.#owner
    const connection = recorder.connection('outbound', '', socket, { serverName: (socket as Socket & { servername?: string }).servername })
    const client = { address: from.address, xfcc: undefined, isIsthmus: false, connection }
    return serveAnyHttp(socket, () => new EdgeCall(this, from), client, limits, logger)
  }

  #serveTcp(socket: Socket): ServedConnection | undefined {
    const { recorder, metrics } = this.#owner
    const name = tcpServiceOf(this.#plan!)
    if (name === undefined || isHttpLike(this.service(name).protocol)) {
      this.#refuse(socket, 'no-endpoint')
      return undefined
    }
    const record = recorder.connection('outbound', name, socket).recordAtClose()
    const unreachable = () => this.failures.report('info', name, `a connection to ${name} failed: no endpoint was reached`, record)
    const served = serveOutboundTcp(socket, this.service(name).router, record, unreachable, () => (metrics.unanswered(name).count += 1))
    const reauthorize = () => {
      if (tcpServiceOf(this.#plan!) !== name) retire(socket, served)
    }
    return { ...served, reauthorize }
  }

  #refuse(socket: Socket, reason: RefusalReason): void {
    const { metrics, recorder } = this.#owner
    metrics.refused('outbound', reason).count += 1
    if (reason === 'limit') metrics.limits.reached('max-inbound-connections', '', this.#owner.maxConnections())
    recorder.connection('outbound', '', socket).refused('connection-refused', reason)
    resetSocket(socket)
  }
}

function kindOf({ protocol, tls }: EdgeListener): string {
  return `${protocol} ${tls !== undefined}`
}

function tcpServiceOf({ protocol, hosts }: EdgeListener): string | undefined {
  return protocol === 'tcp' ? hosts[0]?.rules[0]?.targets[0]?.service : undefined
}
