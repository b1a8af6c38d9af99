/**
 * Accepts the connections of the app: one listener without TLS for each listed upstream of the plan. When an upstream leaves the plan, its
 * listener is closed, and its connections once their requests have ended. When a name gains or loses a discovery chain, its connections
 * stay and their next requests use the new route.
 */
import { isIP, type Socket } from 'node:net'
import { isMissingAddress } from '../../lib/dial/listeners.ts'
import { toNodeSocket, type ClientSocket } from '../sockets/client-socket.ts'
import type { CpuBudget } from '../io/cpu-budget.ts'
import { splitHostPort, isLoopbackHost } from '../../lib/net/address.ts'
import { changedKeys } from '../../lib/collections/map-versions.ts'
import { prepareResets } from '../../lib/node-internals/abortive-close.ts'
import type { Logger } from '../../lib/log.ts'
import { isHttp2, isHttpLike } from '../../mesh/config/protocol.ts'
import { FailureLog } from '../telemetry/failure-log.ts'
import type { SidecarPlan } from '../../mesh/plan/plan.ts'
import { names, type ChainResource, type NameResource } from '../../mesh/snapshot/snapshot.ts'
import { nameKey, shown } from '../../mesh/names/service-name.ts'
import type { SidecarBinding } from '../control/binding.ts'
import { serveHttp1, type RequestHandler } from '../http1/connection.ts'
import { defaultHttp1Limits, type Http1Limits } from '../http1/limits.ts'
import { defaultHttp2Limits, type Http2Limits } from '../http2/limits.ts'
import { Listener, type ListenAddress } from '../sockets/listener.ts'
import { keepAlive } from '../../lib/dial/keep-alive.ts'
import type { ServedConnection } from '../io/served-connection.ts'
import type { ListeningSockets } from '../sockets/listening-sockets.ts'
import type { ProxyMetrics, Tally, Via } from '../telemetry/metrics.ts'
import { AddressClients } from './address-clients.ts'
import { PageGuard } from './foreign-page.ts'
import { OutboundHttp1 } from './outbound-http1.ts'
import { OutboundHttp2 } from './outbound-http2.ts'
import type { Refused } from '../http1/request-handler.ts'
import { refusalOf, type Client } from './outbound-request.ts'
import { dialForRequests, reachesTarget, refusedTunnel, serveOutboundTcp, shareEndOf } from './outbound-tcp.ts'
import { PlainHttp1 } from './plain-http1.ts'
import type { Upstream } from '../upstream/upstream.ts'
import type { Router } from './router.ts'
import { Upstreams } from './upstreams.ts'
import type { Recorder } from '../telemetry/recorder.ts'
import type { RequestRecord } from '../telemetry/request-record.ts'
import type { ConnectionRegistry, ConnectionSet } from '../io/connection-set.ts'
import type { PartnerLimits } from '../quotas/partner-limits.ts'
import { resetStream } from '../io/reset-stream.ts'
import { retire } from '../io/retire.ts'
import { watchAbandoned } from '../telemetry/abandoned-connections.ts'

export interface OutboundOptions {
  metrics: ProxyMetrics
  recorder: Recorder
  logger: Logger
  sockets: ListeningSockets
  connections: ConnectionRegistry
  partners: PartnerLimits
  limits?: Partial<Http1Limits & Http2Limits>
  countConnection?: ((via: Via) => void) | undefined
  /** If true, an upstream whose address is in use also listens on a spare address. */
  hasSpares?: boolean
  /** CPU budget for the connections to upstreams. Set only in a shared process. */
  cpuBudget?: CpuBudget | undefined
}

export type ClientHandler = RequestHandler & { close?(): void }

