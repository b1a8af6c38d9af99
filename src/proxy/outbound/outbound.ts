/**
 * Accepts the connections of the app: one listener without TLS for each upstream of the plan. When an upstream leaves the plan, its
 * listener is closed, and its connections once their requests have ended. When a name gains or loses a discovery chain, its connections
 * stay and their next requests use the new route.
 */
import type { Socket } from 'node:net'
import type { Logger } from '../../lib/log.ts'
import { isHttp2 } from '../../mesh/protocol.ts'
import { FailureLog } from '../telemetry/failure-log.ts'
import type { SidecarPlan } from '../../mesh/plan/plan.ts'
import type { ChainResource } from '../../mesh/plan/snapshot.ts'
import type { SidecarBinding } from '../control/binding.ts'
import { serveHttp1 } from '../http1/connection.ts'
import { defaultHttp1Limits, type Http1Limits } from '../http1/limits.ts'
import { defaultHttp2Limits, type Http2Limits } from '../http2/limits.ts'
import { Listener, type ListenAddress } from '../sockets/listener.ts'
import { keepAlive } from '../../lib/dial/keep-alive.ts'
import type { ServedConnection } from '../io/served-connection.ts'
import type { ListeningSockets } from '../sockets/listening-sockets.ts'
import type { ProxyMetrics, Tally, Via } from '../telemetry/metrics.ts'
import { OutboundHttp1 } from './outbound-http1.ts'
import { OutboundHttp2 } from './outbound-http2.ts'
import type { Client } from './outbound-request.ts'
import { serveOutboundTcp } from './outbound-tcp.ts'
import type { Upstream } from '../upstream/upstream.ts'
import type { Router } from './router.ts'
import { Upstreams } from './upstreams.ts'
import type { Recorder } from '../telemetry/recorder.ts'
import type { RequestRecord } from '../telemetry/request-record.ts'
import { retire } from '../io/retire.ts'

export interface OutboundOptions {
  metrics: ProxyMetrics
  recorder: Recorder
  logger: Logger
  sockets: ListeningSockets
  limits?: Partial<Http1Limits & Http2Limits>
  countConnection?: ((via: Via) => void) | undefined
  /** An upstream whose address is taken gets a spare one. */
  hasSpares?: boolean
}

/** The local address of an upstream, for an app in the same process. */
export interface UpstreamPort {
  readonly name: string
  readonly listen: ListenerPlan['listen']
  readonly protocol: string
  /** The port of `listen`, or the one that the system has chosen. */
  port(): number | undefined
  isBound(): boolean
  /** Where it listens instead, if `listen` was taken at first. It stays when `listen` is bound later. */
  spare(): ListenAddress | undefined
  /** Serves a connection that was made in memory, like one from the listener. */
  serve(socket: Socket): void
}

/** An open listener and the connections accepted from it. */
interface OpenListener extends UpstreamPort {
  router: Router
  realm: string
  listener: Listener
  spareListener?: Listener
  /** Resolves after the first attempt to bind the port, and the spare one. */
  tried: Promise<void>
  /** Address and protocol. When one of them changes, the listener is replaced. */
  key: string
  connections: Map<Socket, ServedConnection>
}

/** A listener that the plan asks for. */
interface ListenerPlan {
  name: string
  router: Router
  /** That of the roots which verify the service. */
  realm: string
  listen: NonNullable<ChainResource['listen']>
  protocol: string
}

export class Outbound {
  readonly #options: OutboundOptions
  readonly #upstreams: Upstreams
  readonly #listeners = new Map<string, OpenListener>()
  /** Closed listeners whose connections may still end by themselves. */
  readonly #ending = new Set<OpenListener>()
  readonly #accepted: Tally
  readonly #limits: Http1Limits
  readonly #http2Limits: Http2Limits
  readonly #failures: FailureLog
  #draining = false

