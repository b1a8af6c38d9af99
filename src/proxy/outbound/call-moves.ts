/**
 * Lists the targets that a call may move to, and asks their `TargetHealth` which one gets it. A call may go to the failover targets of its
 * resolver and to those of its split's fallbacks, unless they cannot be reached or are known to deny it. Last resorts come last, and
 * only a call that has reached no app may use one that is not needed.
 */
import { isOutage } from '../../mesh/balance/call-result.ts'
import { ranks } from '../../mesh/balance/last-resort.ts'
import { moveLimits, TargetHealth, type MovableCall, type Sample } from '../../mesh/balance/target-health.ts'
import { isDenial } from '../../mesh/plan/plan.ts'
import { fallbacksOf, type Leg, type ResolverPlan, type SplitPlan } from '../../mesh/routing/routing.ts'
import type { Upstream } from '../upstream/upstream.ts'

export interface Candidate extends Leg {
  upstream: Upstream
  health: TargetHealth
}

export interface RoutedCall extends MovableCall {
  /** The leg that the route and its weights have chosen. */
  readonly configured: Leg
  /** False if this proxy would refuse the call for that target. */
  admits(upstream: Upstream): boolean
}

/** The targets of resolvers, as far as health checks and reachability decide. */
export interface ResolverTargets {
  target(resolver: ResolverPlan): Upstream | undefined
  /** All targets, beginning with the one in use. */
  targets(resolver: ResolverPlan): Upstream[]
  /** True if the target in use is the resolver's own, and not a failover target. */
  isPreferred(resolver: ResolverPlan): boolean
}

type PlacedCall = Omit<RoutedCall, 'isRepeatable'>

const unreachable = TargetHealth.vacated(Infinity)
const lastResort = TargetHealth.vacated(moveLimits.lastResortRate)
/** The call with the highest point is the first to move, and the last to return. */
const firstToMove = 1 - Number.EPSILON
/** The health of every target whose calls must not move. It gets no samples. */
const pinned = new TargetHealth()
const noOthers: readonly TargetHealth[] = []

export class CallMoves {
  readonly #resolvers: ResolverTargets
  readonly #onChange: (upstream: Upstream, health: TargetHealth) => void
  readonly #health = new WeakMap<Upstream, TargetHealth>()

  /** `onChange` is called when a target is left, and when it returns. */
  constructor(resolvers: ResolverTargets, onChange: (upstream: Upstream, health: TargetHealth) => void) {
    this.#resolvers = resolvers
    this.#onChange = onChange
  }

  healthOf(upstream: Upstream): TargetHealth {
    if (upstream.plan.outlier.enforcingPercent === 0) return pinned
    return this.#health.getOrInsertComputed(upstream, newHealth)
  }

