/**
 * Common parts of sidecars and gateways: the control-plane client, the admin server, readiness and shutdown. A proxy that stops without a
 * successor drains: it asks clients to leave and accepts new connections until they have. In a hot restart, the old proxy hands over: it
 * stops accepting at once, because its successor accepts on the same sockets. In both cases, open connections may finish until the time
 * limit. No replacement can start before the exit, so a port whose clients have no other proxy accepts while older connections delay it.
 */
import { MeshError, messageOf } from '../lib/errors.ts'
import type { Logger } from '../lib/log.ts'
import type { Plan } from '../mesh/plan/plan.ts'
import type { TakeReport } from './check-reports.ts'
import { startAdminServer, type AdminServer, type AdminSource } from './admin.ts'
import type { AgentAddress } from '../lib/net/agent-address.ts'
import { readyChannel } from '../lib/ready-channel.ts'
import { whileAlive } from '../lib/while-alive.ts'
import { drainTimeLeft, drainTimes } from './drain-times.ts'
import { Control, type ControlOptions } from './control/control.ts'
import type { Failure } from './control/snapshot-client.ts'
import { ConnectionRegistry, type Door } from './io/connection-set.ts'
import { QuotaCounters } from './quotas/quota-counters.ts'
import { quotaHandover } from './quotas/quota-handover.ts'
import { SavedQuotas } from './quotas/saved-quotas.ts'
import { PartnerLimits, type SharedLimits } from './quotas/partner-limits.ts'
import { ListeningSockets, type SocketSource } from './sockets/listening-sockets.ts'
import { ProxyMetrics } from './telemetry/metrics.ts'
import { MetricsOutlets } from './telemetry/metrics-outlets.ts'
import { certsView } from './admin-views.ts'
import type { ProxyIdentity } from './identity/tls.ts'
import { InternalClient } from '../api-client/internal-client.ts'
import { Recorder } from './telemetry/recorder.ts'

/** How long `ready()` waits for an agent that does not respond. */
const agentTimeoutMs = 3000
const pollMs = 25

export interface ProxyOptions {
  /** Id of the registered proxy service, for example `web-sidecar-proxy`. */
  proxyId: string
  agent: AgentAddress
  /** Address of the admin server, which must be loopback. Port 0 selects a free port. If absent, no admin server runs. */
  admin?: { host: string; port: number } | undefined
  /**
   * Directory (mode 0700) that caches the last snapshot and the certificate with its key (mode 0600), so that the proxy can start without
   * the agent. If absent, nothing is stored, except on hosts whose agent is not a server: there the certificate goes to the user's cache
   * directory. An empty string disables that, too.
   */
  cacheDir?: string | undefined
  cachedPlan?: ControlOptions['cachedPlan']
  /** The commands set this. It is off by default, so that a library writes nothing unasked. */
  remembersCluster?: ControlOptions['remembersCluster']
  /** Called after each attempt that fails because the agent does not know the proxy. */
  onUnknown?: (() => void) | undefined
  /** Receives the TTL check updates that the app sends to the admin address. */
  report?: TakeReport | undefined
  /** Listening sockets from a predecessor, systemd or a supervisor. */
  sockets?: SocketSource | undefined
  logger: Logger
}

export interface RunningProxy {
  /**
   * Resolves when the proxy can serve requests: it has a plan and, if it is a sidecar, a certificate; every port is bound; and it has
   * reported its readiness to the agent. Rejects with a MeshError at once if the proxy is not registered or a port is in use, and after 3 s
   * if the agent does not respond. The proxy keeps trying in any case, and `ready()` may be called again.
   */
  ready(): Promise<void>
  /** Resolves when the proxy is ready, however long that takes, and keeps the process alive until then. Rejects if it is closed before. */
  serving(): Promise<void>
  readonly admin?: { port: number } | undefined
  /** The proxy's admin partition. Undefined for the default partition, and until the first plan arrives. */
  readonly partition?: string | undefined
  /** Data for an admin server. */
  readonly status: AdminSource
  /** Descriptors of the listening sockets by name, for a successor. */
  descriptors(): Map<string, number>
  /**
   * Call this before deregistering the proxy. A sole instance asks its clients to leave, and serves new ones until those have left or
   * `limitMs` is nearly over. Any other proxy returns at once. Resolves with the time that is left for `drain`.
   */
  beginDrain(limitMs: number): Promise<number>
  /** Drains the proxy: asks clients to leave, stops accepting, and resolves when no connection is open or after `limitMs`. */
  drain(limitMs?: number): Promise<void>
  /**
   * Ends this proxy's part in a hot restart: stops accepting, asks clients to leave, and resolves when no connection is open or after
   * `limitMs`.
   */
  handOver(limitMs?: number): Promise<void>
  close(): Promise<void>
}

