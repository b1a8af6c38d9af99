/** Chooses the upstream for each request: the single upstream of the name that the app called, or a target of that name's discovery chain. */
import { plainRoute, type Leg, type ResolverPlan, type RoutePlan } from '../../mesh/routing/routing.ts'
import type { RequestHash } from '../../mesh/balance/request-hash.ts'
import type { RouteFacts } from '../../mesh/match/http-facts.ts'
import type { Upstream } from '../upstream/upstream.ts'
import type { CallMoves } from './call-moves.ts'

/** The route, split and resolver that apply to a request. */
export interface Routed extends Leg {
  route: RoutePlan
}

/** The request that is being routed. */
export interface HashedCall {
  /** Hashes the header, cookie or query parameter of a policy. The client's address is left out, because it differs between proxies. */
  userHash(policy: RequestHash): number | undefined
}

export interface Router {
  /** The highest limit on concurrent requests among the router's upstreams. */
  readonly maxRequests: number
  /** Selects the route, split and resolver for a request. Undefined when no route matches. */
  route(facts: RouteFacts, call?: HashedCall): Routed | undefined
  /** The target in use, by health checks and reachability. */
  target(resolver: ResolverPlan): Upstream | undefined
  /** The target for a TCP connection that has failed at the targets in `tried`. */
  tcpTarget(resolver: ResolverPlan, tried: ReadonlySet<Upstream>): Upstream | undefined
  /** Moves requests to other targets and splits. Absent if the name has only one upstream. */
  readonly moves?: CallMoves
}

const onlyResolver: ResolverPlan = { kind: 'resolver', entry: '', name: '', targets: [] }
const onlyRoute: Routed = { route: plainRoute(onlyResolver), split: undefined, resolver: onlyResolver }

/** The router for connections whose upstream has left the plan. Their requests are answered 503. */
export const noRouter: Router = { maxRequests: 0, route: () => onlyRoute, target: () => undefined, tcpTarget: () => undefined }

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

  tcpTarget(_resolver: ResolverPlan, tried: ReadonlySet<Upstream>): Upstream | undefined {
    return tried.size === 0 ? this.target() : undefined
  }
}

export function maxRequestsOf(upstream: Upstream | undefined): number {
  return upstream?.plan.limits.maxConcurrentRequests ?? 0
}
