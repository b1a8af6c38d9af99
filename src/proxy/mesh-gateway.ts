/**
 * A mesh gateway: wires together the control-plane client, the SNI router and the admin server. The gateway has a certificate only if it
 * terminates TLS for some service, for guests, or for reverse sessions.
 */
import { prepareResets } from '../lib/node-internals/abortive-close.ts'
import type { GatewayPlan } from '../mesh/plan/plan.ts'
import type { Self } from '../mesh/snapshot/snapshot.ts'
import { Gateway, type GatewayLimits } from './gateway/gateway.ts'
import { ProxyBase, type ProxyOptions, type RunningProxy } from './proxy-base.ts'
import type { ProxyIdentity } from './identity/tls.ts'
import { gatewayView } from './admin-views.ts'
import { InternalClient } from '../api-client/internal-client.ts'
import { GuestCertificate } from './gateway/guests/guest-certificate.ts'

export interface GatewayProxyOptions extends ProxyOptions {
  limits?: Partial<GatewayLimits>
  /**
   * Serves internal and imported names on the WAN address too. Callers of that address can then reach every service by its internal name.
   */
  lanOnWan?: boolean
  /** Networks of the load balancers that send the PROXY protocol, such as `10.0.0.0/24`. */
  proxyProtocolFrom?: readonly string[] | undefined
}

export interface RunningGateway extends RunningProxy {
  /** The bound port. */
  port(table: 'wan' | 'lan'): number | undefined
}

export async function startGateway(options: GatewayProxyOptions): Promise<RunningGateway> {
  prepareResets()
  const gateway = new MeshGateway(options)
  await gateway.start()
  return gateway
}

class MeshGateway extends ProxyBase implements RunningGateway {
  readonly #gateway: Gateway
  readonly #guestCertificate: GuestCertificate
  #hasTriedCertificate = false

  constructor(options: GatewayProxyOptions) {
    const adapt = options.lanOnWan ? { adapt: (self: Self) => ({ ...self, lanNamesOnWan: true }) } : {}
    super('gateway', { ...options, ...adapt, kind: 'mesh-gateway' })
    const { metrics, recorder, logger, sockets } = this
    const reportWay = this.control.reportWay.bind(this.control)
    const onChange = () => this.checkReady()
    this.#guestCertificate = new GuestCertificate({ agent: new InternalClient(options.agent), proxyId: options.proxyId, logger, onChange })
    metrics.guests.certificate = () => this.#guestCertificate.report()
    this.#gateway = new Gateway({
      guestCertificate: () => this.#guestCertificate.current(),
      metrics,
      recorder,
      logger,
      sockets,
      connections: this.connections,
      quotaCounters: this.quotaCounters,
      partners: this.partners,
      earliestMs: () => this.control.earliestMs(),
      reportWay,
      firstWorker: options.sockets?.firstWorker,
      proxyProtocolFrom: options.proxyProtocolFrom,
      ...(options.limits ? { limits: options.limits } : {}),
    })
  }

  port(table: 'wan' | 'lan'): number | undefined {
    return this.#gateway.port(table)
  }

  protected view(): unknown {
    const { reverse } = this.#gateway
    return { ...gatewayView(this.control), ...(reverse.length > 0 && { reverse }) }
  }

  protected missing(): string[] {
    if (!this.#gateway.listening) return ['an address is not bound']
    // The gateway becomes ready for peers even if the certificate for guests cannot be loaded. In a hot restart it waits for that
    // certificate, because the old process may still be serving guests.
    const isAwaited = !this.#hasTriedCertificate || this.sockets.isSuccessor
    const { missing } = this.#guestCertificate
    if (isAwaited && missing !== undefined) return [`cannot load ${missing} for guests`]
    return this.#gateway.hasCertificate ? [] : ['no leaf certificate from the agent yet']
  }

  /** Connections that are only forwarded are drained by the proxies at their ends (mesh/catalog/gateway-restarts.ts). */
  protected startDrain(): void {
    this.#gateway.drain({ hasStopped: this.sockets.stopped })
  }

  override async beginDrain(limitMs: number): Promise<number> {
    const leftMs = await super.beginDrain(limitMs)
    // A peer that learned of the deregistration would not call the next gateway until its stream had reconnected.
    this.leavesUnannounced = this.self?.isSoleInstance === true
    if (this.leavesUnannounced) this.#gateway.closePeeringStreams()
    return leftMs
  }

  /** Later connections count too, because a caller keeps a forwarded connection in its pool. */
  override watchConnections(): () => boolean {
    return () => this.connections.size('gateway') > 0
  }

  protected override stopAccepting(stop: () => void, limitMs: number): Promise<void> {
    return super.stopAccepting(() => {
      stop()
      this.startDrain()
    }, limitMs)
  }

  protected closeServers(): void {
    this.#gateway.close()
    this.#guestCertificate.close()
  }

  protected async apply(plan: GatewayPlan, identity: ProxyIdentity | undefined): Promise<void> {
    const loading = this.#guestCertificate.update(plan.self.guests, identity)
    await Promise.all([this.#gateway.update(plan, () => this.checkReady(), identity), loading])
    this.#hasTriedCertificate = true
    this.checkReady()
  }
}
