/**
 * A pair of Envoys with the configuration that Consul 1.16 gives to sidecars: the same filters, TLS and intentions, but from a file instead of xDS. Without Consul's
 * header_to_metadata filter, which only extensions need; this is to Envoy's advantage. One worker thread, with statistics, as by default.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { defaultLogFormat } from '../../../src/mesh/envoy/access-logs.ts'
import { freePorts } from '../../../test/support/free-ports.ts'
import { bulkPorts } from '../../machine/bulk-ports.ts'
import { startOn } from '../../machine/programs.ts'
import type { Running } from '../../../test/support/processes.ts'
import { listening } from '../listening.ts'
import { pairOf, type Ground, type Pair, type Protocol } from '../pair.ts'
import { tracedPercent, type Records } from '../records.ts'

const extension = (path: string) => `type.googleapis.com/envoy.extensions.${path}`
const address = (port: number) => ({ socket_address: { address: '127.0.0.1', port_value: port } })

function cluster(name: string, port: number, protocol: Protocol, transport?: unknown): unknown {
  return {
    name,
    type: 'STATIC',
    connect_timeout: '5s',
    load_assignment: { cluster_name: name, endpoints: [{ lb_endpoints: [{ endpoint: { address: address(port) } }] }] },
    ...(transport === undefined ? {} : { transport_socket: transport, outlier_detection: {} }),
    ...(protocol === 'grpc' ? { typed_extension_protocol_options: http2 } : {}),
  }
}

const http2 = {
  'envoy.extensions.upstreams.http.v3.HttpProtocolOptions': {
    '@type': extension('upstreams.http.v3.HttpProtocolOptions'),
    explicit_http_config: { http2_protocol_options: {} },
  },
}

function tls(kind: 'UpstreamTlsContext' | 'DownstreamTlsContext', more: Record<string, unknown>, common: Record<string, unknown>): unknown {
  return {
    name: 'tls',
    typed_config: { '@type': extension(`transport_sockets.tls.v3.${kind}`), ...more, common_tls_context: { tls_params: {}, ...common } },
  }
}

const certificateOf = (identity: { certPath: string; keyPath: string }) => [
  { certificate_chain: { filename: identity.certPath }, private_key: { filename: identity.keyPath } },
]

/** Members of a connection manager: Consul's default access log, and traces by OTLP/HTTP. */
function recording(records: Records): Record<string, unknown> {
  const log = {
    '@type': extension('access_loggers.file.v3.FileAccessLog'),
    path: records.logOf('envoy'),
    log_format: { json_format: defaultLogFormat },
  }
  const http_uri = { uri: records.collectorOf('envoy'), cluster: 'collector', timeout: '5s' }
  const tracer = {
    '@type': 'type.googleapis.com/envoy.config.trace.v3.OpenTelemetryConfig',
    service_name: 'bench',
    http_service: { http_uri },
  }
  return {
    access_log: [{ name: 'envoy.access_loggers.file', typed_config: log }],
    tracing: { random_sampling: { value: tracedPercent }, provider: { name: 'envoy.tracers.opentelemetry', typed_config: tracer } },
  }
}

const collector = ({ production }: Ground) => (production ? [cluster('collector', production.port, 'http')] : [])

function tcpProxy(name: string, target: string): unknown {
  const typed_config = { '@type': extension('filters.network.tcp_proxy.v3.TcpProxy'), stat_prefix: name, cluster: target }
  return { name: 'envoy.filters.network.tcp_proxy', typed_config }
}

function connectionManager(
  name: string,
  target: string,
  { protocol, production }: Ground,
  filters: unknown[],
  more: Record<string, unknown>,
): unknown {
  return {
    name: 'envoy.filters.network.http_connection_manager',
    typed_config: {
      '@type': extension('filters.network.http_connection_manager.v3.HttpConnectionManager'),
      stat_prefix: name,
      route_config: {
        name,
        virtual_hosts: [{ name, domains: ['*'], routes: [{ match: { prefix: '/' }, route: { cluster: target } }] }],
      },
      http_filters: [
        ...filters,
        { name: 'envoy.filters.http.router', typed_config: { '@type': extension('filters.http.router.v3.Router') } },
      ],
      tracing: { random_sampling: {} },
      upgrade_configs: [{ upgrade_type: 'websocket' }],
      ...(protocol === 'grpc' ? { http2_protocol_options: {} } : {}),
      ...(production && recording(production)),
      ...more,
    },
  }
}

/** The intentions of the application: only this caller is allowed. */
function intentions(spiffeId: string, layer: 'http' | 'network'): unknown {
  const regex = `^${spiffeId.replaceAll('.', '\\.')}$`
  return {
    name: `envoy.filters.${layer}.rbac`,
    typed_config: {
      '@type': extension(`filters.${layer}.rbac.v3.RBAC`),
      ...(layer === 'network' && { stat_prefix: 'connect_authz' }),
      rules: {
        policies: {
          'consul-intentions-layer4': {
            permissions: [{ any: true }],
            principals: [{ authenticated: { principal_name: { safe_regex: { regex } } } }],
          },
        },
      },
    },
  }
}

export interface UpstreamWish {
  name: string
  port: number
  next: number
}

