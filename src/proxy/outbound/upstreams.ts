/**
 * Holds the upstreams and chains of a plan, and the router of each name. Objects are reused as long as the plan has them. An upstream that has left the
 * plan is closed when its requests have ended, or at once if its cluster is trusted no longer or its import is withdrawn.
 */
import { changedKeys } from '../../lib/collections/map-versions.ts'
import type { Logger } from '../../lib/log.ts'
import { RecentMap } from '../../lib/collections/recent-map.ts'
import { mayImport } from '../../mesh/authorization/imports.ts'
import type { ChainPlan, UpstreamPlan } from '../../mesh/plan/plan.ts'
import { names, type Self } from '../../mesh/snapshot/snapshot.ts'
import type { Http2Limits } from '../http2/limits.ts'
import type { ProxyMetrics } from '../telemetry/metrics.ts'
import { ClientContexts, type ProxyIdentity } from '../identity/tls.ts'
import { Upstream } from '../upstream/upstream.ts'
import type { DialerParts } from '../upstream/upstream-dialer.ts'
import { HeldUpstream } from './held-upstream.ts'
import { ChainRouter } from './chain-router.ts'
import { remainingTunnels } from './remaining-tunnels.ts'
import type { Router } from './router.ts'
import { retireLimits } from '../io/retire.ts'

export interface RoutedPlan {
  self: Pick<Self, 'service' | 'imports' | 'outgoingTls' | 'outageToleranceMs'>
  upstreams: ReadonlyMap<string, UpstreamPlan>
  chains: ReadonlyMap<string, ChainPlan>
  /** The names that the proxy has subscribed to. Absent or empty unless it calls by name. */
  names?: ReadonlyMap<string, unknown>
  /** CA roots by realm (trust domain and partition). */
  roots: ReadonlyMap<string, { pems: readonly string[] }>
}

/** Limits how many upstreams without a listener keep idle connections to gateways open, because each costs memory, timers and pings. */
export const byNameLimits = { warmUpstreams: 32 }

/** The upstreams of a plan that has at most this many are created at once, so that no request waits for that. */
const maxEagerUpstreams = 32

/**
 * True if the existing upstream can serve the new plan. Another protocol needs a new upstream. So does a redirect away from a peer's
 * service, whose import may be withdrawn while its connections drain.
 */
function isSameTarget({ resource: before }: UpstreamPlan, { resource: now }: UpstreamPlan): boolean {
  return before.protocol === now.protocol && (before.peer === '' || before.service === now.service)
}

type Budgets = Pick<DialerParts, 'cpuBudget' | 'partners'>

export class Upstreams {
  readonly #metrics: ProxyMetrics
  readonly #logger: Logger | undefined
  readonly #http2Limits: Http2Limits
  readonly #budgets: Budgets
  readonly #contexts = new ClientContexts()
  readonly #held = new Map<string, HeldUpstream>()
  readonly #chains = new Map<string, ChainRouter>()
  /** Upstreams that have left the plan and wait for their requests to end. */
  readonly #draining = new Map<HeldUpstream, NodeJS.Timeout>()
  readonly #recentlyUsed = new RecentMap<true>(byNameLimits.warmUpstreams)
  #outageToleranceMs: number | undefined
  #applied: { plan: RoutedPlan; identity: ProxyIdentity } | undefined

  constructor(metrics: ProxyMetrics, http2Limits: Http2Limits, logger?: Logger, { cpuBudget, partners }: Budgets = {}) {
    this.#budgets = { cpuBudget, partners }
    this.#metrics = metrics
    this.#logger = logger
    this.#http2Limits = http2Limits
  }

  /** The upstreams that may have connections. */
  get created(): Upstream[] {
    const all: Upstream[] = []
    this.#held.forEach(({ created }) => created && all.push(created))
    return all
  }

  router(name: string): Router | undefined {
    return this.#chains.get(name) ?? this.#held.get(name)?.router
  }

