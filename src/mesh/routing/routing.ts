/**
 * Compiles a discovery chain for routing requests: `route` applies the router, `chooseSplit` the splitter, and balance/failover.ts chooses
 * among a resolver's targets. Each step records the config entry that it came from. Everything is prepared when the plan is compiled, so
 * that routing allocates nothing.
 */
import { defaultRetryLimits, type RetryLimits } from './balance-settings.ts'
import type { ChainNode, DiscoveryChain } from './discovery-chain.ts'
import { compileHeaderEdit, compileRequestEdit, type HeaderEdit } from '../match/header-edit.ts'
import { byteString } from '../match/path.ts'
import { pathText, sentLength } from '../match/text.ts'
import { isSameName } from '../names/service-name.ts'
import { subsetAt } from './offered-subsets.ts'
import { noRoute, RouteTable } from './route-table.ts'
import type { RouteFacts } from '../match/http-facts.ts'
import { plannedTimeout, scaledWeight, type RouteDestination, type RouteMatch } from '../config/routing-entry.ts'

/** Maximum number of retries, whatever the entry demands. Consul and Envoy have no such limit. */
export const routeLimits = { mostRetries: 10 } as const

export interface ResolverPlan {
  kind: 'resolver'
  /** The config entry, such as `service-resolver/fo`; empty if there is none. */
  entry: string
  name: string
  /** Ids of targets in the chain, the preferred one first. */
  targets: readonly string[]
}

export interface SplitPlan {
  /** The config entry and the split's index in it, such as `service-splitter/sp[0]`. */
  entry: string
  /** Config entries that were followed before and after this split. */
  via: readonly string[]
  requestHeaders: HeaderEdit | undefined
  responseHeaders: HeaderEdit | undefined
  resolver: ResolverPlan
  /** Set if the split leads to a subset of the chain's own service. */
  subset: string | undefined
  /** In hundredths of a percent. */
  weight: number
  /** The splits that take over this one's calls while it cannot serve (split-fallbacks.ts). It may be among them. */
  fallbacks: readonly SplitPlan[] | undefined
}

export interface SplitterPlan {
  kind: 'split'
  /** Cumulative weight at the end of each split, in hundredths of a percent. The last one equals `total`. */
  ends: readonly number[]
  total: number
  splits: readonly SplitPlan[]
  /** True if the splits lead to several subsets of one service, so that the service's hash policy chooses among them. */
  isOfVersions: boolean
}

export interface RoutePlan {
  /** The config entry and the route's index in it, such as `service-router/rt[1]`; empty without a router. */
  entry: string
  via: readonly string[]
  rewrite: Rewrite | undefined
  requestHeaders: HeaderEdit | undefined
  responseHeaders: HeaderEdit | undefined
  /** Request timeout that replaces the proxy's default. */
  timeoutMs: number | undefined
  /** Maximum time without data in either direction. */
  idleTimeoutMs: number | undefined
  retry: RetryLimits | undefined
  /** The configured number of retries, which may exceed the limit. */
  retriesAsked: number
  next: SplitterPlan | ResolverPlan
}

export interface Rewrite {
  /** Length of the prefix to replace; Infinity for the whole path. */
  length: number
  to: string
}

export interface RoutingPlan {
  /** The route matcher; undefined if there is no router, so that all requests use the only route. */
  table: RouteTable | undefined
  routes: readonly RoutePlan[]
  resolvers: readonly ResolverPlan[]
}

export function compileRouting(chain: DiscoveryChain, problems: string[]): RoutingPlan {
  const resolvers = new Map<string, ResolverPlan>()
  const start = chain.nodes[chain.startNode]
  if (start === undefined) {
    problems.push(`the chain has no node ${chain.startNode}: all its requests are answered with 404`)
    return { table: undefined, routes: [], resolvers: [] }
  }
  const nextOf = (key: string) => compileNext(chain, key, resolvers, problems)
  const routes = start.routes
    ? start.routes.map((route, i) => compileRoute(`service-router/${chain.serviceName}[${i}]`, route, nextOf(route.nextNode), problems))
    : [{ ...plainRoute(nextOf(chain.startNode)), via: chain.startVia, timeoutMs: plannedTimeout(start.resolver?.requestTimeoutMs) }]
  // The last route is every router's implicit default, so it has no index in the entry.
  if (start.routes && routes.length > 0) routes[routes.length - 1]!.entry = `service-router/${chain.serviceName}`
  const table =
    start.routes &&
    new RouteTable(
      start.routes.map(({ definition }) => definition.match?.http),
      problems,
    )
  return { table, routes, resolvers: [...resolvers.values()] }
}