/** The interface of a proxy process, which runs either one proxy or all sidecars of a host. */
export interface ProcessProxy extends Omit<RunningProxy, 'ready' | 'beginDrain'>, Partial<Pick<RunningProxy, 'beginDrain'>> {
  /**
   * Call it with true while the new process of a hot restart starts. No sidecar is added during that time, because the new process would
   * not inherit its sockets.
   */
  setRestarting?(isRestarting: boolean): void
}

export interface SharedOptions {
  /** Set if other sidecars run in this process. */
  shared?: SharedLimits
}

/** A promise that is settled from outside. Its rejection need not be handled. */
class Readiness {
  readonly promise: Promise<void>
  settled = false
  done!: () => void
  fail!: (error: Error) => void

  constructor() {
    this.promise = new Promise((resolve, reject) => {
      this.done = resolve
      this.fail = reject
    })
    const settle = () => {
      this.settled = true
    }
    this.promise.then(settle, settle)
  }
}

/** Resolves when `isWanted` returns false, or when only the end of the drain time is left, which is reserved for the last calls. */
async function acceptWhile(isWanted: () => boolean, beganMs: number, limitMs: number): Promise<void> {
  const endsMs = beganMs + limitMs * drainTimes.soleAcceptFraction
  while (performance.now() < endsMs && isWanted()) await new Promise(resolve => setTimeout(resolve, pollMs))
}

export abstract class ProxyBase implements RunningProxy {
  protected readonly logger: Logger
  protected readonly metrics: ProxyMetrics
  protected readonly recorder: Recorder
  protected readonly control: Control
  protected readonly sockets: ListeningSockets
  protected readonly connections: ConnectionRegistry
  protected readonly quotaCounters: QuotaCounters
  protected readonly partners: PartnerLimits
  protected closed = false
  /** True if the callers will not learn of the deregistration. The proxy then remains their sole instance, and does not wait for them to leave. */
  protected leavesUnannounced = false
  readonly #isShared: boolean
  readonly #admin: ProxyOptions['admin']
  readonly #report: TakeReport | undefined
  readonly #source: SocketSource | undefined
  readonly #outlets: MetricsOutlets
  readonly #tapClient: InternalClient
  readonly #savedQuotas: SavedQuotas | undefined
  readonly #readiness = new Readiness()
  #adminServer: AdminServer | undefined
  #serving = false
  /** True once the proxy has reported its readiness to the agent, or that report has failed. */
  #announced = false
  #draining = false
  #isProcessBusy: (() => boolean) | undefined
  #handedOver = false
  /** Error of the last plan, if it was not fully applied. */
  #planError: Failure | undefined

