/**
 * Routes requests by a discovery chain, and remembers which target each resolver uses. mesh/balance/leaving.ts selects that target by the
 * health and reachability of its endpoints, and by how its calls end. A split whose targets cannot serve gives its requests to its heirs.
 */
import type { Logger } from '../../lib/log.ts'
import { firstTarget, type FailoverState } from '../../mesh/balance/failover.ts'
import { chooseTarget, dueTrial, goodStanding, isMissed, type Candidate } from '../../mesh/balance/leaving.ts'
import { failuresToLeave, TargetHealth } from '../../mesh/balance/target-health.ts'
import { targetName } from '../../mesh/explain/why-route.ts'
import type { RouteFacts } from '../../mesh/match/http-facts.ts'
import { shown } from '../../mesh/names/service-name.ts'
import { isDenial, type ChainPlan } from '../../mesh/plan/plan.ts'
import { avoidanceCauses } from '../../mesh/failures/avoidance.ts'
import { chooseHeir, chooseSplit, route, type ResolverPlan, type SplitPlan } from '../../mesh/routing/routing.ts'
import { sharedTimers, type Watched } from '../io/timer-wheel.ts'
import type { Avoided, ProxyMetrics } from '../telemetry/metrics.ts'
import { EndpointLog } from '../upstream/endpoint-log.ts'
import type { Upstream } from '../upstream/upstream.ts'
import { maxRequestsOf, type Routed, type Router } from './router.ts'

interface Resolver {
  plan: ResolverPlan
  /** The upstreams of the resolver's targets, in order of preference. Undefined for a target without an upstream in the plan. */
  targets: readonly (Upstream | undefined)[]
  state: FailoverState
}

export class ChainRouter implements Router, Watched {
  readonly #metrics: ProxyMetrics
  readonly #log: EndpointLog
  /** Resolvers by name, so that the selected target survives a new plan. */
  readonly #resolvers = new Map<string, Resolver>()
  /** The health of the targets whose calls could go to another target or split. */
  #health = new Map<Upstream, TargetHealth>()
  /** The splits that have heirs. */
  #splits: readonly SplitPlan[] = []
  #plan: ChainPlan