  /**
   * Applies a new plan or leaf certificate. The caller must call the returned function once all connections use the new routers; it drains
   * the removed upstreams.
   */
  update(plan: RoutedPlan, identity: ProxyIdentity): () => void {
    this.#metrics.gauges.remainingTunnels.set(this, () =>
      [...this.#chains.values()].flatMap(chain => remainingTunnels(chain, name => this.#held.get(name)?.created)),
    )
    this.#contexts.setLimits(plan.self.outgoingTls)
    this.#outageToleranceMs = plan.self.outageToleranceMs
    for (const held of this.#draining.keys()) this.#drain(held, plan, identity)
    const before = this.#applied
    // If this update throws, the next one checks every upstream.
    this.#applied = undefined
    const changed = new Set(before ? changedKeys(before.plan.upstreams, plan.upstreams) : [...plan.upstreams.keys(), ...this.#held.keys()])
    const gone: HeldUpstream[] = []
    for (const name of changed) {
      const [held, next] = [this.#held.get(name), plan.upstreams.get(name)]
      if (held === undefined || (next !== undefined && isSameTarget(held.plan, next))) continue
      this.#held.delete(name)
      // Retire the old upstream before its replacement is created, because both have the same name in the metrics.
      if (next !== undefined) this.#drain(held, plan, identity)
      else gone.push(held)
    }
    const hasSameTls = before?.identity === identity && before.plan.self.outgoingTls === plan.self.outgoingTls
    for (const name of hasSameTls ? changed : plan.upstreams.keys()) {
      const upstream = plan.upstreams.get(name)
      if (upstream) this.#updateUpstream(name, upstream, identity)
    }
    if (this.#held.size <= maxEagerUpstreams) for (const held of this.#held.values()) held.use()
    this.#updateChains(plan.chains, before?.plan.chains, changed)
    this.#applied = { plan, identity }
    return () => {
      for (const held of gone) this.#drain(held, plan, identity)
    }
  }

  close(): void {
    this.#metrics.gauges.remainingTunnels.delete(this)
    for (const chain of this.#chains.values()) chain.close()
    for (const held of [...this.#held.values(), ...this.#draining.keys()]) this.#close(held)
    this.#chains.clear()
    this.#held.clear()
    this.#applied = undefined
  }

  #updateUpstream(name: string, plan: UpstreamPlan, identity: ProxyIdentity): void {
    const known = this.#held.get(name)
    if (known) known.update(plan, identity)
    else this.#held.set(name, new HeldUpstream(plan, identity, (...current) => this.#create(name, ...current)))
  }

  #create(name: string, plan: UpstreamPlan, identity: ProxyIdentity): Upstream {
    const parts = { contexts: this.#contexts, metrics: this.#metrics, logger: this.#logger, http2Limits: this.#http2Limits }
    return new Upstream(plan, identity, {
      ...parts,
      ...this.#budgets,
      outageToleranceMs: () => this.#outageToleranceMs,
      staysWarm: wasUsed => this.#staysWarm(name, wasUsed),
    })
  }

  #staysWarm(name: string, wasUsed: boolean): boolean {
    const plan = this.#applied?.plan
    if (!plan?.names?.size) return true
    const dialled = plan.chains.get(names.dialledOf(name)) ?? plan.upstreams.get(name)
    if (dialled?.resource.listen) return true
    if (wasUsed) this.#recentlyUsed.set(name, true)
    return this.#recentlyUsed.has(name)
  }

  #updateChains(chains: RoutedPlan['chains'], before: RoutedPlan['chains'] | undefined, changedTargets: ReadonlySet<string>): void {
    for (const [name, chain] of this.#chains) {
      if (chains.has(name)) continue
      this.#chains.delete(name)
      chain.close()
    }
    const upstreams = { get: (name: string) => this.#held.get(name)?.use() }
    for (const [name, plan] of chains) {
      const chain = this.#chains.get(name)
      if (!chain) this.#chains.set(name, new ChainRouter(plan, upstreams, this.#metrics, this.#logger))
      else if (plan !== before?.get(name) || Object.values(plan.resource.targets).some(each => changedTargets.has(each)))
        chain.update(plan, upstreams)
    }
  }

  #drain(held: HeldUpstream, { roots, self }: RoutedPlan, identity: ProxyIdentity): void {
    const upstream = held.created
    if (upstream === undefined) return held.close()
    const trusted = roots.get(upstream.plan.realm)
    const { service, peer } = upstream.plan.resource
    if (trusted === undefined || !mayImport(self.imports ?? [], self.service, service, peer)) return this.#close(held)
    upstream.retire(identity, trusted.pems)
    if (this.#draining.has(held)) return
    const endsMs = performance.now() + retireLimits.requestsMs
    const check = () => {
      if (!upstream.hasRequests || performance.now() >= endsMs) this.#close(held)
    }
    this.#draining.set(held, setInterval(check, retireLimits.connectionMs).unref())
  }

  #close(held: HeldUpstream): void {
    clearInterval(this.#draining.get(held))
    this.#draining.delete(held)
    held.close()
  }
}
