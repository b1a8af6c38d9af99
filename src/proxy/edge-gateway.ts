/**
 * An ingress or API gateway: accepts clients from outside the mesh on its listeners, and calls services like a sidecar, under its own
 * identity. The port in the gateway's registration only answers health checks, unless a listener uses that port.
 */
import type { Socket } from 'node:net'
import type { edgeKinds, EdgeListener } from '../mesh/snapshot/edge-listener.ts'
import type { SidecarPlan } from '../mesh/plan/plan.ts'
import { JwtVerifier } from '../wire/jwt/jwt-verifier.ts'
import { sidecarView } from './admin-views.ts'
import { InternalClient } from '../api-client/internal-client.ts'
import { Certificates } from './control/certificates.ts'
import type { EdgeService } from './edge/edge-call.ts'
import { OpenPort, type PortOwner } from './edge/open-port.ts'
import { FailureLog } from './telemetry/failure-log.ts'
import { serveHttp1 } from './http1/connection.ts'
import type { Http1Limits } from './http1/limits.ts'
import type { Refused } from './http1/request-handler.ts'
import type { Http2Limits } from './http2/limits.ts'
import type { ProxyIdentity } from './identity/tls.ts'
import { ProviderKeys } from './keys/provider-keys.ts'
import { noRouter } from './outbound/router.ts'
import { Upstreams } from './outbound/upstreams.ts'
import { ClientSources } from './quotas/client-sources.ts'
import { ProxyBase, type ProxyOptions, type RunningProxy } from './proxy-base.ts'
import { Listener } from './sockets/listener.ts'
import { LoadBalancers } from './sockets/load-balancers.ts'
import { RebindingListener } from './sockets/rebinding-listener.ts'
import { outsideLimits } from './outbound/any-http.ts'

export const edgeLimits = {
  /** Default limit of client connections; MaxInboundConnections overrides it. */
  connections: 32_768,
  handshakeMs: 10_000,
} as const

export interface EdgeGatewayOptions extends ProxyOptions {
  kind: (typeof edgeKinds)[number]
  /** Networks of the load balancers that send the PROXY protocol, such as `10.0.0.0/24`. */
  proxyProtocolFrom?: readonly string[] | undefined
  limits?: Partial<Http1Limits & Http2Limits & { handshakeMs: number }>
}

export async function startEdgeGateway(options: EdgeGatewayOptions): Promise<RunningProxy> {
  const gateway = new EdgeGateway(options)
  await gateway.start()
  return gateway
}

