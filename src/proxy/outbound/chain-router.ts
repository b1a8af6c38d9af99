/**
 * Routes requests by a discovery chain, and remembers which target each resolver uses. mesh/balance/failover.ts selects that target by the
 * health and reachability of its endpoints. Single calls move from there by their results (call-moves.ts).
 */
import type { Logger } from '../../lib/log.ts'
import { firstTarget, followHealth, type FailoverState } from '../../mesh/balance/failover.ts'
import { pointOf, pointSeeds } from '../../mesh/balance/request-hash.ts'
import type { TargetHealth } from '../../mesh/balance/target-health.ts'
import { targetName } from '../../mesh/explain/why-route.ts'
import type { RouteFacts } from '../../mesh/match/http-facts.ts'
import { shown } from '../../mesh/names/service-name.ts'
import { ranks } from '../../mesh/balance/last-resort.ts'
import { isDenial, type ChainPlan } from '../../mesh/plan/plan.ts'
import { avoidanceCauses } from '../../mesh/failures/avoidance.ts'
import { chooseSplit, legsOf, route, type ResolverPlan } from '../../mesh/routing/routing.ts'
import { sharedTimers, type Watched } from '../io/timer-wheel.ts'
import type { Avoided, ProxyMetrics } from '../telemetry/metrics.ts'
import { EndpointLog } from '../upstream/endpoint-log.ts'
import type { Upstream } from '../upstream/upstream.ts'
import { CallMoves, type ResolverTargets } from './call-moves.ts'
import { maxRequestsOf, type HashedCall, type Routed, type Router } from './router.ts'

interface Resolver {
  plan: ResolverPlan
  /** The upstreams of the resolver's targets, in order of preference. Undefined for a target without an upstream in the plan. */
  targets: readonly (Upstream | undefined)[]
  state: FailoverState
  /** The index of the target that got most calls when it was last checked. It differs from `state.current` if calls have left that one. */
  busiest: number
}

