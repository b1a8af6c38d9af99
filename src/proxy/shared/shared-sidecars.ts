/**
 * `isthmus sidecar --all`: runs an ordinary sidecar for each registration of a host, and presents them as one proxy to the process and its
 * admin server. The sidecars share no key, listener, connection pool or quota.
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { MeshError } from '../../lib/errors.ts'
import { logInternalError } from '../../lib/internal-error.ts'
import { createRegistry, Gauge, type MetricsJson } from '../../lib/metrics.ts'
import type { HostSidecars } from '../../wire/proxies/host-sidecars.ts'
import { startAdminServer, type AdminServer, type AdminSource } from '../admin.ts'
import type { ProcessProxy, ProxyOptions } from '../proxy-base.ts'
import { ListeningSockets, scopedName, type SocketSource } from '../sockets/listening-sockets.ts'
import { HostedSidecar, type HostParts } from './hosted-sidecar.ts'
import { metricsText } from './metrics-text.ts'
import { ServiceTokens } from './service-tokens.ts'
import { SidecarList } from './sidecar-list.ts'
import { SocketScopes } from './socket-scopes.ts'

export interface SharedSidecarsOptions extends Pick<ProxyOptions, 'agent' | 'admin' | 'cacheDir' | 'cachedPlan' | 'logger'> {
  sockets: SocketSource
  tokenDir: string | undefined
  maxConnections: number | undefined
  /** Drain time of a sidecar that was deregistered. */
  drainMs: number
}

export class SharedSidecars implements ProcessProxy {
  admin: AdminServer | undefined
  readonly #options: SharedSidecarsOptions
  readonly #parts: HostParts
  readonly #list: SidecarList
  readonly #adminSockets: ListeningSockets
  readonly #hosted = new Map<string, HostedSidecar>()
  readonly #draining = new Set<HostedSidecar>()
  readonly #stopping = new AbortController()
  readonly #registry = createRegistry('sidecar')
  readonly #serving: Promise<void>
  #isRestarting = false
  #onFirstList!: () => void
  #state: 'starting' | 'serving' | 'draining' = 'starting'

  static async start(options: SharedSidecarsOptions): Promise<SharedSidecars> {
    const shared = new SharedSidecars(options)
    if (!options.sockets.succeeds) await shared.#openAdmin()
    void shared.#list.follow(shared.#stopping.signal)
    return shared
  }

