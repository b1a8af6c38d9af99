/**
 * Finds the ports of a sidecar's app at which ::1 belongs to another registration on the same node. The sidecar gets them as
 * `othersIpv6Ports`.
 */
import type { CheckServiceNode, NodeService } from '../../../mesh/catalog/service.ts'
import type { SnapshotContext } from './snapshot-builder.ts'

/** A port and its owner. The owner is the service id of an app, or empty for the port of an upstream. */
type Claim = [port: number | undefined, owner: string]

const claimsByList = new WeakMap<readonly NodeService[], Claim[]>()

/**
 * The read of the node's services is deliberately not recorded as a dependency, or each registration would wake all sidecars of its node.
 * The result matters only while the app is down, and a change of the app's health rebuilds the sidecar's `self` resource anyway.
 */
export function ipv6PortsOfOthers({ node, service }: CheckServiceNode, ports: number[], tables: SnapshotContext['tables']): number[] {
  const services = tables.nodeServices(node.node).value?.services ?? []
  if (!claimsByList.has(services)) claimsByList.set(services, services.flatMap(claimsOf))
  const others = claimsByList.get(services)!.filter(([, owner]) => owner !== service.proxy.destinationServiceId)
  return ports.filter(port => others.some(([claimed]) => claimed === port))
}

function claimsOf({ id, address, port, proxy }: NodeService): Claim[] {
  const claim = (at: string | undefined, ...each: Claim): Claim[] => (at === '::1' || at === '::' ? [each] : [])
  return [
    ...claim(address, port, id),
    ...claim(proxy.localServiceAddress, proxy.localServicePort, proxy.destinationServiceId ?? id),
    ...(proxy.upstreams ?? []).flatMap(each => claim(each.localBindAddress, each.localBindPort, '')),
  ]
}