  constructor(plan: ChainPlan, upstreams: Pick<ReadonlyMap<string, Upstream>, 'get'>, metrics: ProxyMetrics, logger?: Logger) {
    this.#plan = plan
    this.#metrics = metrics
    this.#log = new EndpointLog(logger)
    metrics.gauges.avoided.set(this, () => this.#avoided())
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
    const splits = plan.routing.routes.flatMap(({ next }) => (next.kind === 'split' ? next.splits : []))
    this.#splits = splits.filter(split => split.heirs?.some(heir => heir !== split))
    const withHeirs = new Set(this.#splits.map(({ resolver }) => resolver))
    const formerHealth = this.#health
    this.#health = new Map()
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
      for (const upstream of resolver.targets.length > 1 || withHeirs.has(each) ? resolver.targets : []) {
        if (upstream && maxFailuresOf(upstream) < Infinity)
          this.#health.set(upstream, formerHealth.get(upstream) ?? this.#newHealth(upstream))
      }
      if (resolver.targets.length > 1) this.#metrics.gauges.failover.set(this.#label(each.name), () => this.#currentTarget(each.name))
      this.#updateTarget(resolver)
    }
    for (const name of gone) this.#forget(name)
  }

  route(facts: RouteFacts): Routed | undefined {
    const found = route(this.#plan.routing, facts)
    if (found === undefined) return undefined
    if (found.next.kind === 'resolver') return { route: found, split: undefined, resolver: found.next }
    const chosen = chooseSplit(found.next, Math.random())
    const keepsCall = chosen.heirs === undefined || !this.#givesUpWeight(chosen) || this.#dueTrial(chosen.resolver, performance.now())
    const split = keepsCall ? chosen : (chooseHeir(this.#heirsOf(chosen), Math.random()) ?? chosen)
    return { route: found, split, resolver: split.resolver }
  }

  target({ name }: ResolverPlan): Upstream | undefined {
    const resolver = this.#resolvers.get(name)
    if (resolver === undefined) return undefined
    const [first] = resolver.targets
    // Fast path: the preferred target is in use and serves.
    if (resolver.state.current === 0 && (resolver.targets.length === 1 || this.#serves(first))) return first
    this.#updateTarget(resolver)
    return resolver.targets[resolver.state.current]
  }

  takeTrial(resolver: ResolverPlan, nowMs: number): Upstream | undefined {
    const upstream = this.#dueTrial(resolver, nowMs)
    if (upstream) this.#health.get(upstream)!.beginTrial(nowMs)
    return upstream
  }

  failover({ name }: ResolverPlan, tried: ReadonlySet<Upstream>): Upstream | undefined {
    const untried = this.#resolvers.get(name)?.targets.filter(each => each !== undefined && !tried.has(each)) ?? []
    return untried.find(each => this.#serves(each)) ?? untried.find(each => each!.reaches)
  }

  /** The request's head is already edited, so it can move only between splits that change no request header. */
  heir({ route: taken, split }: Routed, tried: ReadonlySet<Upstream>): Routed | undefined {
    if (split?.heirs === undefined || split.requestHeaders !== undefined || isDenial(this.target(split.resolver)?.plan)) return undefined
    const isOpen = (heir: SplitPlan) => heir.requestHeaders === undefined && !tried.has(this.target(heir.resolver)!)
    const heir = chooseHeir(this.#heirsOf(split).filter(isOpen), Math.random())
    return heir && { route: taken, split: heir, resolver: heir.resolver }
  }

  healthOf(upstream: Upstream): TargetHealth | undefined {
    return this.#health.get(upstream)
  }

  close(): void {
    sharedTimers.delete(this)
    this.#metrics.gauges.avoided.delete(this)
    for (const name of this.#resolvers.keys()) this.#forget(name)
  }

  /** Called periodically while a resolver does not use its preferred target, so that it returns to it even without requests. */
  check(): void {
    for (const resolver of this.#resolvers.values()) this.#updateTarget(resolver)
    if ([...this.#resolvers.values()].every(({ state }) => state.current === 0)) sharedTimers.delete(this)
  }

  #serves(upstream: Upstream | undefined): boolean {
    return upstream !== undefined && upstream.reaches && this.#health.get(upstream)?.standing.left === undefined
  }

  /** A denial is a decision and no fault, so its calls must not go elsewhere. */
  #givesUpWeight({ resolver }: SplitPlan): boolean {
    const upstream = this.target(resolver)
    return !this.#serves(upstream) && !isDenial(upstream?.plan)
  }

  /** Returns the heirs that serve. If none does and the split cannot even be reached, those that respond at all are better than it. */
  #heirsOf(split: SplitPlan): SplitPlan[] {
    const heirsWhere = (test: (upstream: Upstream | undefined) => boolean) =>
      split.heirs!.filter(({ resolver }) => test(this.target(resolver)) && !isDenial(this.target(resolver)?.plan))
    const reaches = (upstream: Upstream | undefined) => upstream?.reaches === true
    const serving = heirsWhere(upstream => this.#serves(upstream))
    return serving.length > 0 || reaches(this.target(split.resolver)) ? serving : heirsWhere(reaches)
  }

  #dueTrial({ name }: ResolverPlan, nowMs: number): Upstream | undefined {
    const resolver = this.#resolvers.get(name)
    if (resolver === undefined || this.#health.size === 0) return undefined
    const { targets, state } = resolver
    if (state.current === 0 && this.#serves(targets[0])) return undefined
    return targets[dueTrial(this.#candidatesOf(resolver), state.current, nowMs)]
  }

  #candidatesOf({ targets }: Resolver): Candidate[] {
    return targets.map(each => ({ reaches: each?.reaches === true, standing: (each && this.#health.get(each)?.standing) ?? goodStanding }))
  }

  #updateTarget(resolver: Resolver): void {
    if (resolver.targets.length < 2) return
    const before = resolver.state.current
    resolver.state = chooseTarget(resolver.state, this.#candidatesOf(resolver), performance.now())
    const { current } = resolver.state
    if (current > 0) sharedTimers.add(this)
    if (current === before) return
    this.#metrics.failovers(this.#plan.name, resolver.plan.targets[current]!, current > before ? 'over' : 'back').count += 1
  }

  #newHealth(upstream: Upstream): TargetHealth {
    const logChange = () => {
      const cause = health.standing.left?.cause
      const target = shown(upstream.plan.resource)
      const text = cause
        ? `left the target ${target}: ${avoidanceCauses[cause]}; calls prefer the other targets, and trial calls test this one`
        : `the target ${target} has passed its trial calls, and gets its calls back`
      this.#log.warn({ upstream: this.#plan.name, endpoint: target, cause: cause ?? 'returned' }, text)
    }
    const health = new TargetHealth(() => maxFailuresOf(upstream), logChange)
    return health
  }

  /** Lists the targets that would get calls if they worked. */
  #avoided(): Avoided[] {
    const nowMs = performance.now()
    const { name: upstream, resource } = this.#plan
    const found = new Map<string, Avoided>()
    const add = (id: string, cause: Avoided['cause'], nextTrialMs?: number) => {
      const target = resource.chain.targets[id]
      if (target === undefined) return
      const partition = target.peer || target.partition === resource.chain.partition ? undefined : target.partition
      const to = { service: target.service, peer: target.peer ?? '', partition }
      found.set(id, { upstream, target: to, name: targetName(resource.chain, id), cause, nextTrialMs })
    }
    const inherited = new Set(
      this.#splits.filter(split => this.#givesUpWeight(split) && this.#heirsOf(split).length > 0).map(split => split.resolver),
    )
    for (const resolver of inherited) if (!this.target(resolver)?.reaches) add(resolver.targets[0]!, 'unavailable')
    for (const resolver of this.#health.size > 0 ? this.#resolvers.values() : []) {
      this.#updateTarget(resolver)
      const { plan, state } = resolver
      const candidates = this.#candidatesOf(resolver)
      for (const [at, { standing }] of candidates.entries()) {
        // If all targets are left, the current one still gets the calls.
        if (!isMissed(candidates, at, state.current) || (at === state.current && !inherited.has(plan))) continue
        add(plan.targets[at]!, standing.left!.cause, Math.max(0, standing.left!.trialAtMs - nowMs))
      }
    }
    return [...found.values()]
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

function maxFailuresOf({ plan }: Upstream): number {
  return failuresToLeave(plan.outlier, plan.instances ?? plan.picker.size)
}
