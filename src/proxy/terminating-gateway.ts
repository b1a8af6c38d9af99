/**
 * A terminating gateway: one mTLS port for all services that its config entry links. The server name of a connection selects a
 * `LinkedService`, which serves the connection as a sidecar would. The connections of a service that is no longer linked are closed at
 * once.
 */
import type { Socket } from 'node:net'
import type { SidecarPlan } from '../mesh/plan/plan.ts'
import { sidecarView } from './admin-views.ts'
import { InternalClient } from '../api-client/internal-client.ts'
import { gatewayLimits } from './gateway/gateway.ts'
import { readHello } from './gateway/hello-reader.ts'
import type { RefusalReason } from './telemetry/metrics.ts'
import { ProxyBase, type ProxyOptions, type RunningProxy } from './proxy-base.ts'
import { Listener } from './sockets/listener.ts'
import { RebindingListener } from './sockets/rebinding-listener.ts'
import { LinkedService, type LinkedServiceOptions } from './terminating/linked-service.ts'
import type { Upstream } from './upstream/upstream.ts'

export interface TerminatingGatewayOptions extends ProxyOptions {
  /** The only DNS servers used to resolve the addresses of services, as `IP:PORT`. Default: the system's DNS servers. */
  dnsServers?: readonly string[] | undefined
}

/** Maximum number of connections not yet passed to their service. A further connection closes the oldest. */
const maxWaiting = 1024

export async function startTerminatingGateway(options: TerminatingGatewayOptions): Promise<RunningProxy> {
  const gateway = new TerminatingGateway(options)
  await gateway.start()
  return gateway
}

class TerminatingGateway extends ProxyBase {
  readonly #serviceOptions: LinkedServiceOptions
  readonly #services = new Map<string, LinkedService>()
  #byServerName = new Map<string, LinkedService>()
  readonly #sockets = this.connections.group<Socket>('inbound')
  /**
   * Connections not yet passed to their service, oldest first, with the server name once it is read. They may have to wait, because callers
   * can learn of a linked service before the gateway has its certificate.
   */
  readonly #waiting = new Map<Socket, { serverName?: string; timer: NodeJS.Timeout }>()
  readonly #listener = new RebindingListener(at => {
    const { logger, sockets } = this
    const listener = new Listener({ at, purpose: 'gateway lan', logger, sockets, onConnection: socket => this.#accept(socket) })
    listener.whenListening(() => this.checkReady())
    return listener
  })
  /** True once the gateway has been ready. A service that is linked later does not revoke readiness. */
  #hasServed = false

  constructor(options: TerminatingGatewayOptions) {
    super('gateway', {
      ...options,
      kind: 'terminating-gateway',
      linkedIdentities: () => [...this.#services.values()].flatMap(each => each.identity ?? []),
    })
    const { proxyId, cacheDir, dnsServers = [] } = options
    const { metrics, recorder, logger } = this
    // Deferred, so that `#progress` never sees a partly applied plan.
    const onProgress = () => queueMicrotask(() => this.#progress())
    // All services share one connection: a concurrent request for each would exceed the agent's connection limit for this host.
    const agent = new InternalClient(options.agent, { keepAlive: true })
    this.#serviceOptions = {
      proxyId,
      agent,
      cacheDir,
      dnsServers,
      metrics,
      recorder,
      partners: this.partners,
      logger,
      quotaCounters: this.quotaCounters,
      earliestMs: () => this.control.earliestMs(),
      onProgress,
    }
    const services = () => [...this.#services.values()]
    const sum = (count: (upstream: Upstream) => number) =>
      services()
        .flatMap(({ subsets }) => [...subsets.values()].flatMap(each => [...new Set([each, each.forCaller(true)])]))
        .reduce((total, each) => total + count(each.upstream), 0)
    metrics.gauges.pool.idle = () => sum(upstream => upstream.idleStreams)
    metrics.gauges.pool.busy = () => sum(upstream => upstream.busyStreams)
    metrics.gauges.pool.sessions = () => services().reduce((total, { inbound }) => total + inbound.muxSessions, 0)
    metrics.gauges.leafExpirySeconds = () => {
      const ends = [this.control, ...services()].flatMap(({ identity }) => identity?.validBeforeMs ?? [])
      return ends.length === 0 ? 0 : (Math.min(...ends) - Date.now()) / 1000
    }
  }

  protected view(): unknown {
    const services = [...this.#services].map(([service, { missing, subsets }]) => ({
      service,
      missing,
      serverNames: (this.control.plan as SidecarPlan).linked.get(service)?.resource.serverNames,
      subsets: [...subsets].map(([name, { upstream }]) => ({ name, endpoints: upstream.plan.endpoints })),
    }))
    return { ...sidecarView(this.control, []), services }
  }

