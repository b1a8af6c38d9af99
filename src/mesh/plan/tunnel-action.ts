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
  // Here an export was removed as well, or the agent is too old to report exports. Drain an exported TCP service's connection only briefly,
  // because an Envoy sidecar would not enforce a removed export.
  return { kind: 'drain', reason: 'name-removed', limit: scope === 'exported' && !hasRequests ? 'short' : usualLimit }
}

/** True if the route still has the connection's endpoint. Always true for a connection over a reverse session, which has no endpoint. */
export function hasEndpoint(route: GatewayRoute, endpoint: Endpoint | undefined): boolean {
  return endpoint === undefined || route.endpoints.some(each => addressOf(each) === addressOf(endpoint))
}

function keepsExport({ service, peer }: TunnelFacts, before: GatewayPlan | undefined, { self }: GatewayPlan): boolean {
  if (peer !== '') return keepsExports({ names: [nameKey(service)] }, self.consumerExports?.[peer])
  // The server name identifies neither the calling partition nor the exported name that led to it, so all partitions must have kept all
  // their exports.
  const partitions = Object.entries(before?.self.consumerExports ?? {}).filter(([key]) => key.startsWith(names.partitionSource('')))
  return partitions.length > 0 && partitions.every(([key, exports]) => keepsExports(exports, self.consumerExports?.[key]))
}

/**
 * Classifies a server name that has no route any more. Returns true if calling it is no longer allowed, which is the case if its endpoint
 * still exists. Returns false if the name is gone because its last endpoint is shutting down; in-flight calls may then finish.
 */
function isWithdrawn({ scope, peer, endpoint, hasRequests }: TunnelFacts, plan: GatewayPlan): boolean {
  // The exporting side enforces its own exports. At this gateway, an imported name also disappears with its last caller or instance, so it
  // counts as withdrawn only if the peer's CA roots are gone.
  if (scope === 'imported') return peer !== '' && ![...plan.roots.values()].some(roots => roots.peer === peer)
  // Other partitions dial the targets of a discovery chain directly, and a target's name disappears when a route changes. The called
  // sidecar enforces the export.
  if (scope === 'exported' && peer === '' && hasRequests) return false
  return scope === 'peer-server' || (endpoint !== undefined && plan.listed(endpoint) !== undefined)
}