/** The entry points of an upstream, for an app in the same process and for calls by name. */
export interface UpstreamPort {
  readonly name: string
  readonly listen: ListenerPlan['listen']
  readonly protocol: string
  /** The upstream is not listed in the registration, and has no port until `bind` is called. */
  readonly isOnDemand: boolean
  /** Resolves after the first attempt to bind the port, and to bind a spare address if one is needed. */
  bind(): Promise<void>
  /** The port of `listen`, or the one that the system has chosen. */
  port(): number | undefined
  isBound(): boolean
  /** Returns the spare address that was bound because `listen` was in use. It stays open when `listen` is bound later. */
  spare(): ListenAddress | undefined
  /** Serves a connection that was made in memory, like one from the listener. */
  serve(socket: ClientSocket): void
  /** Serves a connection that another listener has accepted, and may have paused. `key` is the name or the address that the app has dialled, unless it has dialled a port. */
  adopt(socket: ClientSocket, key: string | undefined): void
  /** Handles the requests that a client of the HTTP proxy port sends to this upstream. */
  http1(client: ClientSocket): ClientHandler
  /** Counts one such request against the limits of the upstream's peer. Returns the function to call at its end, or undefined to refuse it. */
  admit(): (() => void) | undefined
  /** False if it is known that no endpoint can be reached. */
  reaches(): boolean
  /**
   * Returns the refusal if no import allows a connection to this upstream. An HTTP upstream refuses each request instead, because routes
   * may lead elsewhere.
   */
  refusal(): Refused | undefined
}

/** An open listener and the connections accepted from it. */
interface OpenListener extends UpstreamPort {
  router: Router
  realm: string
  peer: string
  listener?: Listener
  spareListener?: Listener
  /** The listener on `listen.twin`. Unset if the host has no such address. */
  twinListener?: Listener | undefined
  /** True once the first attempt to bind has ended. Until then, a closed port is no fault. */
  wasTried?: boolean
  /** Address and protocol. When one of them changes, the listener is replaced. */
  key: string
  connections: ConnectionSet<ClientSocket>
}

/** A listener that the plan asks for. */
interface ListenerPlan {
  name: string
  router: Router
  /** Trust domain and partition whose CA roots verify this upstream. */
  realm: string
  /** The peer that gets all calls, also through a discovery chain. Empty if there is none. */
  peer: string
  listen: NonNullable<ChainResource['listen']>
  protocol: string
  isOnDemand: boolean
}

interface UpstreamServer {
  serve(socket: ClientSocket, isByName: boolean): ServedConnection
  http1(client: ClientSocket): ClientHandler
}

const anyLocalPort = { address: '127.0.0.1', port: 0 }

export class Outbound {
  readonly #options: OutboundOptions
  readonly #upstreams: Upstreams
  readonly #listeners = new Map<string, OpenListener>()
  /** Closed listeners that still have draining connections. */
  readonly #ending = new Set<OpenListener>()
  /** Connections of the app that belong to no single upstream (see `track`). */
  readonly #shared: ConnectionSet<ClientSocket>
  #plan: SidecarPlan | undefined
  #pendingUpdates = 0
  /** The open listeners by the `nameKey` of their upstream. */
  #byNameKey = new Map<string, OpenListener>()
  /** The subscribed names by their virtual address; built on demand. */
  #byAddress: Map<string | undefined, NameResource> | undefined
  readonly #addressClients = new AddressClients()
  readonly #pages = new PageGuard()
  readonly #accepted: Tally
  readonly #limits: Http1Limits
  readonly #http2Limits: Http2Limits
  readonly #failures: FailureLog

  constructor(options: OutboundOptions) {
    this.#failures = new FailureLog(options.logger)
    this.#options = options
    this.#limits = { ...defaultHttp1Limits, ...options.limits }
    const appStreams = options.limits?.maxConcurrentStreams ?? defaultHttp2Limits.appStreams
    this.#http2Limits = { ...defaultHttp2Limits, appStreams, ...options.limits }
    this.#upstreams = new Upstreams(options.metrics, this.#http2Limits, options.logger, options)
    this.#accepted = options.metrics.connections('outbound')
    this.#shared = options.connections.group('outbound')
  }