class EdgeGateway extends ProxyBase {
  readonly #owner: PortOwner
  readonly #upstreams: Upstreams
  readonly #ports = new Map<number, OpenPort>()
  readonly #services = new Map<string, EdgeService>()
  readonly #keys: ProviderKeys
  #tokens: JwtVerifier | undefined
  readonly #healthChecks = this.connections.group<Socket>('expose')
  readonly #health = new RebindingListener(
    at =>
      new Listener({ at, purpose: 'health', logger: this.logger, sockets: this.sockets, onConnection: socket => this.#serveCheck(socket) }),
  )
  #plan: SidecarPlan | undefined
  /** True once the gateway has tried to bind each port and to load each certificate of its first plan. */
  #applied = false
  #isEnding = false
  /** Closed ports whose connections are draining. */
  #closedPorts: OpenPort[] = []

  constructor(options: EdgeGatewayOptions) {
    super('gateway', options)
    const { metrics, recorder, logger, sockets, connections } = this
    const http1 = { ...outsideLimits.http1, ...options.limits }
    const http2 = { ...outsideLimits.http2, ...options.limits }
    const onChange = () => {
      for (const port of this.#ports.values()) port.updateCertificates()
      if (!this.#applied && sockets.isSuccessor) void this.#open()
    }
    this.#keys = new ProviderKeys({
      failures: this.metrics.keyFailures,
      logger,
      onChange: () => {
        this.#bindTokens()
        for (const port of this.#ports.values()) port.reauthorize()
        onChange()
      },
    })
    const accepted = metrics.connections('outbound')
    this.#upstreams = new Upstreams(metrics, http2, logger)
    this.#owner = {
      metrics,
      recorder,
      logger,
      sockets,
      connections,
      balancers: new LoadBalancers(logger, options.proxyProtocolFrom),
      failures: new FailureLog(logger),
      certificates: new Certificates({ agent: new InternalClient(options.agent), proxyId: options.proxyId, logger, onChange }),
      limits: { http1, http2, handshakeMs: options.limits?.handshakeMs ?? edgeLimits.handshakeMs },
      service: name => this.#services.get(name) ?? this.#addService(name),
      tokens: () => this.#tokens,
      isDraining: () => this.#isDraining,
      accepted,
      clients: new ClientSources(),
      maxConnections: () => this.#plan!.self.maxInboundConnections || edgeLimits.connections,
    }
    connections.report('outbound')
  }

  protected view(): unknown {
    const listeners = this.#plan?.listeners.map(each => ({ ...each, bound: this.#ports.get(each.port)?.listener.listening === true }))
    return { ...sidecarView(this.control, []), listeners }
  }

  protected missing(): string[] {
    if (!this.#plan) return ['no leaf certificate from the agent yet']
    if (this.#awaited.length > 0) return [`cannot load ${this.#awaited.join(', ')}`]
    return this.#applied ? [] : ['binding the ports of its listeners']
  }

  protected startDrain(): void {
    this.#isEnding = true
  }

  protected closeServers(): void {
    this.#health.close()
    for (const port of [...this.#ports.values(), ...this.#closedPorts]) port.cut()
    this.#healthChecks.cut()
    this.#owner.certificates.close()
    this.#keys.close()
    this.#upstreams.close()
  }

  protected async apply(plan: SidecarPlan, identity: ProxyIdentity | undefined): Promise<void> {
    if (!identity) return
    if (plan.listeners.length === 0 && this.#plan?.listeners.length !== 0) {
      const { kind, service } = plan.self
      this.logger.warn(`this gateway has no listener yet; write a config entry of the kind ${kind} with the name ${service}`)
    }
    this.#plan = plan
    const releaseOld = this.#upstreams.update(plan, identity)
    this.#services.clear()
    this.#keys.update(plan.jwtProviders)
    this.#bindTokens()
    const loaded = this.#owner.certificates.update(
      plan.listeners.flatMap(({ tls }) => tls?.certificates ?? []),
      identity,
    )
    if (!this.#applied) await Promise.all([loaded, this.#keys.firstAttempts()])
    await this.#open().finally(releaseOld)
  }

  #bindTokens(): void {
    const { jwtProviders } = this.#plan!
    this.#tokens = jwtProviders.size > 0 ? new JwtVerifier(jwtProviders, this.#keys.loaded) : undefined
    this.#closedPorts = this.#closedPorts.filter(port => port.hasConnections)
    for (const port of this.#closedPorts) port.reauthorize()
  }

  async #open(): Promise<void> {
    if (this.closed || this.#awaited.length > 0) return
    await this.#listen(this.#plan!)
    this.#applied = true
    this.checkReady()
  }

  /**
   * The certificates and JWT keys that the new process of a hot restart still lacks. It accepts no connections until it has them all,
   * because the old process may still hold a key pair whose source is gone.
   */
  get #awaited(): string[] {
    if (!this.sockets.isSuccessor || this.#applied) return []
    return [...this.#owner.certificates.missing.map(name => `the certificate ${name}`), ...this.#keys.missing]
  }

  /** The reason why a load balancer should send no clients to this gateway; empty if the gateway is healthy. */
  get #trouble(): string {
    if (this.#isDraining) return 'draining'
    if (this.#ports.size === 0) return 'no listener'
    const closed = [...this.#ports].find(([, port]) => !port.isServing)
    return closed ? `port ${closed[0]} is not bound, or has no certificate` : ''
  }

  get #isDraining(): boolean {
    return this.#isEnding || this.#plan!.self.draining
  }

  #addService(name: string): EdgeService {
    const { upstreams, chains } = this.#plan!
    const protocol = (chains.get(name) ?? upstreams.get(name))?.resource.protocol ?? ''
    const service = {
      router: this.#upstreams.router(name) ?? noRouter,
      protocol,
      requests: this.metrics.requests('outbound', name),
    }
    this.#services.set(name, service)
    return service
  }

  async #listen({ listeners, self }: SidecarPlan): Promise<void> {
    const { address, port } = self.listen
    const planned = new Map<number, EdgeListener>(listeners.map(each => [each.port, each]))
    for (const [number, open] of this.#ports) {
      if (planned.has(number) && open.address === address) continue
      this.#ports.delete(number)
      open.close()
      this.#closedPorts.push(open)
    }
    const healthTried = this.#health.moveTo(port === 0 || planned.has(port) ? undefined : self.listen)
    for (const listener of listeners) {
      const open = this.#ports.get(listener.port)
      if (open) open.update(listener)
      else this.#ports.set(listener.port, new OpenPort(address, listener, this.#owner))
      if (self.draining) open?.drain()
    }
    await Promise.all([healthTried, ...[...this.#ports.values()].map(each => each.listener.firstAttempt())])
  }

  #serveCheck(socket: Socket): void {
    const open = (): Refused => ({
      ok: false,
      reason: 'ok',
      ...(this.#trouble ? { status: 503, body: `${this.#trouble}\n` } : { status: 200, body: 'ready\n' }),
    })
    socket.on('error', () => {})
    socket.setTimeout(outsideLimits.http1.headTimeoutMs, () => socket.destroy()).unref()
    this.#healthChecks.add(socket)
    const { balancers, limits } = this.#owner
    const proceed = () => {
      const served = serveHttp1(socket, { open, finished: () => {} }, limits.http1)
      const drain = () => {
        served.drain()
        // A load balancer may keep its connection between checks, which must not delay a restart.
        if (socket.bytesWritten > 0) served.closeWhenIdle?.()
      }
      this.#healthChecks.add(socket, { reauthorize() {}, drain })
      socket.prependOnceListener('data', (first: Buffer) => balancers.diagnose(socket, first))
    }
    balancers.readHeader(socket, { timeoutMs: limits.handshakeMs, isOptional: true, proceed, refuse: () => socket.destroy() })
  }
}
