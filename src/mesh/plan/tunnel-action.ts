/**
 * Decides whether a mesh gateway keeps, drains or closes a passthrough connection (a tunnel) when its configuration (the plan) changes.
 * Only a revocation, or the removal of an endpoint that is cut off from the servers, closes the connection at once.
 */
import { keepsExports } from '../snapshot/consumer-exports.ts'
import type { GatewayPlan, GatewayRoute } from './plan.ts'
import { addressOf, names, type Endpoint } from '../snapshot/snapshot.ts'
import { nameKey } from '../names/service-name.ts'

/** The route of a connection when it was opened. */
export interface TunnelFacts extends Pick<GatewayRoute, 'scope' | 'service' | 'peer'> {
  hasRequests: boolean
  /** Undefined if the connection runs over a reverse session, which the peer's gateway has opened. */
  endpoint: Endpoint | undefined
  /** True if the previous plan's action for this connection was a drain with the reason `route-removed`. */
  isStillExported: boolean
}

/**
 * How long a drain may last:
 * - `requests`: long enough for in-flight requests.
 * - `short`: briefly, for a connection whose access may have been revoked.
 * - `idle`: like `short`, but the connection closes as soon as it is idle.
 * - `idle-later`: like `idle` after a delay, because the peer learns the servers' new address through this connection.
 */
export type DrainLimit = 'requests' | 'short' | 'idle' | 'idle-later'

export type TunnelAction =
  | { kind: 'keep' }
  | { kind: 'close'; reason: 'export-revoked' | 'name-withdrawn' | 'endpoint-lost' }
  | { kind: 'drain'; reason: 'route-removed' | 'name-removed' | 'endpoint-removed' | 'tls-terminated'; limit: DrainLimit }

/** `route` is the route that the new `plan` has for the connection's server name, if any. */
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
    // The service is still exported, so the server name is gone only because it lost its last instance or a route.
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

/**
 * True if the server name was removed while its endpoint remains, which means that calling it is no longer allowed. Otherwise its last
 * endpoint is shutting down, and in-flight calls may finish there.
 */
function isWithdrawn({ scope, peer, endpoint, hasRequests }: TunnelFacts, plan: GatewayPlan): boolean {
  // The exporter enforces its exports. Here the name also disappears with its last caller or instance.
  if (scope === 'imported') return peer !== '' && ![...plan.roots.values()].some(roots => roots.peer === peer)
  // Other partitions dial the targets of a chain, whose names disappear with a route. The sidecar enforces the export.
  if (scope === 'exported' && peer === '' && hasRequests) return false
  return scope === 'peer-server' || (endpoint !== undefined && plan.listed(endpoint) !== undefined)
}