  constructor(component: string, options: ProxyOptions & SharedOptions & Pick<ControlOptions, 'kind' | 'adapt' | 'linkedIdentities'>) {
    this.logger = options.logger
    const { shared } = options
    this.metrics = new ProxyMetrics(component, shared && options.proxyId)
    this.connections = new ConnectionRegistry(this.metrics.gauges.open)
    this.metrics.limits.logTo(this.logger)
    this.partners = new PartnerLimits(this.metrics, shared)
    this.sockets = new ListeningSockets(options.sockets, shared && this.partners.admitSocket)
    this.sockets.onFailureCleared = () => this.checkReady()
    this.quotaCounters = new QuotaCounters(options.sockets?.siblings)
    if (options.sockets) quotaHandover.add(options.proxyId, this.quotaCounters)
    this.#source = options.sockets
    this.#outlets = new MetricsOutlets({ read: () => this.status.metrics(), sockets: this.sockets, logger: this.logger })
    this.metrics.gauges.unboundOutlet = () => this.#outlets.unboundAddress ?? this.#source?.unboundOutlet?.()
    this.metrics.gauges.freeOutletPort = () => this.#outlets.freePort ?? this.#source?.freeOutletPort?.()
    this.#isShared = shared !== undefined
    this.#admin = options.admin
    this.#report = options.report
    this.#tapClient = new InternalClient(options.agent, { keepAlive: true })
    this.recorder = new Recorder({
      metrics: this.metrics,
      logger: this.logger,
      agent: this.#tapClient,
    })
    this.control = new Control({
      ...options,
      ...(shared && { deletesCache: true }),
      metrics: this.metrics,
      isEnding: () => this.#draining || this.closed,
      onAsks: asks => this.recorder.updateTaps(options.proxyId, asks?.['taps']),
      onChange: (plan, identity) => this.#applyChange(plan, identity),
    })
    this.#savedQuotas = this.control.cache && new SavedQuotas(this.quotaCounters, this.control.cache)
  }

  /** Applies a plan. Resolves after the first attempt to bind each new port. */
  protected abstract apply(plan: Plan, identity: ProxyIdentity | undefined): Promise<void>
  /** Lists the reasons why the proxy is not ready, other than a missing plan. */
  protected abstract missing(): string[]
  protected abstract view(): unknown
  /** Drains the connections that the connection registry cannot drain, such as the callers of a TLS server. */
  protected abstract startDrain(): void
  protected abstract closeServers(): void
  /** Closes the port for callers, in a proxy that also has ports for its own app. */
  protected closePublicPort?(): void

  get status(): AdminSource {
    return {
      metrics: async () => [await this.metrics.read()],
      notReady: () => this.#notReady(),
      plan: () => this.view(),
      certs: () => certsView(this.control),
      report: this.#report,
    }
  }

  get admin(): { port: number } | undefined {
    return this.#adminServer && { port: this.#adminServer.port }
  }

  get self(): Plan['self'] | undefined {
    return this.control.plan?.self
  }

