/**
 * Chooses the upstream for each request: the single upstream of the name that the app called, or a target of that name's discovery chain. A
 * `ChainRouter` remembers which target each resolver uses. mesh/balance/failover.ts selects that target by the health and reachability of
 * its endpoints.
 */
import { sharedTimers, type Watched } from '../io/timer-wheel.ts'
import { firstTarget, followHealth, type FailoverState } from '../../mesh/balance/failover.ts'
import type { ChainPlan } from '../../mesh/plan/plan.ts'
import { chooseSplit, plainRoute, route, type SplitPlan, type ResolverPlan, type RoutePlan } from '../../mesh/routing/routing.ts'
import type { RouteFacts } from '../../mesh/match/http-facts.ts'
import type { ProxyMetrics } from '../telemetry/metrics.ts'
import type { Upstream } from '../upstream/upstream.ts'

/** The route, split and resolver that apply to a request. */
export interface Routed {
  route: RoutePlan
  split: SplitPlan | undefined
  resolver: ResolverPlan
}

export interface Router {
  /** The highest limit on concurrent requests among the router's upstreams. */
  readonly maxRequests: number
  /** Selects the route, split and resolver for a request. Undefined when no route matches. */
  route(facts: RouteFacts): Routed | undefined
  /** The target in use. Undefined if none can be reached. */
  target(resolver: ResolverPlan): Upstream | undefined
  /** The next reachable target, in order of preference, that was not tried yet. */
  failover(resolver: ResolverPlan, tried: ReadonlySet<Upstream>): Upstream | undefined
}

const onlyResolver: ResolverPlan = { kind: 'resolver', entry: '', name: '', targets: [] }
const onlyRoute: Routed = { route: plainRoute(onlyResolver), split: undefined, resolver: onlyResolver }

/** The router for connections whose upstream has left the plan. Their requests are answered 503. */
export const noRouter: Router = { maxRequests: 0, route: () => onlyRoute, target: () => undefined, failover: () => undefined }

/** Routes to a single upstream, for names without a discovery chain. */
export class SingleRoute implements Router {
  readonly #upstream: { use(): Upstream | undefined }

  constructor(upstream: { use(): Upstream | undefined }) {
    this.#upstream = upstream
  }

  get maxRequests(): number {
    return maxRequestsOf(this.#upstream.use())
  }

  route(): Routed {
    return onlyRoute
  }

  target(): Upstream | undefined {
    return this.#upstream.use()
  }

  failover(): undefined {
    return undefined
  }
}

function maxRequestsOf(upstream: Upstream | undefined): number {
  return upstream?.plan.limits.maxConcurrentRequests ?? 0
}

interface Resolver {
  plan: ResolverPlan
  /** The upstreams of the resolver's targets, in order of preference. Undefined for a target without an upstream in the plan. */
  targets: readonly (Upstream | undefined)[]
  state: FailoverState
}

export class ChainRouter implements Router, Watched {
  readonly #metrics: ProxyMetrics
  /** Resolvers by name, so that the selected target survives a new plan. */
  readonly #resolvers = new Map<string, Resolver>()
  #plan: ChainPlan

  constructor(plan: ChainPlan, upstreams: Pick<ReadonlyMap<string, Upstream>, 'get'>, metrics: ProxyMetrics) {
    this.#plan = plan
    this.#metrics = metrics
    this.update(plan, upstreams)
  }

  get plan(): ChainPlan {
    return this.#plan
  }

  get maxRequests(): number {
    return Math.max(0, ...[...this.#resolvers.values()].flatMap(({ targets }) => targets.map(maxRequestsOf)))
  }

  /** `upstreams` is keyed by the name of the resource. */
  update(plan: ChainPlan, upstreams: Pick<ReadonlyMap<string, Upstream>, 'get'>): void {
    this.#plan = plan
    const { gauges } = this.#metrics
    const gone = new Set(this.#resolvers.keys())
    for (const each of plan.routing.resolvers) {
      gone.delete(each.name)
      const before = this.#resolvers.get(each.name)
      const same = before !== undefined && before.plan.targets.join() === each.targets.join()
      const resolver: Resolver = {
        plan: each,
        targets: each.targets.map(id => upstreams.get(plan.resource.targets[id] ?? '')),
        state: same ? before.state : firstTarget,
      }
      this.#resolvers.set(each.name, resolver)
      if (resolver.targets.length > 1) gauges.failover.set(this.#label(each.name), () => this.#currentTarget(each.name))
      this.#updateTarget(resolver)
    }
    for (const name of gone) this.#forget(name)
  }

  route(facts: RouteFacts): Routed | undefined {
    const found = route(this.#plan.routing, facts)
    if (found === undefined) return undefined
    if (found.next.kind === 'resolver') return { route: found, split: undefined, resolver: found.next }
    const split = chooseSplit(found.next, Math.random())
    return { route: found, split, resolver: split.resolver }
  }

  target({ name }: ResolverPlan): Upstream | undefined {
    const resolver = this.#resolvers.get(name)
    if (resolver === undefined) return undefined
    const [first] = resolver.targets
    // Fast path: the preferred target is in use and can be reached.
    if (resolver.state.current === 0 && (resolver.targets.length === 1 || (first !== undefined && first.reaches))) return first
    this.#updateTarget(resolver)
    return resolver.targets[resolver.state.current]
  }

  failover({ name }: ResolverPlan, tried: ReadonlySet<Upstream>): Upstream | undefined {
    const left = this.#resolvers.get(name)?.targets.filter(each => each !== undefined && !tried.has(each)) ?? []
    return left.find(each => each!.reaches)
  }

  close(): void {
    sharedTimers.delete(this)
    for (const name of this.#resolvers.keys()) this.#forget(name)
  }

  /** Called periodically while a resolver does not use its preferred target, so that it returns to it even without requests. */
  check(): void {
    for (const resolver of this.#resolvers.values()) this.#updateTarget(resolver)
    if ([...this.#resolvers.values()].every(({ state }) => state.current === 0)) sharedTimers.delete(this)
  }

  #updateTarget(resolver: Resolver): void {
    if (resolver.targets.length < 2) return
    const usable = resolver.targets.map(each => each !== undefined && each.reaches)
    const before = resolver.state.current
    resolver.state = followHealth(resolver.state, usable, performance.now())
    const { current } = resolver.state
    if (current > 0) sharedTimers.add(this)
    if (current === before) return
    this.#metrics.failovers(this.#plan.name, resolver.plan.targets[current]!, current > before ? 'over' : 'back').count += 1
  }

  /** The index of the current target, for the gauge. Health is checked first, because there may have been no request since it changed. */
  #currentTarget(name: string): number {
    const resolver = this.#resolvers.get(name)
    if (resolver === undefined) return 0
    this.#updateTarget(resolver)
    return resolver.state.current
  }

  #forget(name: string): void {
    this.#resolvers.delete(name)
    this.#metrics.gauges.failover.delete(this.#label(name))
  }

  #label(resolver: string): string {
    return `${this.#plan.name}/${resolver}`
  }
}
