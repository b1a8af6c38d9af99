/** Generates Envoy's clusters and their endpoints. They have the names that Consul gives them, because dashboards and alerts rely on those. */
import { ipv4LoopbackOf } from '../../lib/dial/loopback.ts'
import type { UpstreamPlan } from '../plan/plan.ts'
import { isHttp2, isHttpLike } from '../config/protocol.ts'
import { isBehindGateways, names, type Endpoint, type LinkedService, type Self, type UpstreamResource } from '../snapshot/snapshot.ts'
import type { Configuration } from './configuration.ts'
import { addressAt, extension, isIpAddress, sameStream, seconds, typed, type Json } from './forms.ts'
import { readEscapeHatch } from './escape-hatches.ts'
import { checkedAt, closingOnRevocation } from './revocations.ts'
import { clientTls, verifiedBy } from './tls.ts'

/** Name of a cluster without endpoints, used for a target that cannot be reached. */
export const nowhere = 'no_target'

/** With Envoy's default of 3 concurrent retries, a burst of calls fails when one instance refuses connections. */
const retryLimit = { max_retries: 1024 }

const speaksHttp2 = {
  'envoy.extensions.upstreams.http.v3.HttpProtocolOptions': typed('upstreams.http.v3.HttpProtocolOptions', {
    explicit_http_config: { http2_protocol_options: {} },
  }),
}

export class Clusters {
  /** The upstreams whose custom cluster was renamed, because its name was already in use. */
  readonly renamed = new Set<string>()
  readonly #into: Configuration
  readonly #self: Self
  readonly #prefix: string
  /** For each cluster name, the targets that first used it. */
  readonly #owners = new Map<string, readonly UpstreamPlan[]>()

  constructor(into: Configuration, self: Self, prefix = '') {
    this.#into = into
    this.#self = self
    this.#prefix = prefix
  }

  /** Adds a cluster that sends calls to the first target with a healthy endpoint, and returns its name. */
  of(targets: readonly (UpstreamPlan | undefined)[]): string {
    const usable = targets.filter(each => each !== undefined && each.problem === undefined) as UpstreamPlan[]
    const [first] = usable
    if (first === undefined) {
      this.#into.add('cluster', nowhere, () => ({ name: nowhere, type: 'STATIC', load_assignment: { cluster_name: nowhere } }), [])
      return nowhere
    }
    const own = this.#own(first)
    if (own !== undefined) return own
    const name = this.#nameOf(usable)
    if (usable.length === 1) return this.#add(name, first, first)
    const clusters = usable.map((each, i) => this.#add(`failover-target~${i}~${name}`, each, first))
    const cluster_type = extension('envoy.clusters.aggregate', 'clusters.aggregate.v3.ClusterConfig', { clusters })
    this.#into.add(
      'cluster',
      name,
      () => ({ name, alt_stat_name: name, lb_policy: 'CLUSTER_PROVIDED', cluster_type, circuit_breakers: { thresholds: [retryLimit] } }),
      clusters,
    )
    return name
  }

  /** Adds a cluster that forwards bytes to the endpoints unchanged. `isFar`: the endpoints belong to another mesh cluster. */
  plain(name: string, endpoints: readonly Endpoint[], isFar: boolean): string {
    const { timeS, intervalS, probes } = this.#self.envoy?.keepalive ?? {}
    const tcp_keepalive = {
      keepalive_time: timeS || undefined,
      keepalive_interval: intervalS || undefined,
      keepalive_probes: probes || undefined,
    }
    const upstream_connection_options = isFar && timeS !== undefined ? { tcp_keepalive } : undefined
    return this.#withEndpoints(name, endpoints, () => ({ connect_timeout: '5s', outlier_detection: {}, upstream_connection_options }), [])
  }

