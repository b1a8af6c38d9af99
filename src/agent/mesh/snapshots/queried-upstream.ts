/**
 * Adds an upstream that targets a prepared query. It leads to the first place where the query finds instances: this partition, another
 * partition or a peer. The query is evaluated again on each change of the catalog, so that failover is immediate.
 */
import { chosenBy, findQuery, placesOf } from '../../state/catalog/queries.ts'
import { isOfLostAgent } from '../../state/catalog/liveness-check.ts'
import { nameOwner } from '../../state/catalog/name-owner.ts'
import type { PreparedQuery } from '../../../mesh/catalog/prepared-query.ts'
import { internalSni } from '../../../mesh/names/sni.ts'
import { names } from '../../../mesh/snapshot/snapshot.ts'
import { serviceId } from '../../../mesh/names/spiffe.ts'
import { lanEndpoints } from '../../state/catalog/endpoints.ts'
import { missingShare } from './consent.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'
import { trafficOf } from './traffic.ts'
import { listenOf, peerTarget, type Dialled } from './upstreams.ts'
import { resolvedTarget, type PartitionTarget as Target } from './partition-targets.ts'

export function addQueried(dialled: Dialled, builder: SnapshotBuilder, context: SnapshotContext): void {
  const { upstream, client, locality } = dialled
  const query = findQuery(builder.read(context.tables.preparedQueries()), upstream.destinationName)
  const found = query && bestTarget(query, dialled, builder, context)
  // If the query finds no instance, the upstream has no endpoints, and the app gets an error.
  const target = found ?? localTarget(query?.service.service ?? upstream.destinationName, '', context)
  const protocol = upstream.config?.['protocol']
  builder.add('upstream', names.queried(upstream.destinationName), {
    ...target,
    // As in Consul, no discovery chain applies to a prepared query, so the service's configured protocol is ignored.
    protocol: typeof protocol === 'string' ? protocol.toLowerCase() : 'tcp',
    listen: listenOf(upstream),
    ...trafficOf({ upstream, client, resolver: undefined, peered: target.peer !== '' || target.throughGateways === true, locality }),
  })
}

/**
 * Returns the first target in which the query finds instances. A peer's service that the caller may not import, or has no share of,
 * is returned only if nothing else is found, so that the app learns why its calls fail.
 */
function bestTarget(query: PreparedQuery, dialled: Dialled, builder: SnapshotBuilder, context: SnapshotContext): Target | undefined {
  const { service } = query.service
  const { tables, datacenter } = context
  const places = builder.read(placesOf(query, tables, datacenter))
  let ended: Target | undefined
  let refused: Target | undefined
  for (const { peer = '', partition } of places) {
    if (partition !== undefined) {
      // As with a peer, the query decides whether to call this partition, and the exporter decides which instances serve the call.
      const foreign = tables.foreign(partition)
      const isFound = builder.read(foreign.exports(service)) && chosenBy(query, builder.read(foreign.connectInstances(service))).length > 0
      if (isFound) return resolvedTarget(service, partition, dialled, builder, context)
      continue
    }
    if (peer !== '') {
      // Apply the query to the peer's ordinary instances. The proxies that a peer sends stand for its gateways, and have neither the tags
      // nor the health of the instances.
      const isFound = chosenBy(query, builder.read(tables.instances(service, peer))).length > 0
      const target = isFound ? peerTarget(service, peer, dialled, builder, context) : undefined
      if (!target?.spiffeIds.length) refused ??= target
      else if (target.shareEnd !== undefined || missingShare(dialled.proxy, target, builder, context)) ended ??= target
      else return target
      continue
    }
    const instances = builder.read(tables.connectInstances(service))
    const chosen = chosenBy(query, instances)
    if (chosen.length === 0) continue
    const endpoints = names.queried(dialled.upstream.destinationName)
    builder.add('endpoints', endpoints, lanEndpoints(chosen))
    return localTarget(nameOwner(instances).spelling ?? service, endpoints, context)
  }
  const isLocalPlace = places.some(({ peer, partition }) => !peer && !partition)
  return (isLocalPlace ? lastResort(query, dialled, builder, context) : undefined) ?? ended ?? refused
}

/** Falls back to instances whose agent is unreachable, which may still serve. They are used only if the query finds no other instance. */
function lastResort(query: PreparedQuery, { upstream }: Dialled, builder: SnapshotBuilder, context: SnapshotContext): Target | undefined {
  const { service } = query.service
  const instances = builder.read(context.tables.connectInstances(service))
  const chosen = chosenBy(
    query,
    instances.map(each => ({ ...each, checks: each.checks.filter(check => !isOfLostAgent(check, false)) })),
  )
  if (chosen.length === 0) return undefined
  const endpoints = names.queried(upstream.destinationName)
  builder.add('endpoints', endpoints, lanEndpoints(chosen))
  return localTarget(nameOwner(instances).spelling ?? service, endpoints, context)
}

function localTarget(service: string, endpoints: string, { datacenter, ca: { trustDomain }, tables }: SnapshotContext): Target {
  const spiffeIds = [serviceId(trustDomain, datacenter, service, tables.partitionName)]
  return { service, peer: '', sni: internalSni(service, datacenter, trustDomain, tables.partitionName), spiffeIds, endpoints }
}
