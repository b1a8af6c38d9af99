/** The terminal filters of an Envoy listener, for HTTP and for TCP, and the listeners of gateways. */
import { isHttp2 } from '../config/protocol.ts'
import type { Self } from '../snapshot/snapshot.ts'
import { logsOf, refusalLogs } from './access-logs.ts'
import type { Configuration } from './configuration.ts'
import { extension, listenerAt, noInternalClients, sameStream, typed, type Json } from './forms.ts'
import { readEscapeHatch } from './escape-hatches.ts'

export const rbacFilter = 'envoy.filters.http.rbac'
export const routerFilter = extension('envoy.filters.http.router', 'filters.http.router.v3.Router')
export const readsServerName = extension('envoy.filters.listener.tls_inspector', 'filters.listener.tls_inspector.v3.TlsInspector')
export const readsOriginalDestination = extension('envoy.filters.listener.original_dst', 'filters.listener.original_dst.v3.OriginalDst')
const lua = 'envoy.filters.http.lua'

/** Runs the script of a request's route, if it has one. */
export const scriptFilter = extension(lua, 'filters.http.lua.v3.Lua')

export function scriptOfRoute(inline_string: string): Json {
  return { [lua]: typed('filters.http.lua.v3.LuaPerRoute', { source_code: { inline_string } }) }
}

/** The addresses of a gateway, without duplicates. */
export function bindsOf({ envoy, listen }: Self): { name: string; address: string; port: number }[] {
  const all = envoy?.binds ?? [{ name: 'default', ...listen }]
  return all.filter((each, i) => all.findIndex(({ address, port }) => address === each.address && port === each.port) === i)
}

/** Adds the listeners of a gateway that has a filter chain for each server name. `from` must list everything that the chains depend on. */
export function addByServerName(into: Configuration, self: Self, chains: ReadonlyMap<string, () => Json>, from: readonly unknown[]): void {
  const members = () => ({
    listener_filters: [readsServerName],
    filter_chains: [...chains].map(([name, make]) => ({ filter_chain_match: { server_names: [name] }, ...make() })),
    // The empty default chain closes connections for other server names.
    default_filter_chain: {},
    access_log: refusalLogs(self),
  })
  for (const { name, ...place } of bindsOf(self))
    into.add('listener', listenerAt(name, place, {}).name, () => listenerAt(name, place, members()), [self, ...from])
}

/** Returns the tracing field of an HTTP connection manager, from `envoy_listener_tracing_json`. */
export function tracingOf(into: Configuration, { envoy }: Self): Json | undefined {
  const tracing = readEscapeHatch(into, 'envoy_listener_tracing_json', envoy?.listenerTracingJson, 'tracing')
  return tracing && { tracing }
}

/** The protocols that a server offers in its handshake. */
export function alpnOf(protocol: string): string[] {
  return isHttp2(protocol) ? ['h2', 'http/1.1'] : protocol === 'http' ? ['http/1.1'] : []
}

/**
 * Connect attempts of Envoy's TCP proxy. The sidecar of an app that is down may refuse connections (`Self.refusesCallers`), and Envoy may
 * pick the same instance again, so several attempts are needed.
 */
const connectAttempts = 5

/**
 * True if the stats prefix is that of an upstream in the mesh. False for the local app, for an original destination, and for a mesh
 * gateway's forwarded connections, which the original caller retries.
 */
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

/**
 * `routes` names an RDS resource. A route change then applies to the next request, whereas a listener change would not affect open
 * connections.
 */
export function httpManager(self: Self, stat_prefix: string, routes: string, filters: readonly Json[] = [], more: Json = {}): Json {
  return extension('envoy.filters.network.http_connection_manager', 'filters.network.http_connection_manager.v3.HttpConnectionManager', {
    stat_prefix,
    rds: { route_config_name: routes, config_source: sameStream },
    http_filters: [...filters, routerFilter],
    upgrade_configs: [{ upgrade_type: 'websocket' }],
    // The bootstrap defines the tracer. Existing traces are continued, but no new one is started.
    tracing: { random_sampling: {} },
    ...noInternalClients,
    access_log: logsOf(self),
    ...more,
  })
}
