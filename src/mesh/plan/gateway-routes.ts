/**
 * Compiles a gateway's routes: which SNI leads where, for each listening address. A route whose server name does not belong to its cluster
 * and partition is refused, and so are all routes of a name that is claimed more than once.
 */
import { patched } from '../../lib/collections/map-versions.ts'
import { RoundRobin } from '../balance/round-robin.ts'
import { partitionOf } from '../names/partition-name.ts'
import type { EndpointsPlan, GatewayRoute, RootsPlan } from './plan.ts'
import { internalSni, isExternalSniOf, isPeeringServerName, peeringServerName } from '../names/sni.ts'
import type { Self, SniRoute } from '../snapshot/snapshot.ts'

export const routeScopes = ['exported', 'server', 'internal', 'imported', 'peer-server'] as const

interface RouteResource {
  scope: GatewayRoute['scope']
  version: string
  value: SniRoute
}

interface RouteRow extends RouteResource {
  key: string
  route: GatewayRoute
  fault: string | undefined
}

interface RouteContext {
  self: Self
  resourceOf(key: string): RouteResource | undefined
  /** True if proxies of this cluster call the peer through this gateway. Pass an empty string to ask about calls to other partitions. */
  passesTo(peer: string): boolean
  rootsOf: (peer: string) => RootsPlan | undefined
  /** Names of the upstreams and chains that requests may be routed to. */
  routableNames: ReadonlySet<string>
  endpoints: ReadonlyMap<string, EndpointsPlan>
}

/** The inputs of the routes that have changed since the previous compilation. */
interface RouteChanges {
  /** The resource keys of routes. */
  keys: readonly string[]
  /** The names of endpoint lists. */
  endpoints: ReadonlySet<string>
  /** The peers for which `rootsOf` or `passesTo` may give another result. */
  peers: ReadonlySet<string>
}

/** All maps but `rows` are keyed by lower-case SNI. */
export interface RouteTables {
  wan: ReadonlyMap<string, GatewayRoute>
  lan: ReadonlyMap<string, GatewayRoute>
  /** Routes for a single address, at which local callers cannot be told apart from callers in other clusters. */
  shared: ReadonlyMap<string, GatewayRoute>
  problems: ReadonlyMap<string, readonly string[]>
  /** The settings on which all rows depend, as text. */
  settings: string
  rows: ReadonlyMap<string, RouteRow>
  claims: ReadonlyMap<string, readonly RouteRow[]>
}

const noEndpoints: EndpointsPlan = { endpoints: [], picker: new RoundRobin([]) }

/** Compiles only the server names that the changes concern. `before` must be of the same local trust domain. */
export function compileRoutes(before: RouteTables | undefined, changes: RouteChanges, context: RouteContext): RouteTables {
  const { datacenter, partition, lanNamesOnWan, passesToPeers } = context.self
  const settings = JSON.stringify([datacenter, partition, lanNamesOnWan, passesToPeers, ...context.routableNames])
  const stale = staleKeys(before, changes, settings)
  const rows = patched(before?.rows, stale, key => compileRow(key, before?.rows.get(key), context))

  const added = Map.groupBy(
    [...stale].flatMap(key => rows.get(key) ?? []),
    row => row.route.sni,
  )
  const names = [...added.keys(), ...[...stale].flatMap(key => before?.rows.get(key)?.route.sni ?? [])]
  const claims = patched(before?.claims, names, sni => {
    const kept = before?.claims.get(sni)?.filter(row => !stale.has(row.key)) ?? []
    return unlessEmpty(kept.concat(added.get(sni) ?? []))
  })

  const lan = patched(before?.lan, names, sni => {
    // Count only valid routes, so that a peer cannot disable another peer's route by claiming its server name.
    const valid = claims.get(sni)?.filter(row => row.fault === undefined)
    return valid?.length === 1 ? valid[0]!.route : undefined
  })
  const wan = patched(before?.wan, names, sni => {
    const route = lan.get(sni)
    return route?.scope === 'exported' || route?.scope === 'server' || lanNamesOnWan ? route : undefined
  })
  const shared = patched(before?.shared, names, sni => {
    const route = lan.get(sni)
    const isToPeer = route?.scope === 'imported' || route?.scope === 'peer-server'
    return isToPeer && context.passesTo(route.peer) ? route : wan.get(sni)
  })
  const problems = patched(before?.problems, names, sni => {
    const refused = claims.get(sni)?.filter(row => row.route !== lan.get(sni)) ?? []
    return unlessEmpty(refused.map(row => `${row.scope} ${row.value.sni}: ${row.fault ?? 'claimed more than once'}: refused`).sort())
  })
  return { wan, lan, shared, problems, settings, rows, claims }
}

