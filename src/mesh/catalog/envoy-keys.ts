/** The `Config` keys that apply only to Envoys. Some are read for the bootstrap configuration; the others are sent in the snapshot. */
import * as z from 'zod'
import { numberOf } from '../config/proxy-settings.ts'
import type { NodeService } from './service.ts'

type Config = Readonly<Record<string, unknown>>

const OfUpstream = z.object({
  listenerJson: z.string().optional(),
  clusterJson: z.string().optional(),
  isBalanced: z.boolean().optional(),
})
export type EnvoyUpstreamSettings = z.infer<typeof OfUpstream>

export const EnvoySettings = z.object({
  publicListenerJson: z.string().optional(),
  localClusterJson: z.string().optional(),
  listenerTracingJson: z.string().optional(),
  /** Inbound connections are balanced evenly among Envoy's worker threads (`exact_balance`). */
  isBalanced: z.boolean().optional(),
  /** Gateways only: the addresses to listen on, in place of the address of the registration. */
  binds: z.array(z.object({ name: z.string(), address: z.string(), port: z.number().int() })).optional(),
  /** Gateways only: use just the first address of a host name (`LOGICAL_DNS`). */
  isLogicalDns: z.boolean().optional(),
  /** Mesh gateways: TCP keep-alive towards other clusters. 0 is the system's setting. */
  keepalive: z.object({ timeS: z.number(), intervalS: z.number(), probes: z.number() }).optional(),
  /** Settings of each upstream, by its name. */
  upstreams: z.record(z.string(), OfUpstream).optional(),
})
export type EnvoySettings = z.infer<typeof EnvoySettings>

const withPrefix = (names: string) => names.split(/\s+/).map(name => `envoy_${name}`)
const ofBootstrap = new Set(
  withPrefix(`stats_bind_addr ready_bind_addr extra_static_clusters_json extra_static_listeners_json extra_stats_sinks_json stats_config_json
    bootstrap_json_tpl`),
)
const ofGateways = 'bind_addresses bind_tagged_addresses no_default_bind'.split(' ')
const ofSnapshot = new Set([
  ...withPrefix('public_listener_json local_cluster_json listener_tracing_json dns_discovery_type'),
  ...ofGateways.flatMap(name => [`envoy_gateway_${name}`, `envoy_mesh_gateway_${name}`]),
  ...'enable_keepalive keepalive_time keepalive_interval keepalive_probes'.split(' ').map(name => `envoy_gateway_remote_tcp_${name}`),
])
const ofUpstream = new Set(withPrefix('listener_json cluster_json'))
export const envoyKeys = { ofBootstrap, ofSnapshot, ofUpstream }

export const notForEnvoys = 'neither the proxies of isthmus nor Envoys get it'
export const onlyForEnvoys = 'only an Envoy gets it'

/** Returns the explanation of why the key has no effect on a proxy of isthmus. */
export function envoyKeyNote(name: string, value: unknown, isOfUpstream = false): string {
  if (!isOfUpstream && ofBootstrap.has(name)) return 'only an Envoy reads it, when it starts'
  if (!(isOfUpstream ? ofUpstream : ofSnapshot).has(name)) return notForEnvoys
  return name.endsWith('_json') && !isJsonText(value) ? `${onlyForEnvoys}, and for that it must be JSON in a string` : onlyForEnvoys
}

function isJsonText(value: unknown): boolean {
  try {
    return typeof value === 'string' && (value === '' || typeof JSON.parse(value) === 'object')
  } catch {
    return false
  }
}

/** Consul also accepts strings and numbers as booleans. */
const isOn = (value: unknown) => value === true || value === 'true' || value === 1 || value === '1'
/** A value that is not a string is converted to JSON, so that a custom listener is never mistaken for an absent one. */
const textOf = (value: unknown) => (value ? (typeof value === 'string' ? value : JSON.stringify(value)) : undefined)
const exact = 'exact_balance'

/** Drops the fields that are undefined or false. Returns undefined if none remains. */
export function ifAny<T extends object>(members: T): T | undefined {
  const given = Object.entries(members).filter(([, value]) => value !== undefined && value !== false)
  return given.length > 0 ? (Object.fromEntries(given) as T) : undefined
}

/** `central` holds the upstream's settings from service-defaults, the most specific first. `config` overrides them. */
export function upstreamSettingsOf(
  config: Config = {},
  central: readonly ({ envoyListenerJson?: string; envoyClusterJson?: string; balanceOutboundConnections?: string } | undefined)[],
): EnvoyUpstreamSettings | undefined {
  const first = (key: keyof NonNullable<(typeof central)[number]>) => central.map(each => each?.[key]).find(Boolean)
  return ifAny({
    listenerJson: textOf(config['envoy_listener_json']) ?? first('envoyListenerJson'),
    clusterJson: textOf(config['envoy_cluster_json']) ?? first('envoyClusterJson'),
    isBalanced: (config['balance_outbound_connections'] ?? first('balanceOutboundConnections')) === exact,
  })
}

export function sidecarSettingsOf(config: Config): EnvoySettings {
  return {
    publicListenerJson: textOf(config['envoy_public_listener_json']),
    localClusterJson: textOf(config['envoy_local_cluster_json']),
    listenerTracingJson: textOf(config['envoy_listener_tracing_json']),
    isBalanced: config['balance_inbound_connections'] === exact,
  }
}

export function gatewaySettingsOf(
  config: Config,
  tagged: NodeService['taggedAddresses'],
  usual: { address: string; port: number },
): EnvoySettings {
  const key = (name: string) => config[`envoy_gateway_${name}`] ?? config[`envoy_mesh_gateway_${name}`]
  const more = [...(isOn(key('bind_tagged_addresses')) ? Object.entries(tagged ?? {}) : []), ...blocksOf(key('bind_addresses'))]
  const hasUsual = !isOn(key('no_default_bind'))
  const binds = [...(hasUsual ? [['default', usual] as const] : []), ...more].flatMap(([name, place]) => {
    const { address, port } = Object.fromEntries(blocksOf(place).map(([member, value]) => [member.toLowerCase(), value]))
    return typeof address === 'string' && address !== '' ? [{ name, address, port: Math.min(Math.floor(numberOf(port) ?? 0), 65_535) }] : []
  })
  const count = (name: string) => Math.floor(numberOf(config[`envoy_gateway_remote_tcp_keepalive_${name}`]) ?? 0)
  return {
    listenerTracingJson: textOf(config['envoy_listener_tracing_json']),
    binds: hasUsual && more.length === 0 ? undefined : binds.sort((a, b) => (a.name < b.name ? -1 : 1)),
    isLogicalDns: textOf(config['envoy_dns_discovery_type'])?.toUpperCase() === 'LOGICAL_DNS',
    keepalive: isOn(config['envoy_gateway_remote_tcp_enable_keepalive'])
      ? { timeS: count('time'), intervalS: count('interval'), probes: count('probes') }
      : undefined,
  }
}

/** The members of an object, which HCL may have written as a list of blocks. */
function blocksOf(value: unknown): [string, unknown][] {
  return [value].flat().flatMap(each => (typeof each === 'object' && each !== null ? Object.entries(each) : []))
}
