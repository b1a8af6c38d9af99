/**
 * The lifecycle of one sidecar in a shared process. While another process has its public port, it is on standby: it requests no certificate
 * and binds nothing. Its failures never affect the other sidecars.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { hostPort } from '../../lib/net/address.ts'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import type { HostSidecar, HostSidecars } from '../../wire/proxies/host-sidecars.ts'
import { defaultMaxConnections } from '../quotas/descriptors.ts'
import type { Sidecar } from '../sidecar.ts'
import type { PortState } from '../sockets/listening-sockets.ts'
import type { ServiceTokens } from './service-tokens.ts'
import type { SocketScope, SocketScopes } from './socket-scopes.ts'

export interface HostParts {
  tokens: ServiceTokens
  scopes: SocketScopes
  cacheDir: string | undefined
  cachedPlan: boolean | undefined
  /** The value of `--max-connections`, which replaces the limit that the agent lists. */
  maxConnections: number | undefined
  logger: Logger
  /** Removed sidecars that are still draining. */
  draining: ReadonlySet<HostedSidecar>
}

/**
 * Before a sidecar on standby takes over its port, the port must stay free for as long as it was in use, up to `takeOverMs`. The other
 * proxy may only be restarting.
 */
const times = { probeMs: 500, takeOverMs: 15_000, pollMs: 100, startMs: 20_000 } as const

export class HostedSidecar {
  entry: HostSidecar
  sidecar: Sidecar | undefined
  /**
   * Resolves when the sidecar serves, is on standby or has failed. In a hot restart, a sidecar that the predecessor serves must be serving
   * here, too, unless the agent refuses it.
   */
  readonly settled: Promise<void>
  readonly logger: Logger
  readonly #parts: HostParts
  #settle!: () => void
  #scope: SocketScope | undefined
  #problem = 'starting'
  #isInherited = false
  #isUnknown = false
  #isStopping = false

  constructor(entry: HostSidecar, parts: HostParts) {
    this.entry = entry
    this.#parts = parts
    this.logger = parts.logger.child({ proxy: entry.proxyId })
    this.settled = new Promise(resolve => (this.#settle = resolve))
    void this.#start()
      .catch((error: unknown) => {
        this.#problem = messageOf(error)
        if (!this.#isStopping)
          this.logger.error({ problem: this.#problem }, 'this sidecar failed to start; fix the cause, then hot-restart')
      })
      .then(this.#settle)
  }

  /** True if the old process of a hot restart serves this sidecar but the agent refuses it in this process, so the restart will stop it. */
  get isLostByRestart(): boolean {
    return this.#isInherited && this.sidecar?.isRefused === true
  }

  update(entry: HostSidecar): void {
    if (entry.httpProxyPort !== this.entry.httpProxyPort) this.sidecar?.setHttpProxy(httpProxyOf(entry))
    this.entry = entry
    this.#isUnknown = false
  }

  /**
   * Returns true if this sidecar must be removed, given that the agent's list of sidecars lacks it. A running sidecar is kept if it may be
   * missing only because a token has lost its permissions, or a server has lost its data.
   */
  isRemovedBy({ isComplete, trustDomain }: HostSidecars): boolean {
    const self = this.sidecar?.self
    if (self === undefined || self.deregistered) return true
    return (isComplete || this.#isUnknown) && (self.trustDomain === (trustDomain ?? self.trustDomain) || self.isTemporary === true)
  }

  async notReady(): Promise<string[]> {
    return (await this.sidecar?.status.notReady()) ?? [this.#problem]
  }

  async stop(how: 'drain' | 'handOver', limitMs: number | undefined, isProcessBusy?: () => boolean): Promise<void> {
    this.#isStopping = true
    await this.sidecar?.[how](limitMs, isProcessBusy)
  }

  async close(): Promise<void> {
    this.#isStopping = true
    await this.sidecar?.close()
    this.#scope?.close()
  }

  async #start(): Promise<void> {
    const { tokens, scopes, cacheDir, cachedPlan, maxConnections, draining } = this.#parts
    const { proxyId } = this.entry
    // Make a removed sidecar with the same id or port release its ports now, or it would answer this sidecar's health check. Its open
    // connections keep draining.
    for (const other of draining) if (other.#blocks(this.entry)) await other.sidecar?.drain(0)
    // Imported on demand, which keeps the data plane out of the bundle of other commands.
    const loaded = await import('../sidecar.ts')
    const isInherited = (this.#isInherited = (await this.#awaitPort()) === 'inherited')
    if (this.#isStopping) return
    this.#scope = scopes.open(proxyId, isInherited)
    const sidecar = (this.sidecar = new loaded.Sidecar({
      proxyId,
      cacheDir,
      cachedPlan,
      remembersCluster: true,
      agent: tokens.agentFor(() => this.entry.service),
      httpProxy: httpProxyOf(this.entry),
      sockets: this.#scope,
      logger: this.logger,
      shared: { maxConnections: () => maxConnections ?? this.entry.maxConnections ?? defaultMaxConnections },
      onUnknown: () => (this.#isUnknown = true),
    }))
    await sidecar.start()
    let isPending = true
    void sidecar.served
      .then(
        () => this.logger.info('sidecar is ready'),
        () => {},
      )
      .then(() => (isPending = false))
    // Wait longer than `ready()` does, because many sidecars queue at the CA's rate limit.
    const endMs = performance.now() + times.startMs
    const isStarting = () => isPending && !sidecar.isBlocked && performance.now() < endMs
    while (isStarting()) await delay(times.pollMs)
    if (!isPending) return
    const isAwaited = () => isPending && isInherited && !sidecar.isRefused
    const text = isAwaited() ? 'the hot restart waits for this sidecar' : 'this sidecar is not ready; retrying'
    this.logger.warn({ problem: (await this.notReady()).join('; ') }, text)
    while (isAwaited()) await delay(times.pollMs)
  }

  async #awaitPort(): Promise<PortState> {
    const { scopes } = this.#parts
    for (let holdMs = 0; !this.#isStopping; await delay(times.probeMs, undefined, { ref: false })) {
      const { proxyId, listen } = this.entry
      const state = await scopes.publicPortState(proxyId, listen)
      if (state !== 'taken') {
        holdMs -= times.probeMs
        if (holdMs <= 0) return state
        continue
      }
      this.#problem = `on standby, because ${hostPort(listen.address, listen.port)} is in use`
      const advice = 'if another proxy serves this sidecar, set isthmus_dedicated = true in its Proxy.Config; otherwise free the port'
      if (holdMs === 0) this.logger.warn(`${this.#problem}: ${advice}`)
      holdMs = Math.min(holdMs + times.probeMs, times.takeOverMs)
      this.#settle()
    }
    return 'taken'
  }

  #blocks({ proxyId, listen }: HostSidecar): boolean {
    return proxyId === this.entry.proxyId || listen.port === this.entry.listen.port
  }
}

function httpProxyOf({ httpProxyPort: port }: HostSidecar) {
  return port === undefined ? undefined : { host: '127.0.0.1', port }
}
