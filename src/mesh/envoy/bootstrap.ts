/** Generates Envoy's bootstrap file: the agent's address, and the `envoy_*` settings of the proxy's Config that xDS cannot deliver. */
import { splitHostPort } from '../../lib/net/address.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import { freeHostOf, metricsSettings, sinkAddress } from '../config/metrics-settings.ts'
import { partitionOf } from '../names/partition-name.ts'
import { appCluster } from './clusters.ts'
import { routerFilter } from './filters.ts'
import { noInternalClients, addressAt, extension, seconds, type Json, type Place } from './forms.ts'
import { routeTable } from './routes.ts'
import { statTags } from './stat-tags.ts'

export interface BootstrapFacts {
  proxyId: string
  /** Set for a proxy that is registered on another node than the agent's. */
  nodeName?: string | undefined
  /** Name of the app's service, or of the gateway itself. */
  service: string
  datacenter: string
  /** Partition of the proxy; absent for `default`. */
  partition?: string | undefined
  token: string
  /** Address of the agent's xDS server. With `caPem`, Envoy connects over TLS. */
  agent: Place & { caPem?: string }
  admin: Place
  adminLog: string | undefined
  /** The merged `Config` of proxy-defaults and the registration. */
  config: Readonly<Record<string, unknown>>
  /** Settings of the endpoint at `envoy_prometheus_bind_addr`. */
  prometheus: {
    path: string
    backendPort: number | undefined
    tls: { certFile: string; keyFile: string; caPem: string | undefined } | undefined
  }
  env: Readonly<Record<string, string | undefined>>
}

const upToTls13 = { tls_maximum_protocol_version: 'TLSv1_3' } as const

/** Throws if a `Config` key is invalid or not supported. */
export function bootstrapOf(facts: BootstrapFacts): Json {
  const { proxyId, service, token, config, admin, adminLog } = facts
  if (config['envoy_bootstrap_json_tpl'])
    throw new MeshError(
      'unsupported',
      'envoy_bootstrap_json_tpl is a Go template; start this Envoy with consul connect envoy, or remove the key',
    )
  const source = { ads: {}, initial_fetch_timeout: '0s', resource_api_version: 'V3' }
  const initial_metadata = token === '' ? [] : [{ key: 'x-consul-token', value: token }]
  // By default, Envoy waits up to 30 s until it connects again, and misses revocations meanwhile.
  const retry_policy = { retry_back_off: { base_interval: '0.5s', max_interval: '1s' } }
  const agent = { envoy_grpc: { cluster_name: 'local_agent', retry_policy }, initial_metadata }
  const listeners = outletsOf(facts)
  const { caPem } = facts.agent
  const common_tls_context = { alpn_protocols: ['h2'], tls_params: upToTls13, validation_context: { trusted_ca: { inline_string: caPem } } }
  const transport_socket = caPem && extension('tls', 'transport_sockets.tls.v3.UpstreamTlsContext', { common_tls_context })
  const { backendPort: port } = facts.prometheus
  const self = { ...admin, address: admin.address === '0.0.0.0' ? '127.0.0.1' : admin.address === '::' ? '::1' : admin.address }
  const clusters = [
    { ...appCluster('local_agent', facts.agent, 'grpc', 1000), transport_socket },
    ...(port === undefined ? [] : [appCluster('prometheus_backend', { address: '127.0.0.1', port }, 'http', 5000)]),
    ...(listeners.length > 0 ? [appCluster('self_admin', self, 'http', 5000)] : []),
  ]
  const log = adminLog && extension('envoy.access_loggers.file', 'access_loggers.file.v3.FileAccessLog', { path: adminLog })
  return {
    node: {
      id: proxyId,
      cluster: service,
      metadata: { namespace: 'default', partition: partitionOf(facts.partition), node_name: facts.nodeName, exclusive_ports: true },
    },
    admin: { address: addressAt(admin), access_log: log ? [log] : undefined },
    static_resources: {
      clusters: [...clusters, ...listIn(config, 'envoy_extra_static_clusters_json')],
      listeners: [...listeners, ...listIn(config, 'envoy_extra_static_listeners_json')],
    },
    dynamic_resources: {
      lds_config: source,
      cds_config: source,
      ads_config: { api_type: 'DELTA_GRPC', transport_api_version: 'V3', grpc_services: [agent], set_node_on_first_message_only: true },
    },
    // Intentions are compiled into regexes that exceed Envoy's default size limit.
    layered_runtime: { layers: [{ name: 'base', static_layer: { 're2.max_program_size.error_level': 1_048_576 } }] },
    tracing: listIn(config, 'envoy_tracing_json')[0],
    ...statsOf(facts),
  }
}

