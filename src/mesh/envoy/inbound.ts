/** The listeners at which an Envoy takes calls for its app: the public one with the intentions, and those of exposed paths. */
import type { SidecarPlan } from '../plan.ts'
import type { Self } from '../snapshot.ts'
import { appCluster } from './clusters.ts'
import type { Configuration } from './configuration.ts'
import { alpnOf, httpManager, rbacFilter, tcpProxy } from './filters.ts'
import { extension, listenerAt, regex, seconds, typed, type Json } from './forms.ts'
import { pathScript, plainPath } from './path-forms.ts'
import { rbacRules, type Judged } from './rbac.ts'
import { anyPath, routeTable } from './routes.ts'
import { addCallerRoots, serverTls, verifiedAsCaller } from './tls.ts'
import { tokenFilters, type TokenSurroundings } from './tokens.ts'

const app = 'local_app'
const scriptFilter = 'envoy.filters.http.lua'
/** No service can have this name. */
export const inboundRoutes = '?inbound'

export function addInbound(into: Configuration, plan: SidecarPlan, around: TokenSurroundings): void {
  const { self, authorizer } = plan
  const roots = [...plan.inboundTrustDomains].flatMap(each => plan.roots.get(each) ?? [])
  addCallerRoots(into, roots)
  into.add('cluster', app, () => appCluster(app, self.app!, self.protocol, self.localConnectTimeoutMs), [self])
  const tokens = plan.l7 ? tokenFilters(into, plan.jwtProviders, around) : []
  const make = () => {
    const filters = [...limitOf(self), ...(plan.l7 ? forRequests(plan, tokens) : forBytes(plan))]
    const filter_chains = [{ filters, transport_socket: serverTls(alpnOf(self.protocol), verifiedAsCaller, self.incomingTls) }]
    return listenerAt('public_listener', self.listen, { filter_chains, traffic_direction: 'INBOUND' })
  }
  into.add('listener', listenerAt('public_listener', self.listen, {}).name, make, [self, authorizer, ...plan.jwtProviders.values()])
  if (plan.l7) into.add('routes', inboundRoutes, () => routesOf(plan), [self, authorizer])
  addExposed(into, self)
}

function limitOf({ maxInboundConnections: max_connections }: Self): Json[] {
  const members = { stat_prefix: 'inbound_connection_limit', max_connections }
  return max_connections > 0
    ? [extension('envoy.filters.network.connection_limit', 'filters.network.connection_limit.v3.ConnectionLimit', members)]
    : []
}

function forBytes({ self, authorizer }: SidecarPlan): Json[] {
  const rules = rbacRules(authorizer.callerRules(), 'connection')
  return [
    extension('envoy.filters.network.rbac', 'filters.network.rbac.v3.RBAC', { stat_prefix: 'connect_authz', rules }),
    tcpProxy(self, 'public_listener', app, { idle_timeout: seconds(self.localIdleTimeoutMs) }),
  ]
}

function forRequests({ self, inboundTrustDomains }: SidecarPlan, tokens: readonly Json[]): Json[] {
  // The routes have the script and the rules. A request that met none of them is denied.
  const filters = [
    ...tokens,
    extension(scriptFilter, 'filters.http.lua.v3.Lua'),
    extension(rbacFilter, 'filters.http.rbac.v3.RBAC', { rules: {} }),
  ]
  return [
    httpManager(self, 'public_listener', inboundRoutes, filters, {
      // Only a gateway that passes on the call of a peer has anything to say in this header.
      forward_client_cert_details: inboundTrustDomains.size > 1 ? 'APPEND_FORWARD' : 'SANITIZE_SET',
      set_current_client_cert_details: { subject: true, cert: true, chain: true, dns: true, uri: true },
    }),
  ]
}

function routesOf({ self, authorizer }: SidecarPlan): Json {
  const sides = authorizer.callerRules()
  const route = { cluster: app, timeout: seconds(self.localRequestTimeoutMs), idle_timeout: seconds(self.localIdleTimeoutMs) }
  const rules = (judged: Judged) => ({
    [rbacFilter]: typed('filters.http.rbac.v3.RBACPerRoute', { rbac: { rules: rbacRules(sides, judged) } }),
  })
  const script = { [scriptFilter]: typed('filters.http.lua.v3.LuaPerRoute', { source_code: { inline_string: pathScript } }) }
  const request_headers_to_remove = self.hidesClientCert ? ['x-forwarded-client-cert'] : []
  return routeTable(inboundRoutes, [
    { match: regex(plainPath), route, request_headers_to_remove, typed_per_filter_config: rules('plain') },
    { match: anyPath, route, request_headers_to_remove, typed_per_filter_config: { ...script, ...rules('unusual') } },
  ])
}

function addExposed(into: Configuration, self: Self): void {
  for (const port of new Set(self.expose.map(each => each.listenerPort))) {
    const paths = self.expose.filter(each => each.listenerPort === port)
    const name = `exposed_path_${paths[0]!.path.replace(/[^A-Za-z0-9]+/g, '')}`
    const routes = paths.map(({ path, localPathPort, protocol = 'http' }) => {
      const cluster = `exposed_cluster_${localPathPort}`
      into.add(
        'cluster',
        cluster,
        () => appCluster(cluster, { address: self.app!.address, port: localPathPort }, protocol, self.localConnectTimeoutMs),
        [self],
      )
      return { match: { path }, route: { cluster } }
    })
    const table = `?exposed:${port}`
    into.add('routes', table, () => routeTable(table, routes), [self])
    const listener = listenerAt(
      name,
      { ...self.listen, port },
      { filter_chains: [{ filters: [httpManager(self, name, table)] }], traffic_direction: 'INBOUND' },
    )
    into.add('listener', listener.name, () => listener, [self])
  }
}
