/** Computes what a member of the exporter's sameness group is told about a service's subsets (mesh/routing/offered-subsets.ts). */
import type { DiscoveryChain } from '../../../mesh/routing/discovery-chain.ts'
import { keepsSubsetsMeta, offeredSubsets, subsetsToMeta } from '../../../mesh/routing/offered-subsets.ts'
import { subsetEndpoints } from '../../state/catalog/endpoints.ts'
import { nameOwner } from '../../state/catalog/name-owner.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { everyGatewayInUse } from './exported-instances.ts'

/** Returns the Meta of the service's virtual proxies. */
export function exportedSubsets(chain: DiscoveryChain, tables: Tables): [string, string][] {
  const { subsets = {} } = tables.configEntry('service-resolver', chain.serviceName).value ?? {}
  const { instances } = nameOwner(tables.connectInstances(chain.serviceName).value)
  const health = new Map(
    Object.entries(subsets).map(([name, subset]) => [name, subsetEndpoints(instances, subset).endpoints.some(each => each.healthy)]),
  )
  const gatewaysKeep = everyGatewayInUse(tables.gateways().value, ({ service }) => service.meta?.[keepsSubsetsMeta] === 'true')
  return subsetsToMeta(offeredSubsets(chain, health, gatewaysKeep))
}
