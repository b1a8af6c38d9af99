/** Flattens the compiled routing of a name into the routes that a partner's request can take, one for each route, split and target. */
import type { RouteMatch } from '../config/routing-entry.ts'
import type { DiscoveryChain } from '../routing/discovery-chain.ts'
import { isOwnTarget } from '../routing/exported.ts'
import { compileRouting, type ResolverPlan, type RoutePlan, type RoutingPlan, type SplitPlan } from '../routing/routing.ts'

export interface PartnerRoute {
  /** The local service at the end of the route. Empty if the route leaves the cluster, where a partner's call cannot follow. */
  target: string
  match: RouteMatch
  isFailover: boolean
  /** True if the target gets another path or other headers than the caller has sent. */
  editsRequests: boolean
  /** Undefined for a name without a chain. */
  plan?: { routing: RoutingPlan; route: RoutePlan; split: SplitPlan | undefined } | undefined
}

const flattened = new WeakMap<DiscoveryChain, PartnerRoute[]>()

export function routesOf(name: string, chain: DiscoveryChain | undefined): PartnerRoute[] {
  if (chain === undefined) return [{ target: name, match: {}, isFailover: false, editsRequests: false }]
  if (!flattened.has(chain)) flattened.set(chain, [...flatten(chain)])
  return flattened.get(chain)!
}

function* flatten(chain: DiscoveryChain): Generator<PartnerRoute> {
  const routing = compileRouting(chain, [])
  const isLocal = ({ resolver }: SplitPlan) => {
    const target = chain.targets[resolver.targets[0] ?? '']
    return target !== undefined && isOwnTarget(target, chain)
  }
  for (const [index, route] of routing.routes.entries()) {
    const match = chain.nodes[chain.startNode]!.routes?.[index]!.definition.match?.http ?? {}
    for (const split of route.next.kind === 'split' ? route.next.splits : [undefined]) {
      // The requests of a split that leaves the cluster go to its fallbacks here, which have routes of their own.
      if (split && !isLocal(split) && split.fallbacks?.some(isLocal)) continue
      const editsRequests = Boolean(route.rewrite ?? route.requestHeaders ?? split?.requestHeaders)
      for (const [rank, id] of (split?.resolver ?? (route.next as ResolverPlan)).targets.entries()) {
        const found = chain.targets[id]
        const target = found && isOwnTarget(found, chain) ? found.service : ''
        yield { target, match, isFailover: rank > 0, editsRequests, plan: { routing, route, split } }
        if (rank === 0 && target === '') break
      }
    }
    if (matchesAll(match)) return
  }
}

function matchesAll({ pathExact, pathPrefix, pathRegex, methods, header, queryParam }: RouteMatch): boolean {
  return (pathPrefix || '/') === '/' && [pathExact, pathRegex, methods, header, queryParam].every(each => !each?.length)
}

type Match = Pick<RouteMatch, 'pathExact' | 'pathPrefix' | 'methods'>

/** Returns false only if the methods or paths prove that no request matches both. */
export function mayMatchBoth(one: Match, other: Match): boolean {
  if (one.methods?.length && other.methods?.length && !one.methods.some(each => other.methods!.includes(each))) return false
  const [a, b] = [one, other].map(each => (each.pathExact || each.pathPrefix || '').toLowerCase()) as [string, string]
  // A path with escapes has several spellings.
  return a.startsWith(b) || b.startsWith(a) || (a + b).includes('%')
}
