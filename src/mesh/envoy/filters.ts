/** The filters with which a listener of an Envoy ends: for requests or for bytes, with their access logs. */
import { isHttp2 } from '../protocol.ts'
import type { Self } from '../snapshot.ts'
import { extension, sameStream, type Json } from './forms.ts'

export const rbacFilter = 'envoy.filters.http.rbac'

/** The protocols that a server offers in its handshake. */
export function alpnOf(protocol: string): string[] {
  return isHttp2(protocol) ? ['h2', 'http/1.1'] : protocol === 'http' ? ['http/1.1'] : []
}

export function tcpProxy(self: Self, stat_prefix: string, cluster: string, more: Json = {}): Json {
  return extension('envoy.filters.network.tcp_proxy', 'filters.network.tcp_proxy.v3.TcpProxy', {
    stat_prefix,
    cluster,
    access_log: logsOf(self),
    ...more,
  })
}

/** `routes` names a resource: a change of that applies to the next request, while one of a listener leaves old connections as they were. */
export function httpManager(self: Self, stat_prefix: string, routes: string, filters: readonly Json[] = [], more: Json = {}): Json {
  return extension('envoy.filters.network.http_connection_manager', 'filters.network.http_connection_manager.v3.HttpConnectionManager', {
    stat_prefix,
    rds: { route_config_name: routes, config_source: sameStream },
    http_filters: [...filters, extension('envoy.filters.http.router', 'filters.http.router.v3.Router')],
    upgrade_configs: [{ upgrade_type: 'websocket' }],
    // The tracer is that of the bootstrap. Traces are continued, and none is begun.
    tracing: { random_sampling: {} },
    access_log: logsOf(self),
    ...more,
  })
}

function logsOf({ accessLogs }: Self): Json[] {
  if (accessLogs === undefined) return []
  const { type, path, jsonFormat, textFormat } = accessLogs
  // Envoy refuses a listener with an operator that it does not know.
  const known = (format: string) => format.replace(/%(?:ISTHMUS_[A-Z_]+|TRACE_ID)(?::\d+)?%/g, '-')
  const log_format = textFormat
    ? { text_format_source: { inline_string: `${known(textFormat).replace(/\n$/, '')}\n` } }
    : { json_format: jsonFormat ? (JSON.parse(known(jsonFormat)) as unknown) : defaultFormat }
  if (type === 'file') return [extension('envoy.access_loggers.file', 'access_loggers.file.v3.FileAccessLog', { path, log_format })]
  const stream = type === 'stderr' ? 'Stderr' : 'Stdout'
  return [extension(`envoy.access_loggers.${stream.toLowerCase()}`, `access_loggers.stream.v3.${stream}AccessLog`, { log_format })]
}

const operators =
  `start_time duration bytes_received bytes_sent protocol response_code response_flags response_code_details route_name upstream_host
  upstream_cluster upstream_local_address upstream_transport_failure_reason downstream_local_address downstream_remote_address requested_server_name
  connection_termination_details`.split(/\s+/)

const defaultFormat = {
  ...Object.fromEntries(operators.map(name => [name, `%${name.toUpperCase()}%`])),
  method: '%REQ(:METHOD)%',
  path: '%REQ(X-ENVOY-ORIGINAL-PATH?:PATH)%',
  authority: '%REQ(:AUTHORITY)%',
  request_id: '%REQ(X-REQUEST-ID)%',
  user_agent: '%REQ(USER-AGENT)%',
  x_forwarded_for: '%REQ(X-FORWARDED-FOR)%',
  upstream_service_time: '%RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)%',
}