function staleKeys(before: RouteTables | undefined, { keys, endpoints, peers }: RouteChanges, settings: string): Set<string> {
  const stale = new Set(keys)
  const concernsAll = before?.settings !== settings
  if (!before || (!concernsAll && endpoints.size + peers.size === 0)) return stale
  for (const { key, value } of before.rows.values())
    if (concernsAll || endpoints.has(value.endpoints) || peers.has(value.peer)) stale.add(key)
  return stale
}

/** Reuses the route of `before` if its resource and its endpoints are unchanged. */
function compileRow(key: string, before: RouteRow | undefined, context: RouteContext): RouteRow | undefined {
  const resource = context.resourceOf(key)
  if (!resource) return undefined
  const { scope, version, value } = resource
  const fault = rowProblem(scope, value, context)
  const { endpoints, picker } = context.endpoints.get(value.endpoints) ?? noEndpoints
  if (before?.version === version && before.route.picker === picker) return { ...before, fault }
  const { sni, service, peer, partition, upstream, keepsSubsets, hasRequests, failover } = value
  const optional = {
    ...(partition && { partition }),
    ...(upstream === undefined ? {} : { upstream }),
    ...(keepsSubsets && { keepsSubsets }),
    ...(hasRequests && { hasRequests }),
    ...(failover && { failover }),
  }
  return { key, scope, version, value, fault, route: { sni: sni.toLowerCase(), service, peer, scope, endpoints, picker, ...optional } }
}

function unlessEmpty<T>(list: T[]): T[] | undefined {
  return list.length > 0 ? list : undefined
}

export function hasOwnLan({ listen, wan }: Self): boolean {
  return wan !== undefined && (wan.address !== listen.address || wan.port !== listen.port)
}

function rowProblem(scope: GatewayRoute['scope'], row: SniRoute, { self, rootsOf, routableNames }: RouteContext): string | undefined {
  const { datacenter, trustDomain } = self
  const partition = partitionOf(self.partition)
  // Refuse a route whose upstream is missing. Passing its connections through instead would skip the routing of their requests.
  if (row.upstream !== undefined && (scope !== 'exported' || row.peer === '' || !routableNames.has(row.upstream)))
    return `no upstream ${row.upstream} for its requests`
  if (scope === 'server') return sameName(row.sni, peeringServerName(datacenter, trustDomain)) ? undefined : 'not our peering server'
  if (scope === 'peer-server') {
    const own = sameName(row.sni, peeringServerName(datacenter, trustDomain))
    return isPeeringServerName(row.sni) && !own ? undefined : "not the name of another cluster's peering server"
  }
  if (scope === 'internal') {
    return sameName(row.sni, internalSni(row.service, datacenter, trustDomain, partition))
      ? undefined
      : `not the internal name of ${row.service}`
  }
  if (row.peer === '' && row.partition !== undefined) {
    if (scope === 'imported' && row.partition === partition) return 'imported from the local partition'
    const owner = scope === 'exported' ? partition : row.partition
    const name = internalSni(row.service, datacenter, trustDomain, owner)
    // The name of a subset has one label more.
    const isValid = sameName(row.sni, name) || sameName(row.sni.slice(row.sni.indexOf('.') + 1), name)
    return isValid ? undefined : `not the internal name of ${row.service} in the partition ${owner}`
  }
  if (scope === 'exported')
    return isExternalSniOf(row.sni, trustDomain, row.service, partition) ? undefined : 'not an external name in our own trust domain'
  const theirs = rootsOf(row.peer)
  if (row.peer === '' || theirs === undefined) return `no trust bundle of peer ${row.peer} yet`
  return isExternalSniOf(row.sni, theirs.trustDomain, row.service, theirs.exportedPartition)
    ? undefined
    : `not an external name in the trust domain ${theirs.realm} of peer ${row.peer}`
}

function sameName(a: string, b: string): boolean {
  return a.toLowerCase() === b.toLowerCase()
}
