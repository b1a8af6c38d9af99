/** Decides what a new plan of a mesh gateway means for a connection that the gateway forwards unchanged. Only a revocation, or the removal of a lost endpoint, closes it at once. */
import { keepsExports } from '../snapshot/consumer-exports.ts'
import type { GatewayPlan, GatewayRoute } from './plan.ts'
import { addressOf, names, type Endpoint } from '../snapshot/snapshot.ts'
import { nameKey } from '../names/service-name.ts'

/** The route of a connection when it was opened. */
export interface TunnelFacts extends Pick<GatewayRoute, 'scope' | 'service' | 'peer'> {
  hasRequests: boolean
  /** Undefined over a reverse session. */
  endpoint: Endpoint | undefined
  /** The previous plan gave `route-removed`. */
  isStillExported: boolean
}

/**
 * The limits of a drain. `requests`: long enough for in-flight requests. `short`: for a connection that may be revoked. `idle`: short, or as soon as
 * it is idle. `idle-later`: the same after a delay, because the peer learns the new address of the servers through this connection.
 */
export type DrainLimit = 'requests' | 'short' | 'idle' | 'idle-later'

export type TunnelAction =
  | { kind: 'keep' }
  | { kind: 'close'; reason: 'export-revoked' | 'name-withdrawn' | 'endpoint-lost' }
  | { kind: 'drain'; reason: 'route-removed' | 'name-removed' | 'endpoint-removed' | 'tls-terminated'; limit: DrainLimit }

/** `route` is that of the connection's server name in `plan`. */
export function tunnelAction(
  tunnel: TunnelFacts,
  route: GatewayRoute | undefined,
  before: GatewayPlan | undefined,
  plan: GatewayPlan,
): TunnelAction {
  const { scope, peer, hasRequests, endpoint } = tunnel
  const usualLimit = scope === 'server' || scope === 'peer-server' ? 'idle' : 'requests'
  if (endpoint && before?.listed(endpoint)?.isLost && !plan.listed(endpoint)) return { kind: 'close', reason: 'endpoint-lost' }
  if (route?.upstream !== undefined) return { kind: 'drain', reason: 'tls-terminated', limit: 'requests' }
  if (route) return hasEndpoint(route, endpoint) ? { kind: 'keep' } : { kind: 'drain', reason: 'endpoint-removed', limit: usualLimit }
  if (scope === 'exported' && (peer !== '' || !hasRequests)) {
    // The name has lost its last instance, or a route.
    if (keepsExport(tunnel, before, plan)) return { kind: 'drain', reason: 'route-removed', limit: 'requests' }
    if (tunnel.isStillExported) return { kind: 'close', reason: 'export-revoked' }
  }
  if (scope === 'server') return { kind: 'drain', reason: 'name-removed', limit: 'idle-later' }
  if (isWithdrawn(tunnel, plan)) return { kind: 'close', reason: 'name-withdrawn' }
  // An export was removed too, or the agent is too old to say. An Envoy sidecar would not enforce a removed export.
  return { kind: 'drain', reason: 'name-removed', limit: scope === 'exported' && !hasRequests ? 'short' : usualLimit }
}

/** A connection over a reverse session has no endpoint. */
export function hasEndpoint(route: GatewayRoute, endpoint: Endpoint | undefined): boolean {
  return endpoint === undefined || route.endpoints.some(each => addressOf(each) === addressOf(endpoint))
}

function keepsExport({ service, peer }: TunnelFacts, before: GatewayPlan | undefined, { self }: GatewayPlan): boolean {
  if (peer !== '') return keepsExports({ names: [nameKey(service)] }, self.consumerExports?.[peer])
  // The server name identifies neither the calling partition nor the exported name that led to it.
  const partitions = Object.entries(before?.self.consumerExports ?? {}).filter(([key]) => key.startsWith(names.partitionSource('')))
  return partitions.length > 0 && partitions.every(([key, exports]) => keepsExports(exports, self.consumerExports?.[key]))
}

/** The name is gone although its endpoint is not: it may be called no longer. Otherwise its last endpoint is leaving, and calls may end there. */
function isWithdrawn({ scope, peer, endpoint, hasRequests }: TunnelFacts, plan: GatewayPlan): boolean {
  // The exporter enforces its exports. Here the name also disappears with its last caller or instance.
  if (scope === 'imported') return peer !== '' && ![...plan.roots.values()].some(roots => roots.peer === peer)
  // Other partitions dial the targets of a chain, whose names disappear with a route. The sidecar enforces the export.
  if (scope === 'exported' && peer === '' && hasRequests) return false
  return scope === 'peer-server' || (endpoint !== undefined && plan.listed(endpoint) !== undefined)
}