  /** True if the proxy will not become ready until an operator acts. */
  get isBlocked(): boolean {
    return Boolean(this.control.permanentError ?? this.sockets.failures[0] ?? this.#planError)
  }

  /** True if the agent refuses the token or the registration, and there is no cached plan. */
  get isRefused(): boolean {
    return ['permission-denied', 'not-found'].includes(this.control.permanentError?.error.code ?? '')
  }

  get registry(): ProxyMetrics['registry'] {
    return this.metrics.registry
  }

  /** Deletes the cached plan and key of a closed proxy. */
  deleteCache(): void {
    this.control.deleteCache()
  }

  get partition(): string | undefined {
    return this.control.plan?.self.partition
  }

  descriptors(): Map<string, number> {
    return this.sockets.descriptors()
  }

  ready(): Promise<void> {
    const settled = Promise.race([this.served, this.#rejectOnFailure()])
    // The caller may handle the rejection later.
    settled.catch(() => {})
    return settled
  }

  serving(): Promise<void> {
    const served = whileAlive(this.served)
    served.catch(() => {})
    return served
  }

  /** Like `serving()`, but lets the process exit. */
  get served(): Promise<void> {
    return this.#readiness.promise
  }

  async start(): Promise<void> {
    // A successor opens its admin server only when it is ready. Until then, the predecessor answers at that address.
    if (!this.sockets.isSuccessor) await this.#openAdmin()
    this.control.start()
  }

  async beginDrain(limitMs: number, doors?: readonly Door[]): Promise<number> {
    if (!this.#isSole) return limitMs
    const beganMs = performance.now()
    this.#beginStop()
    this.connections.drain(doors)
    this.startDrain()
    const isBusy = this.watchConnections(doors)
    await acceptWhile(() => this.#isSole && isBusy(), beganMs, limitMs)
    return drainTimeLeft(beganMs, limitMs)
  }

  /** A shared process that exits passes `isProcessBusy`, which is true while a connection of any of its sidecars delays that. */
  drain(limitMs: number = drainTimes.drainMs, isProcessBusy?: () => boolean): Promise<void> {
    this.#isProcessBusy = isProcessBusy
    this.connections.drain()
    this.startDrain()
    return this.stopAccepting(() => this.sockets.stop(), limitMs)
  }

  /** Returns a test of whether connections still delay the exit. Later connections do not count, because they are asked to leave. */
  watchConnections(doors?: readonly Door[]): () => boolean {
    return this.connections.watchCurrent(doors)
  }

  #beginStop(): void {
    this.#draining = true
    // After a hot restart, the registration belongs to the successor.
    if (!this.#handedOver) this.control.announceStop()
  }

  get #isSole(): boolean {
    return this.leavesUnannounced || this.self?.isSoleInstance === true
  }

  /** Calls `stop` once clients have left or the accept period is over, then waits for the connections that are still open. */
  protected async stopAccepting(stop: () => void, limitMs: number, doors?: readonly Door[]): Promise<void> {
    const beganMs = performance.now()
    this.#beginStop()
    const accepting = this.leavesUnannounced ? 0 : Math.min(limitMs * drainTimes.acceptFraction, drainTimes.acceptMs)
    await this.connections.whenIdle({ limitMs: accepting, quietMs: drainTimes.quietMs, doors })
    const isBusy = this.watchConnections(doors)
    const isExitDelayed = () => isBusy() || this.#isProcessBusy?.() === true
    await acceptWhile(() => this.#isSole && isExitDelayed(), beganMs, limitMs)
    // The app has no other sidecar for its own calls. A sidecar that is removed from a running shared process has no app any more.
    if (this.closePublicPort && !doors && (!this.#isShared || this.#isProcessBusy)) {
      this.closePublicPort()
      await acceptWhile(isExitDelayed, beganMs, limitMs)
    }
    stop()
    await this.connections.whenIdle({ limitMs: beganMs + limitMs - performance.now(), doors })
    if (limitMs > 0 && !this.closed) this.#warnOfCutCallers()
  }

  #warnOfCutCallers(): void {
    const open = this.connections.size('inbound')
    const self = this.control.plan?.self
    if (open === 0 || self?.kind !== 'sidecar' || self.protocol !== 'tcp') return
    const text =
      'the drain time expired, closing open connections: TCP callers cannot be asked to reconnect. If the app speaks HTTP or gRPC, set Protocol in its service-defaults'
    this.logger.warn({ open }, text)
  }

  /** Like `drain`, but only for the listener directions in `doors`, such as inbound. Other connections continue, and no port is closed. */
  protected async drainOnly(doors: readonly Door[], limitMs: number): Promise<void> {
    this.#draining = true
    this.connections.drain(doors)
    await this.connections.whenIdle({ limitMs, quietMs: drainTimes.quietMs, doors })
  }

  async handOver(limitMs: number = drainTimes.handOverMs): Promise<void> {
    this.#handedOver = true
    this.sockets.handOver()
    this.#outlets.handOver()
    this.connections.drain()
    this.startDrain()
    await this.idle(limitMs)
  }

  /** Resolves when no connection is open, or after `limitMs`. */
  idle(limitMs: number): Promise<void> {
    return this.connections.whenIdle({ limitMs })
  }

  async close(): Promise<void> {
    this.closed = this.recorder.isProxyClosing = true
    this.control.close()
    quotaHandover.delete(this.quotaCounters)
    this.#savedQuotas?.close()
    this.partners.close()
    this.sockets.stop()
    this.closeServers()
    this.#readiness.fail(new MeshError('unavailable', 'the proxy was closed'))
    await Promise.all([this.#adminServer?.close(), this.#outlets.close()])
    await this.recorder.close()
    this.#tapClient.close()
  }

  /** Marks the proxy ready if nothing is missing. Subclasses must call it whenever a condition of readiness may have been met. */
  protected checkReady(): void {
    if (this.#serving || this.#missingParts().length > 0) return
    this.#serving = true
    this.#becomeReady().catch((error: unknown) => this.#readiness.fail(error as Error))
  }

  /**
   * Rejects with the error that keeps the proxy from becoming ready. Earlier failures are retried first, because their cause may have
   * been fixed.
   */
  async #rejectOnFailure(): Promise<void> {
    const sinceMs = performance.now()
    if (!this.#readiness.settled && !this.#serving) {
      this.control.retryNow()
      for (const failure of this.sockets.failures) failure.retryNow()
    }
    while (!this.#readiness.settled) {
      const error = this.#serving ? undefined : this.#blockingError(sinceMs)
      if (error) throw error
      // This timer keeps the process alive for a program that only waits for `ready()`.
      await new Promise(resolve => setTimeout(resolve, pollMs))
    }
    return this.#readiness.promise
  }

  #blockingError(sinceMs: number): MeshError | undefined {
    const failures = [this.control.permanentError, ...this.sockets.failures, this.#planError]
    const found = failures.find(failure => failure !== undefined && failure.beganMs >= sinceMs)
    if (found) return found.error
    return performance.now() - sinceMs < agentTimeoutMs ? undefined : (this.control.pendingError ?? this.#planError?.error)
  }

  async #becomeReady(): Promise<void> {
    readyChannel.publish(undefined)
    await this.control.announceReady()
    this.#announced = true
    if (this.sockets.isSuccessor) await this.#openAdmin()
    this.sockets.settled()
    this.#readiness.done()
  }

  async #openAdmin(): Promise<void> {
    if (!this.#admin || this.#adminServer) return
    this.#adminServer = await startAdminServer(this.#admin, this.status, this.sockets)
  }

  /** Lists the reasons why the proxy is not ready, by the same conditions as `ready()`. */
  #notReady(): string[] {
    if (this.#draining) return ['draining']
    // In a hot restart, still report ready: the new process is ready and about to take over the admin address.
    if (this.#handedOver) return []
    const missing = this.#missingParts()
    return missing.length > 0 || this.#announced ? missing : ['reporting to the agent that the proxy is ready']
  }

  #missingParts(): string[] {
    if (!this.control.plan) return [this.control.problem || 'no snapshot from the agent yet']
    const { leafProblem } = this.control
    // A port that cannot be bound delays readiness only at the first start. It does not make a ready proxy unready. Nor does it hold up the
    // new process of a hot restart, because the old process lacked the port as well.
    const unbound = this.#announced || this.sockets.isSuccessor ? [] : this.sockets.failures
    if (unbound.length > 0) return unbound.map(({ error }) => error.message)
    return leafProblem === undefined ? this.missing() : [`the leaf certificate ${leafProblem}; requesting a new one from the agent`]
  }

  #applyChange(plan: Plan, identity: ProxyIdentity | undefined): void {
    if (this.closed) return
    this.metrics.setSelf(plan.self)
    this.partners.update(plan)
    this.recorder.update(plan)
    this.#applyOutlets(plan.self)
    this.apply(plan, identity)
      .then(() => {
        this.#planError = undefined
        this.checkReady()
      })
      .catch((error: unknown) => {
        this.logger.error({ error: messageOf(error) }, 'failed to apply the plan completely')
        this.#planError = {
          error: new MeshError('internal', `failed to apply the plan completely: ${messageOf(error)}`),
          beganMs: performance.now(),
        }
      })
  }

  #applyOutlets({ service, proxyId, datacenter, metrics }: Plan['self']): void {
    const settings = { service, proxyId, datacenter, metrics }
    if (this.#source?.outlets) this.#source.outlets(settings)
    else this.#outlets.apply(settings)
  }
}
