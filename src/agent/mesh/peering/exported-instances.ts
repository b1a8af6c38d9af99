/**
 * Lists the instances among which a peer's callers may choose (mesh/catalog/keyed-instances.ts). They must be the endpoints that the mesh
 * gateways have for the peer's server name (snapshots/passthrough.ts), because a gateway refuses every other key.
 */
import { selectsInstancesMeta, type KeyedInstances } from '../../../mesh/catalog/keyed-instances.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import type { DiscoveryChain } from '../../../mesh/routing/discovery-chain.ts'
import { isExportedToPeer, leadsTo, passthroughTargets, terminatesTls } from '../../../mesh/routing/exported.ts'
import { keyedEndpoints } from '../../../mesh/snapshot/instance-keys.ts'
import { isDown, servingStatus, subsetEndpoints } from '../../state/catalog/endpoints.ts'
import { exportedChecks } from '../../state/catalog/liveness-check.ts'
import { nameOwner } from '../../state/catalog/name-owner.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'

/** Returns undefined if there is no choice, or if the gateways have to make it. */
export function exportedInstances(chain: DiscoveryChain, peer: string, tables: Tables): KeyedInstances | undefined {
  if (!selectInstances(tables.gateways().value, chain)) return undefined
  for (const { service, subset } of passthroughTargets(chain)) {
    if (!leadsTo(chain, service) && !isExportedToPeer(tables.exportsFor(peer).value, service, peer)) continue
    const { instances } = nameOwner(tables.connectInstances(service).value)
    const healthy = keyedEndpoints(subsetEndpoints(instances, subset).endpoints)
    if (healthy.size === 0) continue
    if (healthy.size === 1) return undefined
    const weights = Object.fromEntries(Array.from(healthy, ([key, { weight }]) => [key, weight]))
    return { weights, loadBalancer: chain.nodes[chain.startNode]!.loadBalancer }
  }
  return undefined
}

/** True if every gateway that gets calls passes the chain's connections through to the instance that the caller names. */
function selectInstances(gateways: readonly CheckServiceNode[], chain: DiscoveryChain): boolean {
  return everyGatewayInUse(
    gateways,
    ({ service }) => service.meta?.[selectsInstancesMeta] === 'true' && !terminatesTls(chain, service.proxy.config),
  )
}

/** True if at least one gateway passes the test, and those that fail it get no calls. */
export function everyGatewayInUse(gateways: readonly CheckServiceNode[], test: (gateway: CheckServiceNode) => boolean): boolean {
  const getsNoCalls = (gateway: CheckServiceNode) => isDown(servingStatus({ node: gateway.node, checks: [...exportedChecks(gateway)] }))
  return gateways.some(test) && gateways.every(each => test(each) || getsNoCalls(each))
}