function outletsOf({ config, prometheus: { path, backendPort, tls } }: BootstrapFacts): Json[] {
  const toAdmin = (prefix_rewrite: string) => ({ cluster: 'self_admin', prefix_rewrite })
  const outlets = {
    envoy_prometheus_bind_addr: {
      match: { path },
      route:
        backendPort === undefined ? toAdmin('/stats/prometheus') : { cluster: 'prometheus_backend', prefix_rewrite: '/stats/prometheus' },
    },
    envoy_stats_bind_addr: { match: { prefix: '/stats' }, route: toAdmin('/stats') },
    envoy_ready_bind_addr: { match: { path: '/ready' }, route: toAdmin('/ready') },
  }
  return Object.entries(outlets).flatMap(([name, route]) => {
    // No server could learn a free port of an Envoy. The agent reports that as a problem.
    if (!config[name] || (name === 'envoy_prometheus_bind_addr' && freeHostOf(config[name]) !== undefined)) return []
    const at = typeof config[name] === 'string' ? splitHostPort(config[name]) : undefined
    if (at === undefined) throw new MeshError('invalid', `${name} is not an address: write ADDRESS:PORT`)
    const manager = extension(
      'envoy.filters.network.http_connection_manager',
      'filters.network.http_connection_manager.v3.HttpConnectionManager',
      // Normalize the path, so that a request cannot reach the admin server's other endpoints.
      {
        stat_prefix: name,
        normalize_path: true,
        ...noInternalClients,
        route_config: routeTable(name, [route]),
        http_filters: [routerFilter],
      },
    )
    const transport_socket = name === 'envoy_prometheus_bind_addr' ? tls && scrapersTls(tls) : undefined
    return [
      {
        name,
        address: addressAt({ address: at.host || '0.0.0.0', port: at.port }),
        filter_chains: [{ filters: [manager], transport_socket }],
      },
    ]
  })
}

/** As in Consul, a client need not show a certificate. */
function scrapersTls({ certFile, keyFile, caPem }: NonNullable<BootstrapFacts['prometheus']['tls']>): Json {
  const tls_certificates = [{ certificate_chain: { filename: certFile }, private_key: { filename: keyFile } }]
  const validation_context = caPem && { trusted_ca: { inline_string: caPem } }
  return extension('tls', 'transport_sockets.tls.v3.DownstreamTlsContext', { common_tls_context: { tls_certificates, validation_context } })
}

function statsOf({ config, env, service, datacenter, partition }: BootstrapFacts): Json {
  const settings = metricsSettings(config, undefined)
  const sinks = [
    ['statsd', 'StatsdSink', settings?.statsd],
    ['dog_statsd', 'DogStatsdSink', settings?.dogstatsd],
  ].flatMap(([name, type, url]) => {
    const at = url && sinkAddress(url, env)
    const typed_config = at && {
      '@type': `type.googleapis.com/envoy.config.metrics.v3.${type}`,
      address: addressAt({ address: at.host, port: at.port }),
    }
    return typed_config ? [{ name: `envoy.stat_sinks.${name}`, typed_config }] : []
  })
  const own = {
    local_cluster: service,
    'consul.source.service': service,
    'consul.source.namespace': 'default',
    'consul.source.partition': partitionOf(partition),
    'consul.source.datacenter': datacenter,
  }
  const given = (settings?.tags ?? []).map(tag => /^([^:]*):?(.*)$/.exec(tag)!).map(([, name, value]) => [name!, value || '1'])
  const fixed = Object.entries({ ...own, ...Object.fromEntries(given) }).map(([tag_name, fixed_value]) => ({ tag_name, fixed_value }))
  return {
    stats_sinks: [...sinks, ...listIn(config, 'envoy_extra_stats_sinks_json')],
    stats_flush_interval: seconds(settings?.flushMs),
    stats_config: listIn(config, 'envoy_stats_config_json')[0] ?? { stats_tags: [...statTags, ...fixed] },
  }
}

/** Parses a key whose value is JSON text: one object, or several separated by commas. */
function listIn(config: BootstrapFacts['config'], key: string): unknown[] {
  const text = config[key] ?? ''
  try {
    if (typeof text !== 'string') throw new Error('it is not a string')
    return JSON.parse(`[${text}]`) as unknown[]
  } catch (error) {
    throw new MeshError('invalid', `${key} of the proxy's Config or of proxy-defaults must be JSON in a string: ${messageOf(error)}`)
  }
}
