/**
 * Compiles a gateway's routes: which SNI leads where, for each listening address. A route whose server name does not belong to its cluster
 * and partition is refused, and so are all routes of a name that is claimed more than once.
 */
import type { Memo } from './memo.ts'
import { partitionOf } from '../names/partition-name.ts'
import type { EndpointsPlan, GatewayRoute, RootsPlan } from './plan.ts'
import { internalSni, isExternalSniOf, isPeeringServerName, peeringServerName } from '../names/sni.ts'
import type { Self, SniRoute } from '../snapshot/snapshot.ts'

export interface RouteRow {
  scope: GatewayRoute['scope']
  version: string
  value: SniRoute
}

interface RouteContext {
  self: Self
  /** True if proxies of this cluster call the peer through this gateway. Pass an empty string to ask about calls to other partitions. */
  passesTo(peer: string): boolean
  rootsOf: (peer: string) => RootsPlan | undefined
  /** Names of the upstreams and chains that requests may be routed to. */
  routableNames: ReadonlySet<string>
  memo: Memo
  /** Returns the same object as in the previous compilation while the endpoints are unchanged. */
  endpoints(name: string): EndpointsPlan
}

interface Tables {
  wan: Map<string, GatewayRoute>
  /** Routes for the LAN address. Identical to `shared` if the gateway has only one address. */
  lan: Map<string, GatewayRoute>
  /** Routes for a single address, at which local callers cannot be told apart from callers in other clusters. */
  shared: Map<string, GatewayRoute>
  problems: string[]
}

export function compileRoutes(rows: readonly RouteRow[], context: RouteContext): Tables {
  const { self } = context
  const problems: string[] = []
  const claims = new Map<string, number>()
  const checked = rows.map(row => ({ row, sni: row.value.sni.toLowerCase(), fault: rowProblem(row.scope, row.value, context) }))
  // Count only valid routes, so that a peer cannot disable another peer's route by claiming its server name.
  for (const { sni, fault } of checked) if (fault === undefined) claims.set(sni, (claims.get(sni) ?? 0) + 1)
  const routeOf = routeCompiler(context)
  const wan = new Map<string, GatewayRoute>()
  const lan = new Map<string, GatewayRoute>()
  const shared = new Map<string, GatewayRoute>()
  for (const { row, sni, fault } of checked) {
    const { scope, value } = row
    const problem = fault ?? (claims.get(sni)! > 1 ? 'claimed more than once' : undefined)
    if (problem !== undefined) {
      problems.push(`${scope} ${value.sni}: ${problem}: refused`)
      continue
    }
    const route = routeOf(row, sni)
    lan.set(sni, route)
    const isForPeers = scope === 'exported' || scope === 'server' || self.lanNamesOnWan
    if (isForPeers) wan.set(sni, route)
    const isToPeer = scope === 'imported' || scope === 'peer-server'
    if (isForPeers || (isToPeer && context.passesTo(value.peer))) shared.set(sni, route)
  }
  return hasOwnLan(self) ? { wan, lan, shared, problems } : { wan: shared, lan: shared, shared, problems }
}

/** The returned function reuses the route of the previous compilation if its row and its endpoints are unchanged. */
function routeCompiler(context: RouteContext): (row: RouteRow, sni: string) => GatewayRoute {
  type Compiled = Map<string, { version: string; route: GatewayRoute }>
  const previous = context.memo.previous('routes') as Compiled | undefined
  const compiled = context.memo.store<Compiled>('routes', new Map())
  const targets = new Map<string, EndpointsPlan>()
  return ({ scope, version, value }, sni) => {
    if (!targets.has(value.endpoints)) targets.set(value.endpoints, context.endpoints(value.endpoints))
    const { endpoints, picker } = targets.get(value.endpoints)!
    let known = previous?.get(value.sni)
    if (known?.version !== version || known.route.scope !== scope || known.route.picker !== picker) {
      const { service, peer, partition, upstream, hasRequests, failover } = value
      const optional = {
        ...(partition && { partition }),
        ...(upstream === undefined ? {} : { upstream }),
        ...(hasRequests && { hasRequests }),
        ...(failover && { failover }),
      }
      known = { version, route: { sni, service, peer, scope, endpoints, picker, ...optional } }
    }
    compiled.set(value.sni, known)
    return known.route
  }
}

function hasOwnLan({ listen, wan }: Self): boolean {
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
