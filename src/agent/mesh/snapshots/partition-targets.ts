/**
 * How a proxy dials a service in another admin partition: at its sidecars, or through mesh gateways, which pass TLS through by its internal
 * server name. If the service is not exported, only the other partition's exports are read.
 */
import type { ChainTarget } from '../../../mesh/routing/discovery-chain.ts'
import { internalSni } from '../../../mesh/names/sni.ts'
import { addressOf, names, type Endpoints, type UpstreamResource } from '../../../mesh/snapshot/snapshot.ts'
import { serviceId } from '../../../mesh/names/spiffe.ts'
import { passedThrough } from '../../state/catalog/entries/chains.ts'
import type { ForeignTables } from '../../state/catalog/tables/foreign-tables.ts'
import { nameOwner } from '../../state/catalog/name-owner.ts'
import { exportedChain } from '../../state/catalog/partition-exports.ts'
import { allDown, ownGatewayEndpoints, subsetEndpoints, targetEndpoints, wanEndpoints } from '../../state/catalog/endpoints.ts'
import { clusterOf } from './place.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'
import { gatewayMode, type Dialled } from './upstreams.ts'

export type PartitionTarget = Pick<
  UpstreamResource,
  'service' | 'peer' | 'partition' | 'throughGateways' | 'sni' | 'spiffeIds' | 'endpoints'
>

/**
 * Returns a target without endpoints. The result is the same for a service that is not exported, and for a service or partition that does
 * not exist.
 */
export function closedTarget(service: string, partition: string, { datacenter, ca: { trustDomain } }: SnapshotContext): PartitionTarget {
  const spiffeIds = [serviceId(trustDomain, datacenter, service, partition)]
  return { service, peer: '', partition, sni: internalSni(service, datacenter, trustDomain, partition), spiffeIds, endpoints: '' }
}

/**
 * Returns the target that the other partition's service-resolver selects for a service. That partition's routers and splitters do not
 * apply.
 */
export function resolvedTarget(
  service: string,
  partition: string,
  dialled: Dialled,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): PartitionTarget {
  const foreign = context.tables.foreign(partition)
  const isExported = builder.read(foreign.exports(service))
  const chain = isExported ? builder.read(foreign.read(tables => exportedChain(tables, service, clusterOf(context), 'tcp'))) : undefined
  const target = chain && passedThrough(chain)
  return target ? exportedTarget(target, dialled, builder, context) : closedTarget(service, partition, context)
}

/** Adds the endpoints of a target in another partition. `target` must belong to a chain that is exported to this partition. */
export function exportedTarget(target: ChainTarget, dialled: Dialled, builder: SnapshotBuilder, context: SnapshotContext): PartitionTarget {
  const { service, partition, subset } = target
  const foreign = context.tables.foreign(partition)
  const { spelling = service, instances } = nameOwner(builder.read(foreign.connectInstances(service)))
  const spiffeIds = [serviceId(context.ca.trustDomain, context.datacenter, spelling, partition)]
  const found = { service, peer: '', partition, sni: target.name!, spiffeIds }
  const direct = subsetEndpoints(instances, subset)
  const name = names.inPartition(targetEndpoints(target), partition)
  const mode = gatewayMode(dialled, builder, context)
  if (mode !== 'local' && mode !== 'remote') {
    builder.add('endpoints', name, inPartition(direct, partition))
    return { ...found, endpoints: name }
  }
  const theirs = gatewaysOf(foreign, builder)
  const behind = theirs.endpoints.filter(each => each.healthy).map(addressOf)
  const gateways = mode === 'local' ? ownGatewayEndpoints(builder.read(context.tables.gateways()), behind) : theirs
  const healthy = direct.endpoints.filter(each => each.healthy).length
  const endpoints = `${name}&mode=${mode}`
  const isOpen = healthy > 0 && behind.length > 0
  builder.add('endpoints', endpoints, isOpen ? { ...gateways, instances: healthy } : allDown(gateways))
  return { ...found, throughGateways: true, endpoints }
}

/** The WAN addresses of the mesh gateways of another partition, without their nodes and names. */
export function gatewaysOf(foreign: ForeignTables, builder: SnapshotBuilder): Endpoints {
  const all = wanEndpoints(builder.read(foreign.gateways())).endpoints
  // Gateways behind one load balancer have the same address, which is healthy if one of them is.
  const byAddress = new Map([...all, ...all.filter(each => each.healthy)].map(each => [addressOf(each), each]))
  const origin = names.partitionSource(foreign.partition)
  return { endpoints: [...byAddress].map(([at, each]) => ({ ...each, id: `${origin}@${at}` })) }
}

const renamed = new WeakMap<Endpoints, Endpoints>()

/**
 * Prefixes endpoint ids with the partition. Partitions may have the same node names, and an agent must not mistake these endpoints for
 * instances on its own host (own-host.ts).
 */
function inPartition(own: Endpoints, partition: string): Endpoints {
  let value = renamed.get(own)
  if (value === undefined) {
    value = { endpoints: own.endpoints.map(each => ({ ...each, id: `${names.partitionSource(partition)}/${each.id}` })) }
    renamed.set(own, value)
  }
  return value
}
