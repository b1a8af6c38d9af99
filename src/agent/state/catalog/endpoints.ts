/**
 * Converts catalog instances to endpoints. Critical and maintenance make an endpoint unhealthy; a warning only lowers its weight. Instances
 * without address or port are left out.
 */
import { aggregateStatus, type AggregateStatus } from '../../../mesh/catalog/check.ts'
import { compileFilter } from '../../../mesh/filter/filter.ts'
import type { Locality } from '../../../mesh/catalog/node.ts'
import type { ResolverSubset } from '../../../mesh/config/routing-entry.ts'
import { CheckServiceNode, lanAddress, wanAddress, type ServiceAddress } from '../../../mesh/catalog/service.ts'
import { restartsOf } from '../../../mesh/catalog/gateway-restarts.ts'
import type { ChainTarget } from '../../../mesh/routing/discovery-chain.ts'
import { names, type Endpoint, type Endpoints } from '../../../mesh/snapshot/snapshot.ts'
import { isTerminating } from './entries/linked-services.ts'
import { isNodeLost, isOfLostAgent } from './liveness-check.ts'

/** The most endpoints in one list. Unhealthy ones are left out first. */
export const maxEndpoints = 1024

export function isDown(status: AggregateStatus): boolean {
  return status === 'critical' || status === 'maintenance'
}

/**
 * Returns an instance's health, ignoring the check that fails when servers lose contact with its agent: the instance may still serve.
 * Callers skip an address that they cannot reach, and retry it in the background. DNS and the health API do leave such instances out.
 */
export function servingStatus({ node, checks }: Pick<CheckServiceNode, 'node' | 'checks'>): AggregateStatus {
  return aggregateStatus(checks.filter(each => !isOfLostAgent(each, Boolean(node.peerName))))
}

/** True if a gateway, or the app of a sidecar, is among `instances`, and all others are down. */
export function isSoleInstance({ node, service }: CheckServiceNode, instances: readonly CheckServiceNode[]): boolean {
  const id = service.proxy.destinationServiceId || service.id
  const isOwn = (each: CheckServiceNode) => each.node.node === node.node && each.service.id === id
  return instances.every(each => isOwn(each) || isDown(servingStatus(each))) && instances.some(isOwn)
}

type AddressOf = (instance: CheckServiceNode) => ServiceAddress

/**
 * Cache of endpoints by instance array. The catalog returns the same array until one of its instances changes, so a health change rebuilds
 * the endpoints of one service only.
 */
const made = new Map<AddressOf, WeakMap<readonly CheckServiceNode[], Endpoints>>([
  [lanAddress, new WeakMap()],
  [wanAddress, new WeakMap()],
])

/** Endpoints with LAN addresses, for callers inside the cluster. */
export function lanEndpoints(instances: readonly CheckServiceNode[]): Endpoints {
  return endpointsOf(instances, lanAddress)
}

/** Endpoints of this partition's mesh gateways. `behind` lists the addresses of the remote gateways that callers reach through them. */
export function ownGatewayEndpoints(gateways: readonly CheckServiceNode[], behind: string[]): Endpoints {
  const restarts = restartsOf(gateways)
  return { ...lanEndpoints(gateways), behind, ...(restarts.length > 0 && { restarts }) }
}

/** Endpoints with WAN addresses, for callers in other clusters. */
export function wanEndpoints(instances: readonly CheckServiceNode[]): Endpoints {
  return endpointsOf(instances, wanAddress)
}

/** Returns a copy with every endpoint marked unhealthy. The other members stay, because they tell whose gateways these are. */
export function allDown({ endpoints, ...rest }: Endpoints): Endpoints {
  return { ...rest, endpoints: endpoints.map(endpoint => ({ ...endpoint, healthy: false })) }
}

const subsets = new WeakMap<readonly CheckServiceNode[], Map<string, Endpoints>>()

/** The endpoints of a resolver's subset, with LAN addresses: the instances that its filter matches, and terminating gateways, which apply it themselves. */
export function subsetEndpoints(instances: readonly CheckServiceNode[], { filter = '', onlyPassing = false }: ResolverSubset): Endpoints {
  if (filter === '' && !onlyPassing) return lanEndpoints(instances)
  const key = `${onlyPassing}/${filter}`
  let known = subsets.get(instances)
  if (known === undefined) subsets.set(instances, (known = new Map()))
  let value = known.get(key)
  if (value === undefined) {
    const compiled = filter === '' ? undefined : compileFilter(filter, CheckServiceNode)
    const selected =
      compiled === undefined ? instances : compiled.ok ? instances.filter(each => isTerminating(each) || compiled.test(each)) : []
    value = { endpoints: endpointsAt(selected, lanAddress, onlyPassing) }
    known.set(key, value)
  }
  return value
}

/** The locality of the service, else of its node; undefined if neither has a region. */
export function localityOf({ node, service }: CheckServiceNode): Locality | undefined {
  return [service.locality, node.locality].find(each => each?.region)
}

/**
 * Names an instance in endpoint ids. Imported instances get a prefix: a peer may have the same node names, and an agent must not mistake
 * them for its own host (snapshots/own-host.ts).
 */
export function instanceName({ node, service }: CheckServiceNode): string {
  return `${node.peerName ? `peer:${node.peerName}/` : ''}${node.node}/${service.id}`
}

function endpointsOf(instances: readonly CheckServiceNode[], addressOf: AddressOf): Endpoints {
  const known = made.get(addressOf)!
  let value = known.get(instances)
  if (value === undefined) {
    value = { endpoints: endpointsAt(instances, addressOf) }
    known.set(instances, value)
  }
  return value
}

function endpointsAt(instances: readonly CheckServiceNode[], addressOf: AddressOf, onlyPassing = false): Endpoint[] {
  const endpoints: Endpoint[] = []
  for (const instance of instances) {
    const { address, port } = addressOf(instance)
    if (address === '' || port < 1 || port > 65_535) continue
    const status = servingStatus(instance)
    const { passing, warning } = instance.service.weights
    const weight = status === 'warning' ? warning : passing
    const locality = localityOf(instance)
    endpoints.push({
      // The id includes the address: a peer renumbers its gateways when one is removed, and an id must not move to another address.
      id: `${instanceName(instance)}@${address}:${port}`,
      address,
      port,
      weight: Math.min(128, Math.max(1, weight)),
      healthy: !isDown(status) && weight > 0 && !(onlyPassing && status !== 'passing'),
      ...(isNodeLost(instance.checks) && { isLost: true }),
      ...(locality && { locality }),
    })
  }
  if (endpoints.length <= maxEndpoints) return endpoints
  return endpoints.sort((a, b) => Number(b.healthy) - Number(a.healthy)).slice(0, maxEndpoints)
}

/** The name of the endpoints resource of a local target. */
export function targetEndpoints({ service, serviceSubset = '' }: ChainTarget): string {
  return serviceSubset === '' ? names.upstream(service, '') : `${service}#${serviceSubset}`
}
