/**
 * Reads a proxy's tracing settings from the `Config` of proxy-defaults and of its registration. Both the keys of isthmus and Consul's keys
 * for Envoy are understood.
 */
import * as z from 'zod'
import { MeshError, messageOf } from '../../lib/errors.ts'
import { numberOf } from './proxy-settings.ts'

export const Tracing = z.object({
  protocol: z.enum(['otlp-http', 'otlp-grpc', 'zipkin']),
  url: z.string(),
  /** Sampling rate, in percent, for requests that do not belong to a trace yet. */
  percent: z.number(),
  serviceName: z.string().optional(),
})
export type Tracing = z.infer<typeof Tracing>

type Config = Readonly<Record<string, unknown>>

const key = {
  endpoint: 'isthmus_trace_endpoint',
  percent: 'isthmus_trace_percent',
  tracer: 'envoy_tracing_json',
  listener: 'envoy_listener_tracing_json',
  clusters: 'envoy_extra_static_clusters_json',
} as const
export const tracingKeys: readonly string[] = Object.values(key)
const maxJsonLength = 65_536

/** True if `tracingOf` reads this key of the config. */
export function isTracingKey(name: string, config: Config): boolean {
  return name === key.clusters ? Boolean(config[key.tracer] ?? config[key.listener]) : tracingKeys.includes(name)
}

/** Returns the tracing settings or a problem, or neither if tracing is off. The problem's text starts with the key at fault. */
export function tracingOf(config: Config): { tracing?: Tracing; problem?: string } {
  try {
    const percent = config[key.percent] === undefined ? undefined : percentOf(config[key.percent], key.percent)
    const endpoint = config[key.endpoint]
    if (endpoint === '') return {}
    const tracing = endpoint === undefined ? envoyTracing(config) : ownTracing(endpoint)
    return tracing ? { tracing: { ...tracing, percent: percent ?? tracing.percent } } : {}
  } catch (error) {
    return { problem: messageOf(error) }
  }
}

/** Returns the warnings for a write of this config. */
export function tracingNotes(config: Config = {}): string[] {
  const { problem } = tracingOf(config)
  return problem === undefined ? [] : [`Config.${problem}`]
}

const refused = (name: string, why: string) => new MeshError('invalid', `${name} is refused, and no traces are sent: ${why}`)
/** Shortens a name and reduces it to printable ASCII, because warnings are sent in a response header. */
const quoted = (name: string) => `"${name.slice(0, 80).replace(/[^ !#-~]/g, '?')}"`

function percentOf(value: unknown, name: string): number {
  const percent = numberOf(value)
  if (percent === undefined || percent > 100) throw refused(name, 'write a percentage from 0 to 100')
  return percent
}

function urlOf(text: unknown, name: string): URL {
  const url = typeof text === 'string' && URL.canParse(text) ? new URL(text) : undefined
  if (url === undefined || !['http:', 'https:'].includes(url.protocol))
    throw refused(name, 'the collector needs an address such as http://127.0.0.1:4318')
  if (url.username !== '' || url.password !== '') throw refused(name, 'every token can read this setting; remove user and password')
  return url
}

function ownTracing(endpoint: unknown): Tracing {
  const url = urlOf(endpoint, key.endpoint)
  if (url.pathname === '/') url.pathname = '/v1/traces'
  return { protocol: 'otlp-http', url: url.href, percent: 1 }
}

function envoyTracing(config: Config): Tracing | undefined {
  const [listener] = jsonOf(config, key.listener)
  const name = at(listener, 'provider') === undefined ? key.tracer : key.listener
  if (!config[name]) return undefined
  const provider = at(listener, 'provider') ?? at(jsonOf(config, key.tracer)[0], 'http')
  const settings = at(provider, 'typed_config') ?? at(provider, 'config')
  const tracer = textAt(provider, 'name')
  const kind = textAt(settings, '@type') || tracer
  // Consul's default listeners start no traces. A listener with its own tracing settings has Envoy's default, 100%.
  const sampling = at(listener, 'random_sampling')
  const percent = listener !== undefined && sampling === undefined ? 100 : percentOf(at(sampling, 'value') ?? 0, key.listener)
  const url = (cluster: string, path: string) => urlOf(`${originOf(cluster, config, name)}/${path.replace(/^\//, '')}`, name).href
  if (/zipkin/i.test(kind)) {
    const path = textAt(settings, 'collector_endpoint').replace('/api/v1/', '/api/v2/') || '/api/v2/spans'
    return { protocol: 'zipkin', url: url(textAt(settings, 'collector_cluster'), path), percent }
  }
  if (!/opentelemetry/i.test(kind))
    throw refused(name, `the tracer ${quoted(tracer)} is not served; use zipkin or opentelemetry, or set ${key.endpoint}`)
  const serviceName = textAt(settings, 'service_name')
  const common = { percent, ...(serviceName !== '' && { serviceName }) }
  const http = at(settings, 'http_service.http_uri')
  if (http === undefined)
    return { protocol: 'otlp-grpc', url: url(textAt(settings, 'grpc_service.envoy_grpc.cluster_name'), ''), ...common }
  const path = textAt(http, 'uri').replace(/^(?:https?:\/\/)?[^/]*/, '') || '/v1/traces'
  return { protocol: 'otlp-http', url: url(textAt(http, 'cluster'), path), ...common }
}

/** Returns the URL origin for the first address of a static cluster. */
function originOf(cluster: string, config: Config, name: string): string {
  const found = jsonOf(config, key.clusters).find(each => at(each, 'name') === cluster)
  const address = at(found, 'load_assignment.endpoints.0.lb_endpoints.0.endpoint.address') ?? at(found, 'hosts.0')
  const host = textAt(address, 'socket_address.address')
  const port = numberOf(at(address, 'socket_address.port_value'))
  if (!/^[\w.:-]+$/.test(host) || port === undefined)
    throw refused(name, `give the cluster ${quoted(cluster)} an address and a port in ${key.clusters}`)
  return `${at(found, 'transport_socket') === undefined ? 'http' : 'https'}://${host.includes(':') ? `[${host}]` : host}:${port}`
}

/** Parses a key's JSON into a list, because Consul accepts several values separated by commas. */
function jsonOf(config: Config, name: string): unknown[] {
  const text = config[name] ?? ''
  try {
    if (typeof text === 'string' && text.length <= maxJsonLength) return JSON.parse(`[${text}]`) as unknown[]
  } catch {
    // Invalid JSON is refused below.
  }
  throw refused(name, `write JSON as text of up to ${maxJsonLength} characters`)
}

/** Returns the field at a dotted path. Envoy accepts each name in snake case and in camel case. */
function at(value: unknown, path: string): unknown {
  let found = value
  for (const name of path.split('.')) {
    if (typeof found !== 'object' || found === null) return undefined
    const members = found as Config
    found = members[name] ?? members[name.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase())]
  }
  return found ?? undefined
}

function textAt(value: unknown, path: string): string {
  const found = at(value, path)
  return typeof found === 'string' ? found : ''
}