/** The route that a request takes; undefined when none matches. */
export function route({ table, routes }: RoutingPlan, facts: RouteFacts): RoutePlan | undefined {
  if (table === undefined) return routes[0]
  const index = table.match(facts)
  return index === noRoute ? undefined : routes[index]
}

/** A resolver, and the split that has led to it. */
export interface Leg {
  split: SplitPlan | undefined
  resolver: ResolverPlan
}

export function legsOf({ routes }: RoutingPlan): Leg[] {
  return routes.flatMap(({ next }): Leg[] =>
    next.kind === 'split' ? next.splits.map(split => ({ split, resolver: split.resolver })) : [{ split: undefined, resolver: next }],
  )
}

/** Returns the split for a number in [0, 1). Of two splits, the one whose weight rises keeps all of its numbers. */
export function chooseSplit({ ends, total, splits }: SplitterPlan, point: number): SplitPlan {
  const at = point * total
  let i = 0
  while (i < ends.length - 1 && at >= ends[i]!) i += 1
  return splits[i]!
}

/** Returns the fallbacks of a split. A random number in [0, 1) chooses the first by their weights, and the others follow in turn. */
export function fallbacksOf(split: SplitPlan, point: number): SplitPlan[] {
  const others = split.fallbacks?.filter(each => each !== split) ?? []
  let left = point * others.reduce((sum, { weight }) => sum + weight, 0)
  const first = others.findIndex(({ weight }) => (left -= weight) < 0)
  return [...others.slice(first), ...others.slice(0, first)]
}

/** Replaces the prefix of a path and keeps the query. A double slash at the joint becomes a single one. */
export function rewritten({ length, to }: Rewrite, target: string, path: string): string {
  const rest = target.slice(sentLength(path, length))
  if (to.endsWith('/') && rest.startsWith('/')) return to + rest.slice(1)
  const made = to + rest
  return made.startsWith('/') ? made : `/${made}`
}

type Definition = NonNullable<ChainNode['routes']>[number]

function compileRoute(entry: string, { definition, via }: Definition, next: SplitterPlan | ResolverPlan, problems: string[]): RoutePlan {
  const { match, destination = {} } = definition
  return {
    ...plainRoute(next),
    entry,
    via,
    rewrite: rewriteOf(match?.http ?? {}, destination.prefixRewrite ?? ''),
    requestHeaders: compileRequestEdit(destination.requestHeaders, problems),
    responseHeaders: compileHeaderEdit(destination.responseHeaders, problems),
    ...limitsOf(destination),
    retriesAsked: destination.numRetries ?? 0,
  }
}

export type RequestLimits = Pick<RoutePlan, 'timeoutMs' | 'idleTimeoutMs' | 'retry'>

export function limitsOf(destination: RouteDestination): RequestLimits {
  const { requestTimeoutMs, idleTimeoutMs } = destination
  return { timeoutMs: plannedTimeout(requestTimeoutMs), idleTimeoutMs: plannedTimeout(idleTimeoutMs), retry: retryOf(destination) }
}

/** A route that changes nothing. */
export function plainRoute(next: SplitterPlan | ResolverPlan): RoutePlan {
  return {
    entry: '',
    via: [],
    rewrite: undefined,
    requestHeaders: undefined,
    responseHeaders: undefined,
    timeoutMs: undefined,
    idleTimeoutMs: undefined,
    retry: undefined,
    retriesAsked: 0,
    next,
  }
}

function rewriteOf({ pathExact, pathPrefix }: RouteMatch, to: string): Rewrite | undefined {
  if (to === '') return undefined
  return { length: pathExact ? Infinity : pathText(byteString(pathPrefix ?? '')).length, to }
}

/** Envoy's retry conditions that cover an attempt without a response: a reset or a per-try timeout. */
export const noResponseConditions: ReadonlySet<string> = new Set(['5xx', 'gateway-error', 'reset'])

/** Response statuses for Envoy's retry conditions. */
const statusesOf: Record<string, readonly number[]> = {
  '5xx': Array.from({ length: 100 }, (_, i) => 500 + i),
  'gateway-error': [502, 503, 504],
  'retriable-4xx': [409],
}

