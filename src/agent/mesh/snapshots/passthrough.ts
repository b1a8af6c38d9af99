/**
 * Chooses the endpoints to which a mesh gateway passes a peer's connections through. The gateway does not know the caller, so it fails over
 * for a whole peer: to the first healthy local target that is exported to that peer.
 */
import { nameOwner } from '../../state/catalog/name-owner.ts'
import { allDown, subsetEndpoints, targetEndpoints } from '../../state/catalog/endpoints.ts'
import { SnapshotBuilder, type SnapshotContext, type SnapshotTables } from './snapshot-builder.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { ChainTarget, DiscoveryChain } from '../../../mesh/routing/discovery-chain.ts'
import { leadsTo, passthroughTargets } from '../../../mesh/routing/exported.ts'
import { Endpoints, SniRoute, addressOf } from '../../../mesh/snapshot/snapshot.ts'

export interface Passthrough {
  /** The name of the `endpoints` resource. */
  endpoints: string
  /** The healthy failover targets in order of preference, while the preferred target has no healthy instance. */
  failovers: {
    /** The lower-case name that must be exported to the peer. */
    needs: string
    route: Pick<SniRoute, 'endpoints' | 'failover'>
  }[]
}

/** Adds the endpoints of the chain's targets. Returns undefined if no target has a mesh instance. */
export function addPassthrough(chain: DiscoveryChain, builder: SnapshotBuilder, { tables }: SnapshotContext): Passthrough | undefined {
  const targets = passthroughTargets(chain)
  if (targets.every(each => builder.read(tables.connectInstances(each.service)).length === 0)) return undefined
  const lists = targets.map(each => endpointsOf(each, builder, tables))
  const nameOf = (at: number) => (targets.length === 1 ? targetEndpoints(targets[0]!) : `${chain.serviceName}?failover=${at}`)
  for (const [at, list] of lists.entries()) {
    // The preferred target's endpoints stay in each list, as unhealthy ones, so that a failover does not drain its open connections.
    const own = new Set(list.endpoints.map(addressOf))
    const preferred = allDown(lists[0]!).endpoints.filter(each => !own.has(addressOf(each)))
    builder.add('endpoints', nameOf(at), at === 0 ? list : { endpoints: [...list.endpoints, ...preferred] })
  }
  const failovers = activeFailovers(chain, builder, tables).map(at => {
    const { service } = targets[at]!
    return { needs: nameKey(leadsTo(chain, service) ? chain.serviceName : service), route: { endpoints: nameOf(at), failover: service } }
  })
  return { endpoints: nameOf(0), failovers }
}

/** Returns the positions of the healthy failover targets, or none while the preferred target is healthy. */
export function activeFailovers(chain: DiscoveryChain, builder: SnapshotBuilder, tables: SnapshotTables): number[] {
  const targets = passthroughTargets(chain)
  if (targets.length < 2) return []
  const healthy = targets.flatMap((target, at) => (endpointsOf(target, builder, tables).endpoints.some(each => each.healthy) ? at : []))
  return healthy[0] === 0 ? [] : healthy
}

function endpointsOf({ service, subset }: ChainTarget, builder: SnapshotBuilder, tables: SnapshotTables): Endpoints {
  return subsetEndpoints(nameOwner(builder.read(tables.connectInstances(service))).instances, subset)
}