export class ChainRouter implements Router, ResolverTargets, Watched {
  readonly moves = new CallMoves(this, (upstream, health) => this.#reportChange(upstream, health))
  readonly #metrics: ProxyMetrics
  readonly #log: EndpointLog
  /** Resolvers by name, so that the selected target survives a new plan. */
  readonly #resolvers = new Map<string, Resolver>()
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
    const gone = new Set(this.#resolvers.keys())
    for (const each of plan.routing.resolvers) {
      gone.delete(each.name)
      const before = this.#resolvers.get(each.name)
      const { state, busiest } = before?.plan.targets.join() === each.targets.join() ? before : { state: firstTarget, busiest: 0 }
      const resolver = { plan: each, targets: each.targets.map(id => upstreams.get(plan.resource.targets[id] ?? '')), state, busiest }
      this.#resolvers.set(each.name, resolver)
      if (resolver.targets.length > 1) this.#metrics.gauges.failover.set(this.#label(each.name), () => this.#findBusiest(each.name))
      this.#findBusiest(each.name)
    }
    for (const name of gone) this.#forget(name)
  }

  route(facts: RouteFacts, call?: HashedCall): Routed | undefined {
    const found = route(this.#plan.routing, facts)
    if (found === undefined) return undefined
    if (found.next.kind === 'resolver') return { route: found, split: undefined, resolver: found.next }
    const { splits, isOfVersions } = found.next
    // The policy is read from the subset's own target, because a failover target may have another one.
    const policy = isOfVersions ? this.#resolvers.get(splits[0]!.resolver.name)?.targets[0]?.plan.hash : undefined
    const split = chooseSplit(found.next, pointOf(policy && call?.userHash(policy), pointSeeds.split))
    return { route: found, split, resolver: split.resolver }
  }

  target({ name }: ResolverPlan): Upstream | undefined {
    const resolver = this.#resolvers.get(name)
    if (resolver === undefined) return undefined
    const { targets, state } = resolver
    if (targets.length < 2 || (state.current === 0 && targets[0]?.reaches === true)) return targets[0]
    const reachable = targets.map(each => each?.reaches === true)
    resolver.state = followHealth(state, reachable, performance.now())
    if (resolver.state.current !== state.current) this.#findBusiest(name)
    return targets[resolver.state.current]
  }

  targets(plan: ResolverPlan): Upstream[] {
    this.target(plan)
    const { targets = [], state = firstTarget } = this.#resolvers.get(plan.name) ?? {}
    return [...targets.slice(state.current), ...targets.slice(0, state.current)].filter(each => each !== undefined)
  }

  isPreferred({ name }: ResolverPlan): boolean {
    return this.#resolvers.get(name)?.state.current === 0
  }

  tcpTarget(plan: ResolverPlan, tried: ReadonlySet<Upstream>): Upstream | undefined {
    const home = tried.size === 0 ? this.target(plan) : undefined
    if (home !== undefined && (!home.lastResort.isActive || isDenial(home.plan))) return home
    const { targets = [] } = this.#resolvers.get(plan.name) ?? {}
    const open = targets.filter((each): each is Upstream => each?.reaches === true && !tried.has(each))
    const [point, nowMs] = [Math.random(), performance.now()]
    const withRank = (rank: number) => open.find(each => !isDenial(each.plan) && each.lastResort.rankFor(point, nowMs) === rank)
    return withRank(ranks.regular) ?? withRank(ranks.returning) ?? home ?? open[0]
  }

  close(): void {
    sharedTimers.delete(this)
    this.#metrics.gauges.avoided.delete(this)
    for (const name of this.#resolvers.keys()) this.#forget(name)
  }

  /** Called periodically while a resolver does not use its preferred target, so that it returns to it even without requests. */
  check(): void {
    for (const name of this.#resolvers.keys()) this.#findBusiest(name)
    if ([...this.#resolvers.values()].every(({ state, busiest }) => state.current === 0 && busiest === 0)) sharedTimers.delete(this)
  }

  /** Returns the index of the target that gets most of a resolver's calls, and counts its changes. */
  #findBusiest(name: string): number {
    const resolver = this.#resolvers.get(name)
    if (resolver === undefined || resolver.targets.length < 2) return 0
    const { plan, targets } = resolver
    const detour = this.moves.detour({ split: undefined, resolver: plan })
    const [before, index] = [resolver.busiest, detour ? targets.indexOf(detour.to.upstream) : resolver.state.current]
    resolver.busiest = index
    if (index > 0 || resolver.state.current > 0) sharedTimers.add(this)
    if (index !== before) this.#metrics.failovers(this.#plan.name, plan.targets[index]!, index > before ? 'over' : 'back').count += 1
    return index
  }

  #reportChange(upstream: Upstream, health: TargetHealth): void {
    const target = shown(upstream.plan.resource)
    const cause = health.isLeft ? causeOf(health) : undefined
    const text = cause
      ? `left the target ${target}: ${avoidanceCauses[cause]}; calls prefer the targets that do better, and trial calls test this one`
      : `the target ${target} has passed its trial calls, and gets its calls back`
    this.#log.warn({ upstream: this.#plan.name, endpoint: target, cause: cause ?? 'returned' }, text)
    this.check()
  }

  /** Lists the targets that would get calls if they worked. */
  #avoided(): Avoided[] {
    const nowMs = performance.now()
    const { name: upstream, resource, routing } = this.#plan
    const found = new Map<string, Avoided>()
    const add = (id: string, cause: Avoided['cause'], nextTrialMs?: number) => {
      const target = resource.chain.targets[id]
      if (target === undefined) return
      const partition = target.peer || target.partition === resource.chain.partition ? undefined : target.partition
      const to = { service: target.service, peer: target.peer ?? '', partition }
      found.set(id, { upstream, target: to, name: targetName(resource.chain, id), cause, nextTrialMs })
    }
    const idOf = ({ name, targets }: ResolverPlan, of: Upstream) => targets[this.#resolvers.get(name)!.targets.indexOf(of)]!
    for (const leg of legsOf(routing)) {
      const detour = this.moves.detour(leg)
      if (detour === undefined) continue
      const home = this.target(leg.resolver)
      if (!home?.reaches) add(leg.resolver.targets[0]!, 'unavailable')
      else if (home.lastResort.isActive) add(idOf(leg.resolver, home), (home.plan.resource.lastResort ?? 'returning') as Avoided['cause'])
      for (const { resolver, upstream: left, health } of detour.left) add(idOf(resolver, left), causeOf(health), health.nextTrialMs(nowMs))
    }
    return [...found.values()]
  }

  #forget(name: string): void {
    this.#resolvers.delete(name)
    this.#metrics.gauges.failover.delete(this.#label(name))
  }

  #label(resolver: string): string {
    return `${this.#plan.name}/${resolver}`
  }
}

function causeOf({ lastFailure }: TargetHealth): 'unanswered' | 'errors' {
  return lastFailure === 'unanswered' ? 'unanswered' : 'errors'
}
