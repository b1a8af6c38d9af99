/**
 * Holds the upstreams and chains of a plan, and the router of each name. Objects are reused as long as the plan has them. An upstream that has left the
 * plan is closed after 10 s, so that requests can end: its last endpoint may be draining. It is closed at once if its cluster is trusted no longer.
 */
import type { Logger } from '../../lib/log.ts'
import { RoundRobin } from '../../mesh/balance/round-robin.ts'
import type { ChainPlan, UpstreamPlan } from '../../mesh/plan.ts'
import type { Self } from '../../mesh/snapshot.ts'
import type { Http2Limits } from '../http2/limits.ts'
import type { ProxyMetrics } from '../metrics.ts'
import { ClientContexts, type ProxyIdentity } from '../identity/tls.ts'
import { Upstream } from '../upstream/upstream.ts'
import { ChainRouter, SingleRoute, type Router } from './router.ts'

/** Time for requests in progress to an upstream that has left the plan. */
export const drainMs = 10_000

export interface RoutedPlan {
  self: Pick<Self, 'outgoingTls' | 'outageToleranceMs'>
  upstreams: ReadonlyMap<string, UpstreamPlan>
  chains: ReadonlyMap<string, ChainPlan>
  /** By realm. */
  roots: ReadonlyMap<string, unknown>
}

interface Held {
  upstream: Upstream
  router: Router
}

export class Upstreams {
  readonly #metrics: ProxyMetrics
  readonly #logger: Logger | undefined
  readonly #http2Limits: Http2Limits
  readonly #contexts = new ClientContexts()
  readonly #held = new Map<string, Held>()
  readonly #chains = new Map<string, ChainRouter>()
  /** Upstreams that have left the plan and wait for their requests to end. */
  readonly #draining = new Set<Held>()
  #outageToleranceMs: number | undefined

  constructor(metrics: ProxyMetrics, http2Limits: Http2Limits, logger?: Logger) {
    this.#metrics = metrics
    this.#logger = logger
    this.#http2Limits = http2Limits
  }

  get all(): Upstream[] {
    return [...this.#held.values()].map(held => held.upstream)
  }

  router(name: string): Router | undefined {
    return this.#chains.get(name) ?? this.#held.get(name)?.router
  }

  /** Applies a new plan or leaf. The caller calls the returned function once all connections use the new routers. */
  update(plan: RoutedPlan, identity: ProxyIdentity): () => void {
    this.#contexts.setLimits(plan.self.outgoingTls)
    this.#outageToleranceMs = plan.self.outageToleranceMs
    const gone: Held[] = []
    for (const [name, held] of this.#held) {
      const next = plan.upstreams.get(name)
      if (next !== undefined && next.resource.protocol === held.upstream.plan.resource.protocol) continue
      this.#held.delete(name)
      // Another protocol needs a new upstream. The old one is closed first, because both have the same name in the metrics.
      if (next !== undefined) held.upstream.close()
      else gone.push(held)
    }
    for (const [name, upstream] of plan.upstreams) this.#updateUpstream(name, upstream, identity)
    this.#updateChains(plan.chains)
    return () => {
      for (const held of gone) {
        if (plan.roots.has(held.upstream.plan.realm)) this.#drain(held, identity)
        else held.upstream.close()
      }
    }
  }

  close(): void {
    for (const chain of this.#chains.values()) chain.close()
    for (const held of [...this.#held.values(), ...this.#draining]) held.upstream.close()
    this.#chains.clear()
    this.#held.clear()
    this.#draining.clear()
  }

  #updateUpstream(name: string, plan: UpstreamPlan, identity: ProxyIdentity): void {
    const known = this.#held.get(name)
    if (known) return known.upstream.update(plan, identity)
    const parts = { contexts: this.#contexts, metrics: this.#metrics, logger: this.#logger, http2Limits: this.#http2Limits }
    const upstream = new Upstream(plan, identity, { ...parts, outageToleranceMs: () => this.#outageToleranceMs })
    this.#held.set(name, { upstream, router: new SingleRoute(upstream) })
  }

  #updateChains(chains: ReadonlyMap<string, ChainPlan>): void {
    for (const [name, chain] of this.#chains) {
      if (chains.has(name)) continue
      this.#chains.delete(name)
      chain.close()
    }
    const upstreams = new Map([...this.#held].map(([name, held]) => [name, held.upstream]))
    for (const [name, plan] of chains) {
      const chain = this.#chains.get(name)
      if (chain) chain.update(plan, upstreams)
      else this.#chains.set(name, new ChainRouter(plan, upstreams, this.#metrics))
    }
  }

  #drain(held: Held, identity: ProxyIdentity): void {
    const { upstream } = held
    upstream.update({ ...upstream.plan, endpoints: [], picker: new RoundRobin([]) }, identity)
    this.#draining.add(held)
    setTimeout(() => {
      if (this.#draining.delete(held)) upstream.close({ hasSuccessor: this.#held.has(upstream.plan.name) })
    }, drainMs).unref()
  }
}