  get upstreams(): Upstream[] {
    return this.#upstreams.created
  }

  /** The ports of all upstreams, including those that are not bound. */
  get ports(): Iterable<UpstreamPort> {
    return this.#listeners.values()
  }

  /** Names of upstreams whose port cannot be bound. */
  get unbound(): string[] {
    if (this.#options.sockets.failures.length === 0 && !this.#plan?.self.isManaged) return []
    const unbound: string[] = []
    this.#listeners.forEach((open, name) => {
      if (open.wasTried && !open.isOnDemand && (!open.isBound() || open.twinListener?.listening === false)) unbound.push(name)
    })
    return unbound
  }

  /** True until every port has been tried once. Meanwhile, `unbound` is incomplete. */
  get isBinding(): boolean {
    return this.#plan === undefined || this.#pendingUpdates > 0
  }

  /** The local port of an upstream. */
  port(name: string): number | undefined {
    return this.#listeners.get(name)?.listener?.port
  }

  /** Finds the upstream for a name or virtual address. `key` must be in the form that by-name/name-resolver.ts produces. */
  named(key: string): UpstreamPort | undefined {
    const upstream = this.#plan?.names.get(key)?.upstream
    if (upstream !== undefined) return this.#listeners.get(upstream)
    return this.#byNameKey.get(key) ?? (isIP(key) === 0 ? undefined : this.#atAddress(key))
  }

  #atAddress(address: string): OpenListener | undefined {
    if (!this.#byAddress) {
      this.#byAddress = new Map()
      for (const name of this.#plan?.names.values() ?? []) this.#byAddress.set(name.address, name)
    }
    return this.#listeners.get(this.#byAddress.get(address)?.upstream ?? '')
  }

  /**
   * Tracks a connection of the app that belongs to no single upstream, so that it is counted, drained and closed, until an upstream adopts
   * it.
   */
  track(socket: ClientSocket, served?: ServedConnection): void {
    socket.on('error', () => {})
    this.#shared.add(socket, served)
    if (served) this.#accepted.count += 1
  }

  /** Like `track`, for a connection that is forwarded as bytes. It may have been tracked before. */
  trackAsNodeSocket(client: ClientSocket): Socket {
    this.#shared.delete(client)
    const socket = toNodeSocket(client)
    this.track(socket)
    return socket
  }

  /** Applies a new plan or certificate. Resolves after the first attempt to bind each new port. */
  async update({ plan, identity }: SidecarBinding): Promise<void> {
    const releaseOld = this.#upstreams.update(plan, identity)
    const planned = this.#changedListeners(plan)
    if (plan.names !== this.#plan?.names) this.#byAddress = undefined
    this.#plan = plan
    this.#pages.update(plan)
    const { size } = this.#listeners
    for (const [name, next] of planned) {
      const open = this.#listeners.get(name)
      if (!open || (next && keyOf(next) === open.key)) continue
      this.#listeners.delete(name)
      stopListening(open)
      this.#ending.add(open)
      // An imported port that moves to loopback must lose its clients on other hosts.
      if (plan.self.isManaged && next && isLoopbackHost(next.listen.address) && !isLoopbackHost(open.listen.address)) open.connections.cut()
      if (next || open.isOnDemand) continue
      const text = 'closed the port of an upstream: it was removed from the registration, or its peer no longer exports it'
      this.#options.logger.warn({ upstream: name }, text)
    }
    if (this.#listeners.size < size) this.#byNameKey = new Map([...this.#listeners].map(([name, open]) => [nameKey(name), open]))
    const tried: Promise<void>[] = []
    for (const [name, next] of planned) {
      if (!next) continue
      const open = this.#listeners.get(name)
      if (open) {
        open.router = next.router
        open.realm = next.realm
        open.peer = next.peer
      } else if (next.isOnDemand) this.#add(next)
      else tried.push(this.#add(next).bind())
    }
    this.#listeners.forEach(({ connections }) => connections.size > 0 && connections.reauthorize())
    this.#addressClients.update(key => {
      const name = plan.names.get(key)
      return (name?.backends ?? [name]).flatMap(each => this.#listeners.get(each?.upstream ?? '') ?? [])
    })
    releaseOld()
    for (const open of this.#ending) {
      if (open.connections.size === 0) this.#ending.delete(open)
      else if (plan.roots.has(open.realm)) drainListener(open, this.#listeners.get(open.name))
      else open.connections.cut()
    }
    if (tried.length === 0) return
    this.#pendingUpdates += 1
    await Promise.all(tried).finally(() => (this.#pendingUpdates -= 1))
  }

  close(): void {
    for (const open of this.#listeners.values()) stopListening(open)
    for (const open of [...this.#listeners.values(), ...this.#ending]) open.connections.cut()
    this.#shared.cut(true)
    this.#plan = undefined
    this.#byNameKey.clear()
    this.#listeners.clear()
    this.#ending.clear()
    this.#upstreams.close()
  }

  /** The listeners that may differ from those of the last plan, by the name of their upstream. The value is undefined if the plan has none. */
  #changedListeners({ upstreams, chains, self, names: subscribed }: SidecarPlan): Map<string, ListenerPlan | undefined> {
    const before = this.#plan
    const hasSameRealm = before?.self.trustDomain === self.trustDomain
    const changedNames = changedKeys(before?.names, subscribed)
    const calledBefore = new Set(changedNames.flatMap(key => upstreamsOf(before?.names.get(key))))
    const calledNow = new Set(changedNames.flatMap(key => upstreamsOf(subscribed.get(key))))
    const changed = new Set([
      ...changedKeys(before?.upstreams, upstreams, (a, b) => a.resource === b.resource && a.realm === b.realm),
      ...changedKeys(before?.chains, chains),
      ...(hasSameRealm ? [] : chains.keys()),
      ...calledBefore,
      ...calledNow,
    ])
    let called: Set<string> | undefined
    const isCalled = (name: string) =>
      calledNow.has(name) ||
      (!calledBefore.has(name) && this.#listeners.get(name)?.isOnDemand) ||
      (called ??= new Set([...subscribed.values()].flatMap(upstreamsOf))).has(name)
    const planned = new Map<string, ListenerPlan | undefined>()
    for (const name of changed) {
      const router = this.#upstreams.router(name)
      const { listen, protocol = '' } = (chains.get(name) ?? upstreams.get(name))?.resource ?? {}
      const realm = upstreams.get(name)?.realm ?? self.trustDomain
      const targets = Object.values(chains.get(name)?.resource.targets ?? { name })
      const [only = '', ...others] = new Set(targets.map(each => upstreams.get(each)?.resource.peer))
      const peer = others.length === 0 ? only : ''
      const isPlanned = router && (listen || isCalled(name))
      planned.set(
        name,
        isPlanned ? { name, router, realm, peer, listen: listen ?? anyLocalPort, protocol, isOnDemand: !listen } : undefined,
      )
    }
    return planned
  }

  #add(planned: ListenerPlan): OpenListener {
    const { logger, sockets, metrics, recorder, partners, countConnection, hasSpares = false } = this.#options
    const { name, protocol, listen } = planned
    const connections = this.#options.connections.group<ClientSocket>('outbound')
    const http2 = isHttp2(protocol)
    if (!isHttpLike(protocol)) prepareResets()
    // Every sample visits the counters of a server, so an unused upstream gets none.
    let created: UpstreamServer | undefined
    const server = () => (created ??= this.#serverFor(planned, () => open.router))
    const accept = (socket: ClientSocket, via: Via, dialled?: string) => {
      socket.on('error', () => {})
      const release = open.admit()
      if (release === undefined) {
        metrics.refused('outbound', 'limit').count += 1
        recorder.connection('outbound', name, socket).refused('connection-refused', 'limit')
        return resetStream(socket)
      }
      socket.once('close', release)
      // Pausing a stream of HTTP/2 does not stop its connection, so the budget has to.
      if (http2) partners.chargeBuffers(open.peer, socket)
      this.#accepted.count += 1
      countConnection?.(via)
      keepAlive(socket)
      if (dialled === undefined || !isHttpLike(protocol) || !splitHostPort(dialled))
        return connections.add(socket, server().serve(socket, dialled !== undefined || via === 'memory'))
      const serveBy = (router: () => Router) => this.#serverFor(planned, router).serve(socket, true)
      connections.add(socket, this.#addressClients.add(socket, dialled, open, serveBy))
    }
    const onConnection = (socket: ClientSocket) => accept(socket, 'socket')
    const common = { logger, sockets, plain: http2 || ('raw' as const), onConnection }
    const spareAt = spareOf(listen)
    let bound: Promise<void> | undefined
    const bind = async () => {
      open.listener = new Listener({ ...common, at: listen, purpose: `upstream ${name}`, logsOnce: hasSpares })
      if (listen.twin) {
        const onFailure = (code: string) => {
          if (isMissingAddress(code)) open.twinListener = undefined
          return !isMissingAddress(code)
        }
        const at = { address: listen.twin, port: listen.port }
        open.twinListener = new Listener({ ...common, at, purpose: `twin of upstream ${name}`, optional: 'warn', onFailure })
      }
      await Promise.all([open.listener.firstAttempt(), open.twinListener?.firstAttempt()])
      open.wasTried = true
      if (!hasSpares || open.isBound() || this.#listeners.get(name) !== open) return
      open.spareListener = new Listener({ ...common, at: spareAt, purpose: `spare of upstream ${name}`, onFailure: () => false })
      await open.spareListener.firstAttempt()
    }
    const open: OpenListener = {
      ...planned,
      http1: client => server().http1(client),
      admit: () => partners.admitClient(open.peer),
      refusal: () => (isHttpLike(protocol) ? undefined : refusedTunnel(open.router)),
      reaches: () => reachesTarget(open.router),
      key: keyOf(planned),
      connections,
      port: () => listen.port || open.listener?.port,
      bind: () => (bound ??= bind()),
      isBound: () => open.listener?.listening === true,
      spare: () => (open.spareListener?.listening ? { ...spareAt, port: open.spareListener.port ?? 0 } : undefined),
      serve: socket => accept(socket, 'memory'),
      adopt: (client, key) => {
        if (client.destroyed) return
        // `track` has already counted the connection, and `accept` counts it again.
        if (this.#shared.servedOf(client)) this.#accepted.count -= 1
        this.#shared.delete(client)
        const socket = protocol === 'http' ? client : toNodeSocket(client)
        accept(socket, 'socket', key)
        if (isHttpLike(protocol)) socket.resume()
      },
    }
    this.#listeners.set(name, open)
    this.#byNameKey.set(nameKey(name), open)
    return open
  }

  /** Returns the functions that serve an upstream, by its protocol. */
  #serverFor({ name, protocol, isOnDemand }: ListenerPlan, router: () => Router): UpstreamServer {
    const { logger, metrics, recorder } = this.#options
    const recorded = (socket: ClientSocket) => recorder.connection('outbound', name, socket)
    const clientOf = (socket: ClientSocket, isByName = true): Client => ({
      address: socket.remoteAddress ?? '',
      xfcc: undefined,
      isIsthmus: false,
      connection: recorded(socket),
      isByName,
    })
    const requests = metrics.requests('outbound', name)
    const [failures, pages] = [this.#failures, this.#pages]
    const options = { name, router, requests, failures, logger, pages }
    if (isHttp2(protocol)) {
      const handler = new OutboundHttp2({ ...options, limits: this.#http2Limits })
      return {
        serve: (socket, isByName) => handler.serveClient(toNodeSocket(socket), clientOf(socket, isByName)),
        http1: socket => handler.http1(clientOf(socket)),
      }
    }
    if (protocol === 'http') {
      const http1 = (socket: ClientSocket, isByName?: boolean) => new OutboundHttp1(options, clientOf(socket, isByName))
      return { serve: (socket, isByName) => serveHttp1(socket, http1(socket, isByName), this.#limits), http1 }
    }
    // This is logged as a warning, because the app sees only a reset.
    const unreachable = (record: RequestRecord) => {
      const isOverflow = record.cause?.reason === 'overflow'
      const why = isOverflow
        ? "a connection limit is reached; raise the caller's MaxConnections, or the service's MaxInboundConnections or quota"
        : record.upstream?.problem && refusalOf(record.upstream.problem)
          ? record.upstream.problem.text
          : 'no endpoint was reached; "isthmus why" shows the cause'
      failures.report('warn', name, `a connection to ${name} failed: ${why}`, record)
    }
    const tally = metrics.unanswered(name)
    const abandoned = () => void metrics.abandoned.set(name, (metrics.abandoned.get(name) ?? 0) + 1)
    const denial = () =>
      `${shown(names.parse(name))} closed the connection without a response: ${shareEndOf(router()) ?? 'its intentions deny this caller, a quota is used up, or its app is down'}`
    const unanswered = (socket: ClientSocket) => {
      tally.count += 1
      // control/upstream-warnings.ts normally warns from the traffic counts, but a short command would exit before that. So the warning is
      // logged here for upstreams that are called by name, and for services that the peer no longer shares.
      if (!isOnDemand && shareEndOf(router()) === undefined) return
      // Do not warn of a denial while another connection to the upstream is being served. psql, for example, cancels a query over a second
      // connection that gets no response.
      for (const [other] of this.#listeners.get(name)?.connections ?? []) if (other !== socket && other.bytesWritten > 0) return
      failures.report('warn', name, denial())
    }
    const { peer } = names.parse(name)
    return {
      serve(socket, isByName) {
        const record = recorded(socket).recordAtClose()
        const screen = isByName ? undefined : pages.screenFor(peer, record)
        const watched = watchAbandoned(socket, abandoned)
        return serveOutboundTcp(watched, router(), record, unreachable, () => unanswered(socket), screen)
      },
      http1(socket) {
        const record = recorded(socket).recordAtClose()
        return new PlainHttp1({
          dial: () => dialForRequests(socket, router(), record, unreachable),
          unansweredBody: `isthmus: ${denial()}\n`,
        })
      },
    }
  }
}

function upstreamsOf(name: NameResource | undefined): string[] {
  return [name, ...(name?.backends ?? [])].flatMap(each => each?.upstream ?? [])
}

/** Returns the spare address for a listener. It is accessible to no more users than the original address. */
function spareOf({ socketPath, socketMode }: ListenAddress): ListenAddress {
  return { address: '127.0.0.1', port: 0, ...(socketPath && { socketPath: `${socketPath}.${process.pid}`, socketMode }) }
}

function stopListening({ listener, spareListener, twinListener }: OpenListener): void {
  twinListener?.close()
  listener?.close()
  spareListener?.close()
}

/** Drains the connections of a closed listener. `next` is the listener that has replaced it, if any. */
function drainListener(open: OpenListener, next: OpenListener | undefined): void {
  if (next?.protocol === open.protocol) open.router = next.router
  for (const [socket, served] of open.connections) {
    served?.reauthorize()
    retire(socket, served)
    if (next && next.protocol !== open.protocol) served?.closeWhenIdle?.()
  }
}

function keyOf({ listen, protocol, isOnDemand }: ListenerPlan): string {
  return JSON.stringify([listen, protocol, isOnDemand])
}
