/**
 * Generates the resources that a proxyless gRPC client gets for `xds:///NAME`: a sidecar's upstreams, in the subset of xDS that gRPC
 * supports (gRFCs A27 to A44). The client reads its certificate and the CA roots from files, which its bootstrap names as providers (gRFC
 * A29).
 */
import { hostOf } from '../plan/mesh-names.ts'
import type { SidecarPlan, UpstreamPlan } from '../plan/plan.ts'
import { isHttp2 } from '../config/protocol.ts'
import { addressOf, names, type Endpoint } from '../snapshot/snapshot.ts'
import { balanceOf } from './clusters.ts'
import { Configuration, type Surroundings } from './configuration.ts'
import { routerFilter } from './filters.ts'
import { addressAt, extension, isIpAddress, sameStream, seconds, typed, type Json } from './forms.ts'
import { Called, routeTable } from './routes.ts'

/** The names of certificate providers. */
export const grpcProviders = { leaf: 'leaf', roots: (peer: string) => (peer === '' ? 'roots' : `roots-${peer}`) } as const

/** `providers` lists the certificate providers in the client's bootstrap. The client rejects a cluster that names any other. */
export function translateForGrpc(
  plan: SidecarPlan,
  providers: readonly string[],
  around: Surroundings,
  before?: Configuration,
): Configuration {
  const into = new Configuration(around, before)
  const clusters = { of: (targets: readonly (UpstreamPlan | undefined)[]) => addClusters(into, targets, providers) }
  const dialled = [...plan.upstreams, ...plan.chains].filter(([, { resource }]) => resource.listen !== undefined)
  const taken = new Set(dialled.map(([name]) => name))
  for (const [name, { resource }] of dialled) {
    if (!isHttp2(resource.protocol)) continue
    const called = new Called(name, plan, clusters)
    into.put('routes', routeTable(name, called.routes({ hasDirectResponses: false }).map(withDeadline)))
    const upstream = names.parse(name)
    const hosts = [...(upstream.service === name ? [name] : []), hostOf(upstream)]
    // Serve the target under its SNI as well. A client that does not take the server name from its cluster sends the name that it dials.
    const serverName = plan.upstreams.get(name)?.resource.sni
    for (const each of [...hosts, ...(serverName && !taken.has(serverName) ? [serverName] : [])]) {
      const manager = { rds: { route_config_name: name, config_source: sameStream }, http_filters: [routerFilter] }
      into.put('listener', {
        name: each,
        api_listener: { api_listener: typed('filters.network.http_connection_manager.v3.HttpConnectionManager', manager) },
      })
    }
  }
  return into
}

function withDeadline(route: Json): Json {
  const { timeout, ...action } = route['route'] as Json
  return { ...route, route: { ...action, max_stream_duration: timeout && timeout !== '0s' ? { max_stream_duration: timeout } : undefined } }
}

function addClusters(into: Configuration, targets: readonly (UpstreamPlan | undefined)[], providers: readonly string[]): string {
  const usable = targets.flatMap(each => {
    if (each === undefined || each.problem !== undefined) return []
    if (providers.includes(grpcProviders.roots(each.resource.peer))) return [each]
    into.problems.add(
      `${each.name} is left out: the client has started without the roots of the peer ${each.resource.peer}; start it again`,
    )
    return []
  })
  const clusters = usable.map(each => addCluster(into, each.name, each))
  if (clusters.length <= 1) return clusters[0] ?? addCluster(into, '?nowhere', undefined)
  const name = `failover:${clusters.join()}`
  into.put('cluster', { name, cluster_type: extension('envoy.clusters.aggregate', 'clusters.aggregate.v3.ClusterConfig', { clusters }) })
  return name
}

function addCluster(into: Configuration, name: string, upstream: UpstreamPlan | undefined): string {
  const endpoints = upstream?.endpoints ?? []
  const healthy = endpoints.filter(each => each.healthy && each.weight > 0)
  const addresses = healthy.filter(({ address }) => isIpAddress(address))
  // gRPC resolves only one host name for a cluster, so use the first healthy one, and only if no healthy endpoint has an IP address.
  const named = addresses.length === 0 ? healthy[0] : undefined
  const source = named
    ? { type: 'LOGICAL_DNS', load_assignment: assignment(name, [named]) }
    : { type: 'EDS', eds_cluster_config: { eds_config: sameStream } }
  into.add('cluster', name, () => ({ name, ...source, ...(upstream && settingsOf(upstream)) }), [upstream?.resource, named])
  into.add('endpoints', name, () => assignment(name, addresses), [endpoints])
  return name
}

/** gRPC rejects duplicate addresses, and skips a locality without a weight. */
function assignment(cluster_name: string, endpoints: readonly Endpoint[]): Json {
  const lb_endpoints = [...new Map(endpoints.map(each => [addressOf(each), each])).values()].map(each => ({
    endpoint: { address: addressAt(each) },
    health_status: 'HEALTHY',
    load_balancing_weight: Math.min(each.weight, 65_535),
  }))
  return { cluster_name, endpoints: lb_endpoints.length === 0 ? [] : [{ locality: {}, load_balancing_weight: 1, lb_endpoints }] }
}

function settingsOf({ resource }: UpstreamPlan): Json {
  const { sni, spiffeIds, peer, limits, balance, connectTimeoutMs } = resource
  const common_tls_context = {
    tls_certificate_provider_instance: { instance_name: grpcProviders.leaf },
    validation_context: {
      ca_certificate_provider_instance: { instance_name: grpcProviders.roots(peer) },
      match_subject_alt_names: spiffeIds.map(exact => ({ exact })),
    },
  }
  const hashes = balance?.policy === 'ring_hash' || balance?.policy === 'maglev'
  return {
    connect_timeout: seconds(connectTimeoutMs),
    circuit_breakers: limits?.maxConcurrentRequests ? { thresholds: [{ max_requests: limits.maxConcurrentRequests }] } : undefined,
    transport_socket: extension('envoy.transport_sockets.tls', 'transport_sockets.tls.v3.UpstreamTlsContext', { sni, common_tls_context }),
    // Only ring hash is configured, because not every gRPC client supports the other policies.
    ...(hashes && balanceOf({ balance: { ...balance, policy: 'ring_hash' } })),
  }
}
