/** The filters with which a listener of an Envoy ends, for requests or for bytes, with their access logs; and the listeners of gateways. */
import { isHttp2 } from '../protocol.ts'
import type { Self } from '../plan/snapshot.ts'
import type { Configuration } from './configuration.ts'
import { extension, listenerAt, sameStream, type Json } from './forms.ts'
import { readEscapeHatch } from './escape-hatches.ts'

export const rbacFilter = 'envoy.filters.http.rbac'
export const routerFilter = extension('envoy.filters.http.router', 'filters.http.router.v3.Router')
export const readsServerName = extension('envoy.filters.listener.tls_inspector', 'filters.listener.tls_inspector.v3.TlsInspector')
export const readsOriginalDestination = extension('envoy.filters.listener.original_dst', 'filters.listener.original_dst.v3.OriginalDst')

/** The addresses of a gateway, without duplicates. */
export function bindsOf({ envoy, listen }: Self): { name: string; address: string; port: number }[] {
  const all = envoy?.binds ?? [{ name: 'default', ...listen }]
  return all.filter((each, i) => all.findIndex(({ address, port }) => address === each.address && port === each.port) === i)
}

/** The listeners of a gateway that has a filter chain for each server name. `from` has all that the chains depend on. */
export function addByServerName(into: Configuration, self: Self, chains: ReadonlyMap<string, () => Json>, from: readonly unknown[]): void {
  const members = () => ({
    listener_filters: [readsServerName],
    filter_chains: [...chains].map(([name, make]) => ({ filter_chain_match: { server_names: [name] }, ...make() })),
    // It closes connections for other names.
    default_filter_chain: {},
    access_log: refusalLogs(self),
  })
  for (const { name, ...place } of bindsOf(self))
    into.add('listener', listenerAt(name, place, {}).name, () => listenerAt(name, place, members()), [self, ...from])
}

/** Members of an HTTP connection manager, by `envoy_listener_tracing_json`. */
export function tracingOf(into: Configuration, { envoy }: Self): Json | undefined {
  const tracing = readEscapeHatch(into, 'envoy_listener_tracing_json', envoy?.listenerTracingJson, 'tracing')
  return tracing && { tracing }
}

/** The protocols that a server offers in its handshake. */
export function alpnOf(protocol: string): string[] {
  return isHttp2(protocol) ? ['h2', 'http/1.1'] : protocol === 'http' ? ['http/1.1'] : []
}

/** An instance whose app is down may refuse connections (`Self.refusesCallers`). Envoy's TCP proxy may pick the same one again. */
const connectAttempts = 5

/** Not the app, an original destination, or a hop of a mesh gateway, whose caller retries. */
const isMeshUpstream = (stats: string) => /^(?:ingress_)?upstream(?!\.original-destination$)/.test(stats)

export function tcpProxy(self: Self, stat_prefix: string, cluster: string, more: Json = {}): Json {
  return extension('envoy.filters.network.tcp_proxy', 'filters.network.tcp_proxy.v3.TcpProxy', {
    stat_prefix,
    cluster,
    max_connect_attempts: isMeshUpstream(stat_prefix) ? connectAttempts : undefined,
    access_log: logsOf(self),
    ...more,
  })
}

/** `routes` names a resource: a change of that applies to the next request, while one of a listener leaves old connections as they were. */
export function httpManager(self: Self, stat_prefix: string, routes: string, filters: readonly Json[] = [], more: Json = {}): Json {
  return extension('envoy.filters.network.http_connection_manager', 'filters.network.http_connection_manager.v3.HttpConnectionManager', {
    stat_prefix,
    rds: { route_config_name: routes, config_source: sameStream },
    http_filters: [...filters, routerFilter],
    upgrade_configs: [{ upgrade_type: 'websocket' }],
    // The tracer is that of the bootstrap. Traces are continued, and none is begun.
    tracing: { random_sampling: {} },
    access_log: logsOf(self),
    ...more,
  })
}

/** Those of a listener, for connections that no filter chain takes. */
export function refusalLogs(self: Self): Json[] {
  if (self.accessLogs?.disableListenerLogs) return []
  return logsOf(self).map(each => Object.assign(each, { filter: { response_flag_filter: { flags: ['NR'] } } }))
}

function logsOf({ accessLogs }: Self): Json[] {
  if (accessLogs === undefined) return []
  const { type, path, jsonFormat, textFormat } = accessLogs
  // Envoy refuses a listener with an operator that it does not know.
  const known = (format: string) => format.replace(/%(?:ISTHMUS_[A-Z_]+|TRACE_ID)(?::\d+)?%/g, '-')
  const log_format = textFormat
    ? { text_format_source: { inline_string: `${known(textFormat).replace(/\n$/, '')}\n` } }
    : { json_format: jsonFormat ? (JSON.parse(known(jsonFormat)) as unknown) : defaultLogFormat }
  if (type === 'file') return [extension('envoy.access_loggers.file', 'access_loggers.file.v3.FileAccessLog', { path, log_format })]
  const stream = type === 'stderr' ? 'Stderr' : 'Stdout'
  return [extension(`envoy.access_loggers.${stream.toLowerCase()}`, `access_loggers.stream.v3.${stream}AccessLog`, { log_format })]
}

const operators =
  `start_time duration bytes_received bytes_sent protocol response_code response_flags response_code_details route_name upstream_host
  upstream_cluster upstream_local_address upstream_transport_failure_reason downstream_local_address downstream_remote_address requested_server_name
  connection_termination_details`.split(/\s+/)

export const defaultLogFormat = {
  ...Object.fromEntries(operators.map(name => [name, `%${name.toUpperCase()}%`])),
  method: '%REQ(:METHOD)%',
  path: '%REQ(X-ENVOY-ORIGINAL-PATH?:PATH)%',
  authority: '%REQ(:AUTHORITY)%',
  request_id: '%REQ(X-REQUEST-ID)%',
  user_agent: '%REQ(USER-AGENT)%',
  x_forwarded_for: '%REQ(X-FORWARDED-FOR)%',
  upstream_service_time: '%RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)%',
}