  constructor(options: OutboundOptions) {
    this.#failures = new FailureLog(options.logger)
    this.#options = options
    this.#limits = { ...defaultHttp1Limits, ...options.limits }
    const appStreams = options.limits?.maxConcurrentStreams ?? defaultHttp2Limits.appStreams
    this.#http2Limits = { ...defaultHttp2Limits, appStreams, ...options.limits }
    this.#upstreams = new Upstreams(options.metrics, this.#http2Limits, options.logger)
    this.#accepted = options.metrics.connections('outbound')
    options.metrics.gauges.open.set('outbound', () => [...this.#listeners.values()].reduce((sum, open) => sum + open.connections.size, 0))
  }

  get upstreams(): Upstream[] {
    return this.#upstreams.all
  }

  /** Also those that are not bound. */
  get ports(): Iterable<UpstreamPort> {
    return this.#listeners.values()
  }

  /** Names of upstreams whose port is not bound. */
  get unbound(): string[] {
    return [...this.#listeners].filter(([, open]) => !open.listener.listening).map(([name]) => name)
  }

  /** The local port of an upstream. */
  port(name: string): number | undefined {
    return this.#listeners.get(name)?.listener.port
  }

  /** Applies a new plan or certificate. Resolves after the first attempt to bind each new port. */
  async update({ plan, identity }: SidecarBinding): Promise<void> {
    const releaseOld = this.#upstreams.update(plan, identity)
    const planned = this.#listenerPlans(plan)
    for (const [name, open] of this.#listeners) {
      const next = planned.get(name)
      if (next && keyOf(next) === open.key) continue
      this.#listeners.delete(name)
      stopListening(open)
      this.#ending.add(open)
      if (next) continue
      const text =
        'closed the port of an upstream: it was removed from the registration, or its peer exports it no longer, or has no instance of it or no mesh gateway'
      this.#options.logger.warn({ upstream: name }, text)
    }
    const tried: Promise<void>[] = []
    for (const [name, next] of planned) {
      const open = this.#listeners.get(name)
      if (open) {
        open.router = next.router
        open.realm = next.realm
        for (const connection of open.connections.values()) connection.reauthorize()
      } else tried.push(this.#add(next).tried)
    }
    releaseOld()
    for (const open of this.#ending) {
      if (open.connections.size === 0) this.#ending.delete(open)
      else if (plan.roots.has(open.realm)) drainListener(open, planned.get(open.name))
      else cut(open)
    }
    await Promise.all(tried)
  }

  /** Drains every connection of the app, also those that are accepted later. TCP tunnels stay until they end. */
  drain(): void {
    this.#draining = true
    for (const { connections } of this.#listeners.values()) for (const connection of connections.values()) connection.drain()
  }

  close(): void {
    for (const open of this.#listeners.values()) stopListening(open)
    for (const open of [...this.#listeners.values(), ...this.#ending]) cut(open)
    this.#listeners.clear()
    this.#ending.clear()
    this.#upstreams.close()
  }

  /** The listeners of a plan by the name of their upstream. */
  #listenerPlans({ upstreams, chains, self }: SidecarPlan): Map<string, ListenerPlan> {
    const planned = new Map<string, ListenerPlan>()
    for (const { name, resource } of [...upstreams.values(), ...chains.values()]) {
      const router = this.#upstreams.router(name)
      const { listen, protocol } = resource
      const realm = upstreams.get(name)?.realm ?? self.trustDomain
      if (listen && router) planned.set(name, { name, router, realm, listen, protocol })
    }
    return planned
  }

  #add(planned: ListenerPlan): OpenListener {
    const { logger, sockets, countConnection, hasSpares = false } = this.#options
    const { name, protocol, listen } = planned
    const connections: OpenListener['connections'] = new Map()
    const http2 = isHttp2(protocol)
    const serve = this.#serverFor(planned, () => open.router)
    const accept = (socket: Socket, via: Via) => {
      this.#accepted.count += 1
      countConnection?.(via)
      keepAlive(socket)
      socket.on('error', () => {})
      socket.once('close', () => connections.delete(socket))
      const served = serve(socket)
      connections.set(socket, served)
      if (this.#draining) served.drain()
    }
    const onConnection = (socket: Socket) => accept(socket, 'socket')
    const common = { logger, sockets, plain: !http2, onConnection }
    const listener = new Listener({ ...common, at: listen, purpose: `upstream ${name}`, logsOnce: hasSpares })
    const spareAt = spareOf(listen)
    const openSpare = async () => {
      if (!hasSpares || listener.listening || this.#listeners.get(name) !== open) return
      open.spareListener = new Listener({ ...common, at: spareAt, purpose: `spare of upstream ${name}`, onFailure: () => false })
      await open.spareListener.firstAttempt()
    }
    const open: OpenListener = {
      ...planned,
      listener,
      key: keyOf(planned),
      connections,
      port: () => listen.port || listener.port,
      tried: listener.firstAttempt().then(openSpare),
      isBound: () => listener.listening,
      spare: () => (open.spareListener?.listening ? { ...spareAt, port: open.spareListener.port ?? 0 } : undefined),
      serve: socket => accept(socket, 'memory'),
    }
    this.#listeners.set(name, open)
    return open
  }

  /** Returns the function that serves the connections of a listener, by the protocol of its upstream. */
  #serverFor({ name, protocol }: ListenerPlan, router: () => Router): (socket: Socket) => ServedConnection {
    const { logger, metrics, recorder } = this.#options
    const recorded = (socket: Socket) => recorder.connection('outbound', name, socket)
    const requests = metrics.requests('outbound', name)
    const failures = this.#failures
    if (isHttp2(protocol)) {
      const handler = new OutboundHttp2({ name, router, requests, failures, limits: this.#http2Limits, logger })
      return socket => handler.serve(socket, recorded(socket))
    }
    if (protocol === 'http') {
      return socket => {
        const client: Client = { address: socket.remoteAddress ?? '', xfcc: undefined, isIsthmus: false, connection: recorded(socket) }
        const handler = new OutboundHttp1({ name, router, requests, failures, logger }, client)
        return serveHttp1(socket, handler, this.#limits)
      }
    }
    // A warning, because the app sees only a reset.
    const unreachable = (record: RequestRecord) => {
      const isOverflow = record.cause?.reason === 'overflow'
      const why = isOverflow
        ? 'its connection limit is reached; raise MaxConnections'
        : 'no endpoint was reached; "isthmus why" tells the cause'
      failures.report('warn', name, `a connection to ${name} failed: ${why}`, record)
    }
    const unanswered = metrics.unanswered(name)
    return socket => serveOutboundTcp(socket, router(), recorded(socket).recordAtClose(), unreachable, unanswered)
  }
}

/** Open to no more users than `listen` is. */
function spareOf({ socketPath, socketMode }: ListenAddress): ListenAddress {
  return { address: '127.0.0.1', port: 0, ...(socketPath && { socketPath: `${socketPath}.${process.pid}`, socketMode }) }
}

function stopListening({ listener, spareListener }: OpenListener): void {
  listener.close()
  spareListener?.close()
}

/** `next` is the listener that its upstream has now. */
function drainListener(open: OpenListener, next: ListenerPlan | undefined): void {
  if (next?.protocol === open.protocol) open.router = next.router
  for (const [socket, served] of open.connections) {
    served.reauthorize()
    retire(socket, served)
    if (next && next.protocol !== open.protocol) served.closeWhenIdle?.()
  }
}

function cut({ connections }: OpenListener): void {
  for (const socket of connections.keys()) socket.destroy()
}

function keyOf({ listen, protocol }: ListenerPlan): string {
  return JSON.stringify([listen, protocol])
}
