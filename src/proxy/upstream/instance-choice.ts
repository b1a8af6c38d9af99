/**
 * Decides which connection serves a request for which the load balancer has chosen one of a peer's instances. A new connection takes
 * several round trips, and the instance may refuse it. So a request without a hash uses any open connection meanwhile. If there is none, it
 * lets the gateway choose, which tries the instances without a further round trip.
 */
import type { PeerInstances } from '../../mesh/balance/peer-instances.ts'
import type { Endpoint } from '../../mesh/snapshot/snapshot.ts'
import type { GatewayConnections } from './gateway-connections.ts'

export interface InstanceChoice {
  /** The endpoint whose connections the request takes or waits for. */
  endpoint: Endpoint
  /** True if a connection to the chosen instance must be opened for later requests. */
  dials: boolean
}

/** `group` has the connections to `chosen`, of which none is at once as good as any other could be. */
export function substituteFor<Lease>(
  chosen: Endpoint,
  group: GatewayConnections<Lease>,
  instances: PeerInstances,
  fresh: boolean,
): InstanceChoice {
  const { gateway } = chosen.keyed!
  // A connection that the gateway assigns may lead to an ejected instance.
  const mayGuess = !instances.hasFailingApps
  const own = group.choose(fresh)
  const other = group.gateway.chooseAnyInstance(fresh, each => instances.isUsable(each), mayGuess)
  if (other !== undefined && (own === undefined || other.rank < own.rank))
    return { endpoint: other.endpoint, dials: group.requests >= group.growAt }
  // The further requests of a burst open connections to their own instances, or all would go to the one that the gateway chooses.
  const isFirst = own === undefined && group.gateway.dials.every(({ waiting }) => waiting === 0)
  return { endpoint: isFirst && mayGuess ? gateway : chosen, dials: false }
}