/** The caller's sidecar, with a listener and a cluster for each upstream. */
export function outboundConfig(ground: Ground, upstreams: UpstreamWish[]): unknown {
  const { web, api, rootPath, trustDomain } = ground.certificates
  const transport = tls(
    'UpstreamTlsContext',
    { sni: `api.default.dc1.internal.${trustDomain}` },
    {
      tls_certificates: certificateOf(web),
      validation_context: {
        trusted_ca: { filename: rootPath },
        match_typed_subject_alt_names: [{ san_type: 'URI', matcher: { exact: api.spiffeId } }],
      },
      ...(ground.protocol === 'grpc' ? { alpn_protocols: ['h2'] } : {}),
    },
  )
  return {
    static_resources: {
      listeners: upstreams.map(({ name, port }) => ({
        name: `${name}:127.0.0.1:${port}`,
        address: address(port),
        filter_chains: [
          {
            filters: [
              ground.protocol === 'tcp' ? tcpProxy(`upstream.${name}`, name) : connectionManager(`upstream.${name}`, name, ground, [], {}),
            ],
          },
        ],
        traffic_direction: 'OUTBOUND',
      })),
      clusters: [...upstreams.map(({ name, next }) => cluster(name, next, ground.protocol, transport)), ...collector(ground)],
    },
  }
}

function inboundConfig(ground: Ground, port: number): unknown {
  const { web, api, rootPath } = ground.certificates
  const manager = connectionManager('public_listener', 'local_app', ground, [intentions(web.spiffeId, 'http')], {
    forward_client_cert_details: 'APPEND_FORWARD',
    set_current_client_cert_details: { subject: true, cert: true, dns: true, uri: true, chain: true },
  })
  const filters = ground.protocol === 'tcp' ? [intentions(web.spiffeId, 'network'), tcpProxy('public_listener', 'local_app')] : [manager]
  const transport = tls(
    'DownstreamTlsContext',
    { require_client_certificate: true },
    {
      tls_certificates: certificateOf(api),
      validation_context: { trusted_ca: { filename: rootPath } },
      alpn_protocols: ground.protocol === 'grpc' ? ['h2', 'http/1.1'] : ['http/1.1'],
    },
  )
  return {
    static_resources: {
      listeners: [
        {
          name: `public_listener:127.0.0.1:${port}`,
          address: address(port),
          filter_chains: [{ filters, transport_socket: transport }],
          traffic_direction: 'INBOUND',
        },
      ],
      clusters: [cluster('local_app', ground.backend[ground.protocol], ground.protocol), ...collector(ground)],
    },
  }
}

export async function startEnvoy(envoy: string, path: string, config: unknown, port: number): Promise<Running> {
  writeFileSync(path, JSON.stringify(config))
  const running = startOn('measured', envoy, ['-c', path, '--concurrency', '1', '--disable-hot-restart', '-l', 'error'])
  await listening(running, port)
  return running
}

/** `further`: number of further upstreams for the caller. */
export async function startEnvoyPair(envoy: string, ground: Ground, further = 0): Promise<Pair> {
  const [port, between] = (await freePorts(2)) as [number, number]
  const path = (name: string) => join(ground.directory, `envoy-${port}-${name}.json`)
  const inbound = await startEnvoy(envoy, path('inbound'), inboundConfig(ground, between), between)
  const ports = await bulkPorts(further)
  const all = [{ name: 'api', port, next: between }, ...ports.map((each, i) => ({ name: `service-${i}`, port: each, next: between }))]
  const outbound = await startEnvoy(envoy, path('outbound'), outboundConfig(ground, all), port)
  return pairOf(port, outbound, inbound)
}

/** A mesh gateway reads the server name, and forwards the bytes. */
function gatewayConfig({ certificates }: Ground, port: number, next: number): unknown {
  const inspector = { '@type': extension('filters.listener.tls_inspector.v3.TlsInspector') }
  const server_names = [`api.default.dc1.internal.${certificates.trustDomain}`]
  const listener = {
    name: 'default',
    address: address(port),
    listener_filters: [{ name: 'envoy.filters.listener.tls_inspector', typed_config: inspector }],
    filter_chains: [{ filter_chain_match: { server_names }, filters: [tcpProxy('mesh_gateway_local_peering', 'api')] }],
  }
  return { static_resources: { listeners: [listener], clusters: [cluster('api', next, 'tcp')] } }
}

export async function startEnvoysWithGateway(envoy: string, ground: Ground): Promise<Pair> {
  const [port, gatewayPort, inboundPort] = (await freePorts(3)) as [number, number, number]
  const start = (at: number, config: unknown) => startEnvoy(envoy, join(ground.directory, `envoy-${at}.json`), config, at)
  const inbound = await start(inboundPort, inboundConfig(ground, inboundPort))
  const gateway = await start(gatewayPort, gatewayConfig(ground, gatewayPort, inboundPort))
  const pair = pairOf(port, await start(port, outboundConfig(ground, [{ name: 'api', port, next: gatewayPort }])), inbound)
  return {
    port,
    processes: [{ role: 'gateway', pid: gateway.child.pid! }, ...pair.processes],
    stop: async () => void (await Promise.all([pair.stop(), gateway.stop()])),
  }
}