  private constructor(options: SharedSidecarsOptions) {
    const { sockets, cacheDir, cachedPlan, logger, maxConnections } = (this.#options = options)
    const tokens = new ServiceTokens(options.agent, options.tokenDir)
    this.#parts = { tokens, scopes: new SocketScopes(sockets), cacheDir, cachedPlan, maxConnections, logger, draining: this.#draining }
    this.#list = new SidecarList({ tokens, cacheDir, logger, onList: list => this.#reconcile(list) })
    this.#adminSockets = new ListeningSockets(sockets)
    this.#serving = new Promise<void>(resolve => (this.#onFirstList = resolve)).then(() => this.#becomeReady())
    this.#serving.catch(() => {})
    const ready: Gauge = new Gauge({
      name: 'isthmus_sidecar_ready',
      help: '1 if this process serves the sidecar, else 0.',
      labelNames: ['service', 'proxy'],
      aggregator: 'min',
      registers: [this.#registry],
      collect: async () => {
        ready.reset()
        for (const [proxy, each] of this.#hosted)
          ready.set({ service: each.entry.service, proxy }, Number((await each.notReady()).length === 0))
      },
    })
  }

  /** Resolves when the process is ready. A sidecar that cannot start does not delay this. */
  serving(): Promise<void> {
    return this.#serving
  }

  get status(): AdminSource {
    const view = (name: 'plan' | 'certs') => (id?: string) =>
      id === undefined
        ? Object.fromEntries([...this.#hosted].map(([proxyId, { sidecar }]) => [proxyId, sidecar?.status[name]() ?? null]))
        : (this.#find(id)?.sidecar?.status[name]() ?? null)
    return {
      metrics: async id => (id === undefined ? [await this.#allMetrics()] : (this.#find(id)?.sidecar?.status.metrics() ?? [])),
      metricsText: () => metricsText([this.#registry, ...[...this.#hosted.values()].flatMap(each => each.sidecar?.registry ?? [])]),
      notReady: id => {
        const { problem } = this.#list
        if (id !== undefined) return this.#find(id)?.notReady() ?? [problem || `${id} has no sidecar on this host, or a dedicated one`]
        return { starting: [problem || 'starting the sidecars'], serving: [], draining: ['draining'] }[this.#state]
      },
      plan: view('plan'),
      certs: view('certs'),
    }
  }

  descriptors(): Map<string, number> {
    const all = this.#adminSockets.descriptors()
    for (const [proxyId, { sidecar }] of this.#hosted)
      for (const [name, fd] of sidecar?.descriptors() ?? []) all.set(scopedName(proxyId, name), fd)
    return all
  }

  /** While a hot restart is in progress, no new sidecars are started. If it fails, the next list from the agent adds the skipped ones. */
  setRestarting(isRestarting: boolean): void {
    this.#isRestarting = isRestarting
  }

  drain(limitMs?: number): Promise<void> {
    this.#state = 'draining'
    const tests = [...this.#hosted.values(), ...this.#draining].flatMap(each => each.sidecar?.watchConnections() ?? [])
    return this.#stopAll(each => each.stop('drain', limitMs, () => tests.some(isBusy => isBusy())))
  }

  handOver(limitMs?: number): Promise<void> {
    this.#adminSockets.handOver()
    // Close each sidecar as soon as it has drained: one long connection must not keep the snapshot streams of all sidecars open.
    return this.#stopAll(each => each.stop('handOver', limitMs).then(() => each.close()))
  }

  async close(): Promise<void> {
    await Promise.all([this.#stopAll(each => each.close()), this.admin?.close()])
  }

  async #stopAll(stop: (each: HostedSidecar) => Promise<void>): Promise<void> {
    this.#stopping.abort()
    await Promise.all([...this.#hosted.values(), ...this.#draining].map(stop))
  }

  #find(id: string): HostedSidecar | undefined {
    return this.#hosted.get(id) ?? [...this.#hosted.values()].find(({ entry }) => entry.serviceId === id)
  }

  #reconcile(list: HostSidecars): void {
    const listed = new Map(list.sidecars.map(each => [each.proxyId, each]))
    for (const [proxyId, each] of this.#hosted) {
      if (listed.get(proxyId)?.isDedicated ?? each.isRemovedBy(list))
        this.#remove(each).catch((error: unknown) => logInternalError(each.logger, error, 'removing a sidecar'))
    }
    for (const [proxyId, entry] of listed) {
      const known = this.#hosted.get(proxyId)
      if (known) known.update(entry)
      else if (!entry.isDedicated && !this.#isRestarting) this.#hosted.set(proxyId, new HostedSidecar(entry, this.#parts))
    }
    if (!this.#isRestarting) this.#list.save([...this.#hosted.values()].map(each => each.entry))
    if (list.isComplete || listed.size > 0) this.#onFirstList()
  }

  async #remove(hosted: HostedSidecar): Promise<void> {
    const { proxyId } = hosted.entry
    hosted.logger.info('sidecar was removed; draining it')
    this.#hosted.delete(proxyId)
    this.#draining.add(hosted)
    await hosted.stop('drain', this.#options.drainMs)
    await hosted.close()
    this.#draining.delete(hosted)
    if (!this.#hosted.has(proxyId)) hosted.sidecar?.deleteCache()
  }

  async #becomeReady(): Promise<void> {
    await Promise.all([...this.#hosted.values()].map(each => each.settled))
    await this.#acceptLosses()
    if (this.#stopping.signal.aborted) throw new MeshError('unavailable', 'the proxy was closed')
    this.#state = 'serving'
    await this.#openAdmin()
    this.#adminSockets.settled()
  }

  /**
   * Decides whether a hot restart may proceed although the agent refuses some sidecars. One deleted token must not block the others. If
   * most tokens are refused, the fault is probably the host's, and the restart waits.
   */
  async #acceptLosses(): Promise<void> {
    const started = [...this.#hosted.values()].filter(each => each.sidecar)
    const lost = started.filter(each => each.isLostByRestart)
    if (lost.length > started.length / 2) {
      this.#options.logger.error('the hot restart waits, because the agent refuses most sidecars: check their tokens')
      await Promise.allSettled(lost.map(each => each.sidecar!.served))
    } else for (const { logger } of lost) logger.error('the hot restart stops this sidecar, because the agent refuses it: check its token')
  }

  async #openAdmin(): Promise<void> {
    const { admin } = this.#options
    if (admin) this.admin ??= await startAdminServer(admin, this.status, this.#adminSockets)
  }

  /** Collects the metrics of all sidecars. It yields to the event loop after each one, so that requests are not stalled. */
  async #allMetrics(): Promise<MetricsJson> {
    const all = await this.#registry.getMetricsAsJSON()
    for (const { sidecar } of this.#hosted.values()) {
      all.push(...((await sidecar?.status.metrics()) ?? []).flat().filter(({ values }) => values.length > 0))
      await nextTurn()
    }
    return all
  }
}