  /** Returns the target for the first attempt of a call, or undefined if the call stays at its home. */
  place(call: RoutedCall, nowMs: number): Candidate | undefined {
    const preferred = this.#preferredToHome(call, nowMs)
    const relief = preferred && choose(lastResort, preferred, call, nowMs)
    if (relief) return relief
    const home = this.#homeOf(call.configured)
    return home.keptWithoutTrials === 1 ? undefined : choose(home, this.#needed(call), call, nowMs)
  }

  /** Returns a target whose calls succeed, for a call that has failed at `from` and at the targets in `tried`. */
  working(call: RoutedCall, from: Pick<Candidate, 'split' | 'upstream'>, tried: ReadonlySet<Upstream> | undefined): Candidate | undefined {
    if (this.healthOf(from.upstream) === pinned) return undefined
    return untried(this.#needed(call), from.split, tried).find(
      ({ upstream, health }) => upstream !== from.upstream && health.works && health.hasRoomFor(call),
    )
  }

  /** Returns any further target for a call that has reached no app. Only another split's target may lack the room for it. */
  reachable(call: RoutedCall, from: SplitPlan | undefined, tried: ReadonlySet<Upstream>): Candidate | undefined {
    const { configured } = call
    const open = untried(this.#candidates(call), from, tried).filter(
      ({ split, health }) => split === configured.split || health.hasRoomFor(call),
    )
    if (open.length > 0) return open.find(({ health }) => health.works) ?? open[0]
    // A peer's report of a denial may be stale, so that peer decides about a call that has no other target.
    const upstream = this.#resolvers.targets(configured.resolver).find(each => each.reaches && !tried.has(each))
    return upstream && { ...configured, upstream, health: this.healthOf(upstream) }
  }

  record(call: RoutedCall, upstream: Upstream, sample: Sample): void {
    const health = this.healthOf(upstream)
    if (health === pinned) return
    const wasLeft = health.isLeft
    health.record(sample, isOutage(sample.result) ? this.#needed(call).map(each => each.health) : noOthers)
    if (health.isLeft !== wasLeft) this.#onChange(upstream, health)
  }

  /** If most calls of a leg leave their home, returns where they go, and the left targets that they pass over. */
  detour(configured: Leg): { to: Candidate; left: Candidate[] } | undefined {
    const [call, nowMs] = [{ configured, admits: () => true, point: firstToMove }, performance.now()]
    const preferred = this.#preferredToHome(call, nowMs)
    const relief = preferred && detourFrom(lastResort, preferred)
    const home = this.#homeOf(configured)
    return relief ?? (home.isLeft ? detourFrom(home, this.#needed(call)) : undefined)
  }

  /** If the home of a call is a last resort, lists the candidates with a lower rank. */
  #preferredToHome(call: PlacedCall, nowMs: number): Candidate[] | undefined {
    const { resolver } = call.configured
    const home = this.#resolvers.target(resolver)
    if (home?.lastResort.isActive !== true || this.#isDenied(resolver)) return undefined
    const rankAt = (upstream: Upstream) => upstream.lastResort.rankFor(call.point, nowMs)
    const homeRank = rankAt(home)
    if (homeRank === ranks.regular) return undefined
    return this.#candidates(call)
      .filter(({ upstream }) => rankAt(upstream) < homeRank)
      .sort((a, b) => rankAt(a.upstream) - rankAt(b.upstream))
  }

  #homeOf({ split, resolver }: Leg): TargetHealth {
    const upstream = this.#resolvers.target(resolver)
    if (this.#isDenied(resolver)) return pinned
    if (upstream?.reaches === true && !isDenial(upstream.plan)) return this.healthOf(upstream)
    return split?.fallbacks === undefined ? pinned : unreachable
  }

  /** The denial of a resolver's own target is a decision and no fault, so its calls must not go to another split. */
  #isDenied(resolver: ResolverPlan): boolean {
    return isDenial(this.#resolvers.target(resolver)?.plan) && this.#resolvers.isPreferred(resolver)
  }

  /** Lists the candidates, without the last resorts if a regular target can serve the call. A home needs no room for its own calls. */
  #needed(call: PlacedCall): Candidate[] {
    const all = this.#candidates(call)
    const regular = all.filter(({ upstream }) => rankOf(upstream) === 0)
    if (regular.length === all.length) return all
    const home = this.#resolvers.target(call.configured.resolver)
    return regular.some(({ upstream, health }) => health.sparesLastResorts && (upstream === home || health.hasRoomFor(call)))
      ? regular
      : all
  }

  #candidates(call: Pick<RoutedCall, 'configured' | 'admits'>): Candidate[] {
    const { configured } = call
    const fallbacks = configured.split && !this.#isDenied(configured.resolver) ? fallbacksOf(configured.split, Math.random()) : []
    const found = new Map<Upstream, Candidate>()
    for (const { split, resolver } of [configured, ...fallbacks.map(each => ({ split: each, resolver: each.resolver }))]) {
      for (const upstream of this.#resolvers.targets(resolver)) {
        if (found.has(upstream) || !upstream.reaches || isDenial(upstream.plan) || !call.admits(upstream)) continue
        found.set(upstream, { split, resolver, upstream, health: this.healthOf(upstream) })
      }
    }
    return [...found.values()].sort((a, b) => rankOf(a.upstream) - rankOf(b.upstream))
  }
}

/** Sorts last resorts behind the other targets. */
function rankOf({ plan }: Upstream): number {
  return plan.resource.lastResort === undefined ? 0 : 1
}

function untried(candidates: readonly Candidate[], from: SplitPlan | undefined, tried: ReadonlySet<Upstream> | undefined): Candidate[] {
  return candidates.filter(({ split, upstream }) => hasSameHead(split, from) && !tried?.has(upstream))
}

function choose(home: TargetHealth, candidates: readonly Candidate[], call: RoutedCall, nowMs: number): Candidate | undefined {
  const isRepeatable = call.isRepeatable && candidates.every(({ split }) => hasSameHead(split, call.configured.split))
  const chosen = TargetHealth.choose(withHome(home, candidates), { point: call.point, isRepeatable }, nowMs)
  return chosen === home ? undefined : candidates.find(({ health }) => health === chosen)
}

function detourFrom(home: TargetHealth, candidates: readonly Candidate[]): { to: Candidate; left: Candidate[] } | undefined {
  const chosen = TargetHealth.better(withHome(home, candidates), firstToMove)
  const at = candidates.findIndex(({ health }) => health === chosen)
  return at < 0 ? undefined : { to: candidates[at]!, left: candidates.slice(0, at).filter(({ health }) => health.isLeft) }
}

const newHealth = () => new TargetHealth()

function withHome(home: TargetHealth, candidates: readonly Candidate[]): TargetHealth[] {
  return [home, ...candidates.map(({ health }) => health).filter(health => health !== home)]
}

/** A request's head is edited before its first attempt, so later ones can move only between splits that edit nothing. */
function hasSameHead(one: SplitPlan | undefined, other: SplitPlan | undefined): boolean {
  return one === other || (one?.requestHeaders === undefined && other?.requestHeaders === undefined)
}
