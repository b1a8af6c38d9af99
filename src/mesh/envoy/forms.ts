/** Small pieces of Envoy's configuration, in its JSON form. A member that is undefined is left out. */

export type Json = Readonly<Record<string, unknown>>

export const resourceTypes = {
  secret: 'envoy.extensions.transport_sockets.tls.v3.Secret',
  cluster: 'envoy.config.cluster.v3.Cluster',
  endpoints: 'envoy.config.endpoint.v3.ClusterLoadAssignment',
  listener: 'envoy.config.listener.v3.Listener',
  routes: 'envoy.config.route.v3.RouteConfiguration',
} as const
export type ResourceType = keyof typeof resourceTypes

/** Config source for a referenced resource: the same ADS stream that delivered the referring one. */
export const sameStream = { ads: {}, resource_api_version: 'V3' } as const

/** `type` is a message under `envoy.extensions`. */
export function typed(type: string, members: Json = {}): Json {
  return { '@type': `type.googleapis.com/envoy.extensions.${type}`, ...members }
}

export function extension(name: string, type: string, members?: Json): Json {
  return { name, typed_config: typed(type, members) }
}

export function seconds(ms: number | undefined): string | undefined {
  return ms === undefined || ms < 0 ? undefined : `${(ms / 1000).toFixed(3)}s`
}

export interface Place {
  address: string
  port: number
  socketPath?: string | undefined
  /** File mode of the socket, in octal. */
  socketMode?: string | undefined
}

export function addressAt({ address, port, socketPath, socketMode }: Place): Json {
  if (socketPath) return { pipe: { path: socketPath, mode: socketMode ? Number.parseInt(socketMode, 8) || undefined : undefined } }
  return { socket_address: { address, port_value: port } }
}

/** A listener gets the name that Consul would give it, so that an Envoy that moves over from Consul updates it in place. */
export function listenerAt(name: string, place: Place, members: Json): Json & { name: string } {
  return { name: `${name}:${place.socketPath || `${place.address}:${place.port}`}`, address: addressAt(place), ...members }
}

/** Listener fields that balance connections evenly among Envoy's worker threads. */
export function balanced(isWanted: boolean | undefined): Json {
  return isWanted ? { connection_balance_config: { exact_balance: {} } } : {}
}

/** A string matcher whose regex must match the whole value. */
export function regex(pattern: string): Json {
  return { safe_regex: { regex: pattern } }
}

export { literalPattern as quoted } from '../match/text.ts'

export function isIpAddress(host: string): boolean {
  return host.includes(':') || /^\d+(?:\.\d+){3}$/.test(host)
}

/** Before 1.33, an Envoy takes private addresses for internal by default, also in `X-Forwarded-For`, and obeys their `x-envoy-*` headers. */
export const noInternalClients = { internal_address_config: { cidr_ranges: [{ address_prefix: '0.0.0.0', prefix_len: 32 }] } }