  protected missing(): string[] {
    const lacking = this.#lacking()
    if (lacking.length > 0) return lacking
    if (!this.#listener.current?.listening) return ['the port of the gateway is not bound']
    this.#hasServed = true
    return []
  }

  /**
   * Lists what each linked service still needs before the gateway is first ready. In a hot restart, the new process also waits for DNS
   * answers and JWT keys, because the old process still has the last ones.
   */
  #lacking(): string[] {
    if (this.#hasServed) return []
    return [...this.#services].flatMap(([service, { missing, notFetched }]) => {
      const lack = missing ?? (this.sockets.isSuccessor ? notFetched : undefined)
      return lack === undefined ? [] : [`${service}: ${lack}`]
    })
  }

  protected startDrain(): void {
    for (const { inbound } of this.#services.values()) inbound.drain()
  }

  protected closeServers(): void {
    this.#listener.close()
    for (const service of this.#services.values()) service.close()
    this.#sockets.cut()
    this.#serviceOptions.agent.close()
  }

  protected apply(plan: SidecarPlan): Promise<void> {
    for (const [name, service] of this.#services) if (!plan.linked.has(name) && this.#services.delete(name)) service.close()
    this.#byServerName = new Map()
    for (const [name, linked] of plan.linked) {
      const service = this.#services.get(name) ?? new LinkedService(name, this.#serviceOptions)
      this.#services.set(name, service)
      if (this.#sockets.isDraining) service.inbound.drain()
      service.update(linked, plan)
      for (const each of linked.resource.serverNames) this.#byServerName.set(each.name, service)
    }
    return this.#listen(plan)
  }

  /** Binds the port. In a hot restart, the new process accepts no connections until it can serve all linked services. */
  #listen({ self: { listen } }: SidecarPlan): Promise<void> {
    if (this.sockets.isSuccessor && this.#listener.current === undefined && this.#lacking().length > 0) return Promise.resolve()
    return this.#listener.moveTo(listen)
  }

  #accept(socket: Socket): void {
    socket.on('error', () => {})
    if (this.#sockets.size >= gatewayLimits.maxConnections) {
      this.metrics.limits.reached('process-connections', '', gatewayLimits.maxConnections)
      return this.#refuse(socket, 'limit')
    }
    if (this.#waiting.size >= maxWaiting) {
      this.metrics.limits.reached('handshakes', '', maxWaiting)
      this.#refuse(this.#waiting.keys().next().value!, 'limit')
    }
    const timer = setTimeout(() => this.#refuse(socket, waiting.serverName ? 'not-ready' : 'timeout'), gatewayLimits.peekMs)
    const waiting: { serverName?: string; timer: NodeJS.Timeout } = { timer }
    this.#sockets.add(socket)
    this.#waiting.set(socket, waiting)
    socket.once('close', () => this.#endWait(socket))
    readHello(socket, gatewayLimits.peekMs, {
      refuse: reason => this.#refuse(socket, reason),
      found: (hello, serverName) => {
        socket.unshift(hello)
        waiting.serverName = serverName
        this.#pass(socket, serverName)
      },
    })
  }

  /** Passes a connection to its service. If that service is not ready, the connection keeps waiting. */
  #pass(socket: Socket, serverName: string): void {
    const service = this.#byServerName.get(serverName)
    if (service === undefined) return this.#refuse(socket, 'unknown-server-name')
    if (service.missing !== undefined) return
    this.#endWait(socket)
    service.accept(socket)
  }

  #progress(): void {
    if (this.closed) return
    for (const [socket, { serverName }] of this.#waiting) if (serverName !== undefined) this.#pass(socket, serverName)
    if (this.#listener.current === undefined && this.control.plan) void this.#listen(this.control.plan as SidecarPlan)
    this.checkReady()
  }

  #endWait(socket: Socket): void {
    clearTimeout(this.#waiting.get(socket)?.timer)
    this.#waiting.delete(socket)
  }

  #refuse(socket: Socket, reason: RefusalReason): void {
    const serverName = this.#waiting.get(socket)?.serverName
    this.#endWait(socket)
    if (socket.destroyed) return
    const recorded = reason === 'unknown-server-name' ? 'gateway-route-missing' : 'connection-refused'
    this.recorder.connection('inbound', '', socket, { serverName }).refused(recorded, reason)
    this.metrics.refused('inbound', reason).count += 1
    this.logger.debug({ reason, serverName, from: socket.remoteAddress }, 'connection refused')
    socket.destroy()
  }
}
