/** The listeners on which an Envoy accepts calls for its app: the public listener, which enforces intentions, and one for each exposed port. */
import { otherPathHeaders } from '../match/overrides.ts'
import type { SidecarPlan } from '../plan/plan.ts'
import type { Self } from '../snapshot/snapshot.ts'
import { refusalLogs } from './access-logs.ts'
import { Callers } from './callers.ts'
import { partnerSource, appCluster } from './clusters.ts'
import type { Configuration } from './configuration.ts'
import { httpManager, readsOriginalDestination, readsServerName, tcpProxy } from './filters.ts'
import { balanced, listenerAt, type Json } from './forms.ts'
import { guarded, readEscapeHatch } from './escape-hatches.ts'
import { checkedAt, closingOnRevocation } from './revocations.ts'
import { routeTable } from './routes.ts'

/** Name of the inbound route table. No service can have this name. */
export const inboundRoutes = '?inbound'

export function addInbound(into: Configuration, plan: SidecarPlan, isRevoked: boolean): void {
  const { self } = plan
  const { localClusterJson, publicListenerJson, isBalanced } = self.envoy ?? {}
  const ownApp = readEscapeHatch(into, 'envoy_local_cluster_json', localClusterJson, 'cluster')
  const cluster = (ownApp?.['name'] as string | undefined) ?? 'local_app'
  // Without this, Envoy's default would limit the app's cluster to 1,024 connections.
  const circuit_breakers = self.maxInboundConnections > 0 ? { thresholds: [{ max_connections: self.maxInboundConnections }] } : undefined
  const app = self.app!
  const sourceAddress = app.sourceAddress ?? partnerSource(into, self, app.socketPath ? [] : [app])
  const usualApp = () => ({
    ...appCluster(
      cluster,
      { ...app, sourceAddress },
      self.protocol,
      self.localConnectTimeoutMs,
      plan.l7 ? undefined : checkedAt(into, self),
    ),
    ...(!plan.l7 && closingOnRevocation(self.service)),
    circuit_breakers,
  })
  into.add('cluster', cluster, () => ownApp ?? usualApp(), [self])
  const callers = new Callers(into, plan, isRevoked)
  // The routes are sent even with a custom listener, because an Envoy that rejects that listener keeps the default one.
  const chain = callers.chain({ cluster, routes: inboundRoutes, stats: 'public_listener' })
  // A deregistered sidecar would miss revocations once its xDS stream ends. Send it no inbound listeners, so that it drains.
  if (self.deregistered) return
  const plaintext = () => ({
    filter_chain_match: { destination_port: self.app!.port },
    filters: [tcpProxy(self, 'permissive_public_listener', cluster)],
  })
  // The server name tells which name a partner has called. A plaintext caller may wait for the app's greeting, so it is not inspected.
  const appPort = { destination_port_range: { start: app.port, end: app.port + 1 } }
  const acceptsPlaintext = self.transparent?.isPermissive && ![0, self.listen.port].includes(app.port)
  const inspectors = plan.calledNames.size > 0 ? [{ ...readsServerName, filter_disabled: acceptsPlaintext ? appPort : undefined }] : []
  const listenerFilters = [...(self.transparent ? [readsOriginalDestination] : []), ...inspectors]
  const usual = () =>
    listenerAt('public_listener', self.listen, {
      filter_chains: [...(self.refusesCallers ? refusing(chain(), plan.l7) : [chain()]), ...(acceptsPlaintext ? [plaintext()] : [])],
      listener_filters: listenerFilters.length > 0 ? listenerFilters : undefined,
      traffic_direction: 'INBOUND',
      access_log: refusalLogs(self),
      ...balanced(isBalanced),
    })
  const own = readEscapeHatch(into, 'envoy_public_listener_json', publicListenerJson, 'listener')
  if (own) into.add('listener', own['name'] as string, () => withInspectors(guarded(own, callers.guards()), inspectors), callers.from)
  else if (publicListenerJson === undefined) into.add('listener', listenerAt('public_listener', self.listen, {}).name, usual, callers.from)
  addExposed(into, self, self.expose)
  if (self.exposedChecks) addExposed(into, self, self.exposedChecks.paths, self.exposedChecks.sources)
}

function withInspectors(listener: Json, inspectors: readonly Json[]): Json {
  if (inspectors.length === 0) return listener
  return { ...listener, listener_filters: [...((listener['listener_filters'] ?? []) as Json[]), ...inspectors] }
}

/**
 * Returns filter chains that refuse new callers. A more specific chain without filters closes new connections before their handshake. Open
 * TCP connections stay, because Envoy keeps the connections of an unchanged chain. Open HTTP connections would carry new calls, so their
 * chain is renamed, which drains them.
 */
function refusing(chain: Json, hasRequests: boolean): Json[] {
  const source_prefix_ranges = ['0.0.0.0', '128.0.0.0', '::', '8000::'].map(address_prefix => ({ address_prefix, prefix_len: 1 }))
  return [
    hasRequests ? { ...chain, name: `suspended${chain['name'] ? ' and revoked' : ''}` } : chain,
    { filter_chain_match: { source_prefix_ranges } },
  ]
}

function addExposed(into: Configuration, self: Self, all: Self['expose'], sources?: readonly string[]): void {
  const filter_chain_match = sources && {
    source_prefix_ranges: sources.map(each => ({ address_prefix: each, prefix_len: each.includes(':') ? 128 : 32 })),
  }
  for (const port of new Set(all.map(each => each.listenerPort))) {
    const paths = all.filter(each => each.listenerPort === port)
    const name = paths[0]!.path.replace(/[^A-Za-z0-9]+/g, '')
    const routes = paths.map(({ path, localPathPort, protocol = 'http' }) => {
      const cluster = `exposed_cluster_${localPathPort}${sources ? `_${protocol}` : ''}`
      into.add(
        'cluster',
        cluster,
        () => appCluster(cluster, { ...self.app!, socketPath: undefined, port: localPathPort }, protocol, self.localConnectTimeoutMs),
        [self],
      )
      return { match: { path }, route: { cluster }, request_headers_to_remove: otherPathHeaders() }
    })
    const table = `?exposed:${port}`
    into.add('routes', table, () => routeTable(table, routes), [self])
    const listener = listenerAt(
      `exposed_path_${name}`,
      { ...self.listen, port },
      {
        filter_chains: [{ filter_chain_match, filters: [httpManager(self, `exposed_path_filter_${name}_${port}`, table)] }],
        traffic_direction: 'INBOUND',
      },
    )
    into.add('listener', listener.name, () => listener, [self])
  }
}
