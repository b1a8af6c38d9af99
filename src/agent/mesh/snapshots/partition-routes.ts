/**
 * The routes of a mesh gateway for calls between admin partitions. Both gateways pass TLS through, routing by the target's internal server
 * name: the caller's gateway forwards to the exporting partition's gateways, which forward to the instances. A name is served only while it
 * has mesh instances.
 */
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { isHttpLike } from '../../../mesh/config/protocol.ts'
import type { ChainTarget } from '../../../mesh/routing/discovery-chain.ts'
import { partitionConsumersIn } from '../../../mesh/routing/exported.ts'
import { names, type Endpoints, type SniRoute } from '../../../mesh/snapshot/snapshot.ts'
import { chainNames } from '../../state/catalog/entries/chains.ts'
import type { ForeignTables } from '../../state/catalog/tables/foreign-tables.ts'
import { nameOwner } from '../../state/catalog/name-owner.ts'
import { exportedTargets } from '../../state/catalog/partition-exports.ts'
import { allDown, subsetEndpoints, targetEndpoints } from '../../state/catalog/endpoints.ts'
import { gatewaysOf } from './partition-targets.ts'
import { clusterOf } from './place.ts'
import { snapshotLimits, type SnapshotBuilder, type SnapshotContext } from './snapshot-builder.ts'

type TargetTables = Pick<ForeignTables, 'connectInstances' | 'protocol'>

/** Returns the names of the other partitions. Use them only for decisions: a snapshot must not reveal them. */
export function otherPartitions(builder: SnapshotBuilder, { tables }: SnapshotContext): string[] {
  const all = builder.read(tables.foreign(defaultPartition).read(each => each.partitions())).map(({ name }) => name)
  return [defaultPartition, ...all].filter(name => name !== tables.partitionName)
}

/** Adds the routes of a name, if it is exported to a partition. Returns their server names in lower case. */
export function addExportedToPartitions(service: string, builder: SnapshotBuilder, context: SnapshotContext): string[] {
  const { tables } = context
  if (partitionConsumersIn(builder.read(tables.configEntry('exported-services', tables.partitionName)), service).length === 0) return []
  return builder.read(exportedTargets(tables, service, clusterOf(context))).flatMap(target => {
    const found = routeTo(target, tables, builder)
    if (found === undefined) return []
    const endpoints = targetEndpoints(target)
    builder.add('endpoints', endpoints, found.instances)
    builder.add('exported', found.route.sni, { ...found.route, partition: '*', endpoints })
    return found.route.sni
  })
}

/** The partitions that export a name to this one. */
export function exportersTo(builder: SnapshotBuilder, context: SnapshotContext): string[] {
  return otherPartitions(builder, context).filter(name => namesFrom(name, builder, context).length > 0)
}

export function addImportedFrom(partition: string, builder: SnapshotBuilder, context: SnapshotContext): void {
  for (const service of builder.part(part => importedNames(partition, part, context)))
    builder.part(part => addImported(service, partition, part, context))
}

/** Returns the names that another partition's exported-services entry exports to this partition, which may include `*`. */
function namesFrom(partition: string, builder: SnapshotBuilder, { tables }: SnapshotContext): string[] {
  const rows = builder.read(tables.foreign(partition).configEntry('exported-services', partition))?.services ?? []
  return rows
    .filter(({ consumers }) => consumers.some(each => each.partition?.toLowerCase() === tables.partitionName))
    .map(({ name }) => name)
}

function importedNames(partition: string, builder: SnapshotBuilder, context: SnapshotContext): string[] {
  const foreign = context.tables.foreign(partition)
  const listed = namesFrom(partition, builder, context)
  const all = listed.includes('*') ? [...builder.read(foreign.services()).keys(), ...builder.read(foreign.read(chainNames))] : []
  return [...new Set([...listed.filter(name => name !== '*'), ...all])].slice(0, snapshotLimits.maxImportedPerPeer)
}

function addImported(service: string, partition: string, builder: SnapshotBuilder, context: SnapshotContext): void {
  const foreign = context.tables.foreign(partition)
  if (!builder.read(foreign.exports(service))) return
  for (const target of builder.read(foreign.read(tables => exportedTargets(tables, service, clusterOf(context))))) {
    const found = routeTo(target, foreign, builder)
    if (found === undefined) continue
    const endpoints = names.inPartition(targetEndpoints(target).toLowerCase(), partition)
    const gateways = gatewaysOf(foreign, builder)
    builder.add(
      'endpoints',
      `${endpoints}&mode=remote`,
      found.instances.endpoints.some(each => each.healthy) ? gateways : allDown(gateways),
    )
    builder.add('imported', endpoints, { ...found.route, partition, endpoints: `${endpoints}&mode=remote` })
  }
}

function routeTo(
  target: ChainTarget,
  tables: TargetTables,
  builder: SnapshotBuilder,
): { route: Omit<SniRoute, 'endpoints'>; instances: Endpoints } | undefined {
  const { spelling: service, instances } = nameOwner(builder.read(tables.connectInstances(target.service)))
  if (service === undefined) return undefined
  const hasRequests = isHttpLike(builder.read(tables.protocol(service)))
  const route = { sni: target.name!.toLowerCase(), service, peer: '', ...(hasRequests && { hasRequests }) }
  return { route, instances: subsetEndpoints(instances, target.subset) }
}