  /** Adds the cluster of a service behind a terminating gateway. `from` must hold everything that its TLS settings depend on. */
  outside(
    service: string,
    resource: UpstreamResource,
    endpoints: readonly Endpoint[],
    transport_socket: Json | undefined,
    linked: LinkedService,
  ): string {
    // A cluster with TLS gets another name, so that an Envoy that rejects the TLS files does not keep using the plaintext cluster.
    const name = transport_socket ? `tls~${resource.sni}` : resource.sni
    const source = partnerSource(this.#into, linked.self, endpoints)
    const from = [resource, source, JSON.stringify(transport_socket)]
    const usual = () => ({
      ...meshCluster(resource, ''),
      alt_stat_name: resource.sni,
      transport_socket,
      upstream_bind_config: boundTo(source),
    })
    if (isHttpLike(resource.protocol)) return this.#withEndpoints(name, endpoints, usual, from)
    // The health check that closes connections on a revocation (revocations.ts) must not block new connections. So panic mode is enabled,
    // in which Envoy ignores health while all endpoints fail. Envoy would then use unhealthy endpoints too, so the cluster gets only the
    // healthy ones.
    const settings = () => ({ ...usual(), ...closingOnRevocation(service), common_lb_config: { healthy_panic_threshold: { value: 1 } } })
    const healthy = endpoints.filter(each => each.healthy && each.weight > 0)
    return this.#withEndpoints(name, healthy, settings, from, checkedAt(this.#into, this.#self))
  }

  /**
   * Adds an upstream's custom cluster (`envoy_cluster_json`), if it has one. The cluster gets the mesh's TLS, and the endpoints if it uses
   * EDS.
   */
  #own({ name: upstream, resource, endpoints, realm }: UpstreamPlan): string | undefined {
    const text = resource.listen && this.#self.envoy?.upstreams?.[upstream]?.clusterJson
    const own = readEscapeHatch(this.#into, `envoy_cluster_json of ${upstream}`, text, 'cluster')
    if (own === undefined) return undefined
    // Several upstreams may have the same JSON, but their calls must not share a cluster.
    const wanted = own['name'] as string
    const name = this.#into.has('cluster', wanted) ? `${upstream}~${wanted}` : wanted
    if (name !== wanted) this.renamed.add(upstream)
    const source = own['eds_cluster_config'] as { eds_config?: { ads?: object } } | undefined
    const eds_cluster_config = source?.eds_config?.ads ? { ...source, service_name: undefined } : source
    const tls = () => meshCluster(resource, realm, this.#self.outgoingTls)['transport_socket']
    this.#into.add('cluster', name, () => ({ ...own, name, eds_cluster_config, transport_socket: tls() }), [this.#self, resource])
    this.#into.add('endpoints', name, () => assignment(name, endpoints), [endpoints])
    return name
  }

  /**
   * Chooses a cluster name. If two upstreams lead to the same target with different settings, the second cluster's name is prefixed with
   * the name of its upstream.
   */
  #nameOf(targets: readonly UpstreamPlan[]): string {
    const { name: own, resource, trustDomain } = targets[0]!
    const { service, peer, sni } = resource
    const query = names.queryOf(own)
    const ofService = peer === '' ? sni : `${service}.default.${peer}.external.${trustDomain}`
    const usual =
      this.#prefix + (query === undefined ? ofService : `${query}.default.${this.#self.datacenter}.query.${this.#self.trustDomain}`)
    if (!this.#owners.has(usual) && this.#into.has('cluster', usual)) return `${own}~${usual}`
    const owner = this.#owners.get(usual) ?? targets
    this.#owners.set(usual, owner)
    return owner === targets || settingsOf(owner) === settingsOf(targets) ? usual : `${own}~${usual}`
  }

  #add(name: string, { resource, endpoints, realm }: UpstreamPlan, first: UpstreamPlan): string {
    const settings = () => meshCluster(behind(first, resource), realm, this.#self.outgoingTls)
    return this.#withEndpoints(name, endpoints, settings, [resource, first.resource])
  }

  #withEndpoints(name: string, endpoints: readonly Endpoint[], settings: () => Json, made: readonly unknown[], ofEndpoints?: Json): string {
    const from = [...made, this.#self]
    const common = () => ({ name, alt_stat_name: name, common_lb_config: { healthy_panic_threshold: {} }, ...settings() })
    // Envoy resolves host names only in a cluster with inline endpoints, not in an EDS cluster.
    if (endpoints.some(({ address }) => !isIpAddress(address))) {
      const first = this.#self.envoy?.isLogicalDns ? endpoints.find(each => each.healthy) : undefined
      // Envoy's default refresh rate of 5 s applies, because container engines reassign an address long before its TTL ends.
      const byName = { type: first ? 'LOGICAL_DNS' : 'STRICT_DNS', dns_lookup_family: 'V4_PREFERRED' }
      const load_assignment = assignment(name, first ? [first] : endpoints, ofEndpoints)
      this.#into.add('cluster', name, () => ({ ...common(), ...byName, load_assignment }), [...from, JSON.stringify(load_assignment)])
      return name
    }
    this.#into.add('cluster', name, () => ({ ...common(), type: 'EDS', eds_cluster_config: { eds_config: sameStream } }), from)
    this.#into.add('endpoints', name, () => assignment(name, endpoints, ofEndpoints), [endpoints])
    return name
  }
}

/**
 * The overprovisioning factor is raised, because with the default of 140, Envoy sends some calls to the next failover target once 29 % of
 * the endpoints are unhealthy.
 */
export function assignment(cluster_name: string, endpoints: readonly Endpoint[], more?: Json): Json {
  const lb_endpoints = endpoints.map(each => endpointOf(each, more))
  return { cluster_name, endpoints: [{ lb_endpoints }], policy: { overprovisioning_factor: 1_000_000 } }
}

/** Returns the source address of a shared service. A cluster has only one, and a loopback address cannot reach other hosts. */
export function partnerSource(into: Configuration, self: Self, endpoints: readonly { address: string }[]): string | undefined {
  const source = into.around.partnerSource?.(self)
  return endpoints.length > 0 && endpoints.every(({ address }) => ipv4LoopbackOf(address)) ? source : undefined
}

function boundTo(address: string | undefined): Json | undefined {
  return address ? { source_address: { address, port_value: 0 } } : undefined
}

export function appCluster(
  name: string,
  app: NonNullable<Self['app']>,
  protocol: string,
  connectTimeoutMs: number,
  ofEndpoint?: Json,
): Json {
  return {
    name,
    type: app.socketPath || isIpAddress(app.address) ? 'STATIC' : 'STRICT_DNS',
    dns_lookup_family: app.socketPath || isIpAddress(app.address) ? undefined : 'V4_PREFERRED',
    connect_timeout: seconds(connectTimeoutMs),
    upstream_bind_config: boundTo(app.sourceAddress),
    load_assignment: { cluster_name: name, endpoints: [{ lb_endpoints: [{ endpoint: { address: addressAt(app), ...ofEndpoint } }] }] },
    typed_extension_protocol_options: isHttp2(protocol) ? speaksHttp2 : undefined,
  }
}

function settingsOf(targets: readonly UpstreamPlan[]): string {
  return JSON.stringify(targets.map(({ resource }) => [resource.endpoints, meshCluster(behind(targets[0]!, resource), '')]))
}

/** The load balancing settings and the connect timeout of the first target also apply to its failover targets. */
function behind({ resource: { balance, connectTimeoutMs } }: UpstreamPlan, resource: UpstreamResource): UpstreamResource {
  return { ...resource, balance, connectTimeoutMs }
}

function endpointOf(endpoint: Endpoint, more: Json | undefined): Json {
  const { healthy, weight } = endpoint
  return {
    endpoint: { address: addressAt(endpoint), ...more },
    health_status: healthy && weight > 0 ? 'HEALTHY' : 'UNHEALTHY',
    load_balancing_weight: Math.min(Math.max(weight, 1), 65_535),
  }
}

function meshCluster(resource: UpstreamResource, realm: string, tls?: Self['outgoingTls']): Json {
  const { sni, spiffeIds, protocol, limits } = resource
  const thresholds = limits && {
    max_connections: limits.maxConnections || undefined,
    max_pending_requests: limits.maxPendingRequests || undefined,
    max_requests: limits.maxConcurrentRequests || undefined,
  }
  return {
    connect_timeout: seconds(resource.connectTimeoutMs),
    circuit_breakers: { thresholds: [{ ...thresholds, ...retryLimit }] },
    outlier_detection: ejectionsOf(resource),
    transport_socket: clientTls(
      sni,
      verifiedBy(
        realm,
        spiffeIds.map(exact => ({ exact })),
      ),
      tls,
    ),
    typed_extension_protocol_options: isHttp2(protocol) ? speaksHttp2 : undefined,
    ...balanceOf(resource),
  }
}

/**
 * Returns the outlier detection settings. By default, they are off for endpoints that are gateways, because the errors of one app must not
 * eject a gateway.
 */
function ejectionsOf(resource: UpstreamResource): Json | undefined {
  const check = resource.passiveHealthCheck
  if (check === undefined) return isBehindGateways(resource) ? undefined : {}
  return {
    interval: seconds(check.intervalMs),
    consecutive_5xx: check.maxFailures,
    enforcing_consecutive_5xx: check.enforcingPercent,
    max_ejection_percent: check.maxEjectionPercent,
    base_ejection_time: seconds(check.baseEjectionMs),
  }
}

export function balanceOf({ balance }: Pick<UpstreamResource, 'balance'>): Json {
  const slow_start_config = balance?.slowStartMs ? { slow_start_window: seconds(balance.slowStartMs) } : undefined
  switch (balance?.policy) {
    case undefined:
    case 'round_robin':
      return { round_robin_lb_config: slow_start_config && { slow_start_config } }
    case 'least_request':
    case 'peak_ewma':
      return { lb_policy: 'LEAST_REQUEST', least_request_lb_config: { choice_count: Math.max(2, balance.choiceCount), slow_start_config } }
    case 'ring_hash':
      return {
        lb_policy: 'RING_HASH',
        ring_hash_lb_config: {
          minimum_ring_size: Math.min(balance.minimumRingSize, balance.maximumRingSize),
          maximum_ring_size: balance.maximumRingSize,
        },
      }
    case 'maglev':
    case 'random':
      return { lb_policy: balance.policy.toUpperCase() }
  }
}