/** gRPC statuses for Envoy's retry conditions. */
const grpcStatusesOf: Record<string, number> = {
  cancelled: 1,
  'deadline-exceeded': 4,
  'resource-exhausted': 8,
  internal: 13,
  unavailable: 14,
}

function retryOf(destination: RouteDestination): RetryLimits | undefined {
  const { numRetries = 0, retryOnConnectFailure = false, retryOn = [], retryOnStatusCodes = [], perTryTimeoutMs = 0 } = destination
  const hasConditions = retryOnConnectFailure || retryOn.length > 0 || retryOnStatusCodes.length > 0
  if (numRetries === 0 && perTryTimeoutMs === 0 && !hasConditions) return undefined
  const statuses = new Set([...retryOn.flatMap(condition => statusesOf[condition] ?? []), ...retryOnStatusCodes])
  const retries = Math.min(numRetries || 1, routeLimits.mostRetries)
  const grpcStatuses = retryOn.flatMap(condition => grpcStatusesOf[condition] ?? [])
  const onNoResponse = retryOn.some(condition => noResponseConditions.has(condition))
  return { ...defaultRetryLimits, retries, perTryMs: perTryTimeoutMs, statuses: [...statuses], grpcStatuses, onNoResponse }
}

/** Stands in for a missing node of an incomplete chain, so that only the requests that reach it fail. */
const noResolver: ResolverPlan = { kind: 'resolver', entry: '', name: '', targets: [] }

function compileNext(
  chain: DiscoveryChain,
  key: string,
  resolvers: Map<string, ResolverPlan>,
  problems: string[],
): SplitterPlan | ResolverPlan {
  const node = chain.nodes[key]
  if (node?.splits === undefined) return compileResolver(chain, key, resolvers, problems)
  const splits: SplitPlan[] = []
  const ends: number[] = []
  let total = 0
  const groups = new Map<number, SplitPlan[]>()
  for (const { definition, weight, nextNode, via, entry, group, isHeir } of node.splits) {
    if (scaledWeight(weight) <= 0) continue
    total += scaledWeight(weight)
    ends.push(total)
    if (group !== undefined && !groups.has(group)) groups.set(group, [])
    const fallbacks = group === undefined ? undefined : groups.get(group)
    splits.push({
      entry,
      via,
      requestHeaders: compileRequestEdit(definition.requestHeaders, problems),
      responseHeaders: compileHeaderEdit(definition.responseHeaders, problems),
      resolver: compileResolver(chain, nextNode, resolvers, problems),
      subset: subsetAt(chain, nextNode) || undefined,
      weight: scaledWeight(weight),
      fallbacks,
    })
    if (isHeir) fallbacks?.push(splits.at(-1)!)
  }
  if (splits.length > 0) return { kind: 'split', ends, total, splits, isOfVersions: areVersions(splits, chain) }
  problems.push(`${key} has no split with a weight above 0: its requests fail`)
  return noResolver
}

function areVersions(splits: readonly SplitPlan[], chain: DiscoveryChain): boolean {
  const [first, ...others] = splits.map(({ resolver }) => chain.targets[resolver.targets[0] ?? ''])
  if (!first?.serviceSubset || others.length === 0) return false
  return others.every(each => each?.serviceSubset && isSameName(each.service, first.service))
}

function compileResolver(chain: DiscoveryChain, key: string, resolvers: Map<string, ResolverPlan>, problems: string[]): ResolverPlan {
  const known = resolvers.get(key)
  if (known !== undefined) return known
  const { resolver, name } = chain.nodes[key] ?? {}
  if (resolver === undefined || name === undefined) {
    problems.push(`${key} is not a resolver of the chain: its requests fail`)
    return noResolver
  }
  const { target, failover, default: isDefault } = resolver
  const service = chain.targets[target]?.service ?? ''
  const plan: ResolverPlan = {
    kind: 'resolver',
    entry: isDefault ? '' : `service-resolver/${service}`,
    name,
    targets: [target, ...(failover?.targets ?? [])],
  }
  resolvers.set(key, plan)
  return plan
}

/** The Host that a request gets on this route, if it is replaced. */
export function hostOfRoute(route: RoutePlan, split: SplitPlan | undefined): string | undefined {
  return split?.requestHeaders?.host ?? route.requestHeaders?.host
}
