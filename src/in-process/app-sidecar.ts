/**
 * The sidecar inside an app. It is the sidecar of `isthmus sidecar`, with the same listeners; only its connections to and from the app are
 * made in memory where possible. Its configuration, which it derives from the agent's data, is called the plan.
 */
import type { Socket } from 'node:net'
import { Server as TlsServer } from 'node:tls'
import { forwardedUri } from '../mesh/authorization/authorize.ts'
import type { Place } from '../mesh/plan/mesh-names.ts'
import type { SidecarPlan } from '../mesh/plan/plan.ts'
import { isHttpLike } from '../mesh/config/protocol.ts'
import { names, type UpstreamName } from '../mesh/snapshot/snapshot.ts'
import type { ProxyIdentity } from '../proxy/identity/tls.ts'
import type { UpstreamPort } from '../proxy/outbound/outbound.ts'
import { Sidecar, type SidecarOptions } from '../proxy/sidecar.ts'
import { warnOfAbsentApp } from './absent-app.ts'
import { AppConnections, serverOf, watchServers } from './app-servers.ts'
import type { Caller } from './running-mesh.ts'
import { reaches, type UpstreamPorts } from './upstream-ports.ts'

/** A warning is logged if the app is not listening this long after the sidecar got its first plan. */
const warningDelayMs = 10_000

export class AppSidecar extends Sidecar implements UpstreamPorts {
  /** Resolves when the app can call its upstreams. */
  readonly canCall: Promise<void>
  /** Called when the app has begun to listen at the address of its service. */
  onAppListens: () => void = () => {}
  /** Called after each plan has been applied and its upstream ports are bound. */
  onPorts: (ports: Iterable<UpstreamPort>, place: Place) => void = () => {}
  readonly #connections: AppConnections
  readonly #unwatch: () => void
  readonly #nowCanCall: () => void
  #appServer: object | undefined
  #hadPlan = false

  constructor(options: SidecarOptions) {
    const connections = new AppConnections(via => this.metrics.inProcessConnections('inbound', via))
    super(options, { dialApp: connections.dial, countOutbound: via => (this.metrics.inProcessConnections('outbound', via).count += 1) })
    this.#connections = connections
    this.#unwatch = watchServers(() => {
      if (!this.#findApp()) return
      // The service's checks failed while the app was starting. This reruns them now instead of at their next interval.
      void this.control.announceReady()
    })
    let resolve!: () => void
    this.canCall = new Promise(done => (resolve = done))
    this.#nowCanCall = resolve
  }

  at(host: string, port: number): UpstreamPort | undefined {
    for (const each of this.upstreamPorts) {
      if (!each.listen.socketPath && each.port() === port && reaches(host, each.listen.address)) return each
    }
    return undefined
  }

  /**
   * Finds the upstream at a unix socket path, but only once its listener is bound. Before binding, the listener connects to the path to
   * learn whether another process uses it, and that connection must not be intercepted.
   */
  atPath(path: string): UpstreamPort | undefined {
    for (const each of this.upstreamPorts) if (each.listen.socketPath === path && each.isBound()) return each
    return undefined
  }

  get place(): Place | undefined {
    return this.control.plan?.self
  }

  named(name: UpstreamName): UpstreamPort | undefined {
    return this.resolver.find(names.of(name))
  }

  async resolve(name: UpstreamName): Promise<UpstreamPort | string> {
    const { plan, identity, problem } = this.control
    if (plan === undefined || identity === undefined)
      return `the mesh has no ${plan ? 'certificate' : 'plan'} from the agent yet${problem && ` (${problem})`}`
    const found = await this.resolver.resolve(names.of(name))
    return 'reason' in found ? found.text : found
  }

  /** Identifies the caller. `socket` is the app's end of a connection, and `xfcc` is the X-Forwarded-Client-Cert header of a request on it. */
  callerOf(socket: Pick<Socket, 'remoteAddress' | 'remotePort'>, xfcc: string | undefined): Caller | undefined {
    const connection = this.#connections.of(socket)
    // With the protocol tcp, the caller wrote any headers itself, so only the connection's identity is trusted.
    const uri = connection?.callerUri ?? (connection && xfcc && forwardedUri(xfcc))
    const { plan } = this.control
    const principal = uri && plan?.kind === 'sidecar' ? plan.authorizer.identify(uri) : undefined
    if (principal?.identity.kind !== 'service') return undefined
    const { service, datacenter } = principal.identity
    const { peer, partition, uri: spiffeId } = principal
    return { service, peer, ...(partition && { partition }), datacenter, spiffeId }
  }

  /** Requests the plan and the certificate from the agent now, without waiting for the retry backoff. */
  askAgentNow(): void {
    this.control.retryNow()
  }

  /** Drains the callers of this service, and flushes pending logs. The app can still make calls afterwards. */
  async leave(limitMs: number): Promise<void> {
    const hasCallers = this.connections.size('inbound') > 0
    await this.endInbound(hasCallers ? limitMs : 0)
    await this.recorder.flush()
  }

  protected override async apply(plan: SidecarPlan, identity: ProxyIdentity | undefined): Promise<void> {
    await super.apply(plan, identity)
    this.onPorts(
      [...this.upstreamPorts].filter(each => !each.isOnDemand),
      plan.self,
    )
    this.#findApp()
    if (!this.#hadPlan) setTimeout(() => this.#warnIfAppIsAbsent(), warningDelayMs).unref()
    this.#hadPlan = true
    if (identity !== undefined) this.#nowCanCall()
  }

  protected override closeServers(): void {
    super.closeServers()
    this.#unwatch()
  }

  #warnIfAppIsAbsent(): void {
    const app = this.control.plan?.self.app
    if (app && this.#appServer === undefined && !this.closed) void warnOfAbsentApp(app, this.logger)
  }

  /** Looks for the app's server. Returns true if it finds one that was not known before. */
  #findApp(): boolean {
    const self = this.control.plan?.self
    const server = self?.app && serverOf(self.app)
    if (server === undefined || server === this.#appServer || this.closed) return false
    this.#appServer = server
    if (server instanceof TlsServer && isHttpLike(self!.protocol)) {
      const text = `the app listens with TLS, and the mesh sends it plain ${self!.protocol}: listen without TLS, or set the protocol of the service to tcp`
      this.logger.error({ port: self!.app!.port }, text)
    }
    this.onAppListens()
    return true
  }
}
