/**
 * Computes which services the admin partitions of a cluster export to each other. Callers follow the discovery chain of the exporting
 * partition, so an export also opens the targets of that chain. Exporter and importer both use these functions, and so agree on the
 * targets.
 */
import type { ChainRequest } from '../../../mesh/routing/discovery-chain-compiler.ts'
import type { ChainTarget, DiscoveryChain } from '../../../mesh/routing/discovery-chain.ts'
import { exportsToPartitions, partitionConsumersIn, withinPartition } from '../../../mesh/routing/exported.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { namesLeadingTo, readChain, type ChainTables } from './entries/chains.ts'
import { readTogether } from './tables/read-set.ts'
import type { Reading } from './tables/topics.ts'

export type Cluster = Pick<ChainRequest, 'datacenter' | 'trustDomain'>

/**
 * Compiles the chain of an exported service. A non-HTTP `protocol` leaves out routers and splitters. The value is undefined if the chain is
 * invalid.
 */
export function exportedChain(tables: ChainTables, service: string, cluster: Cluster, protocol = ''): Reading<DiscoveryChain | undefined> {
  const overrides = protocol === '' ? undefined : { overrideMeshGateway: {}, overrideProtocol: protocol }
  const reading = readChain(tables, { service, datacenter: cluster.datacenter, trustDomain: cluster.trustDomain, overrides })
  return { ...reading, value: reading.value.ok ? withinPartition(reading.value.chain) : undefined }
}

/** The targets that callers of an exported name may dial: those of its chain, and those of its resolver alone. */
export function exportedTargets(tables: ChainTables, service: string, cluster: Cluster): Reading<ChainTarget[]> {
  return readTogether(reads => {
    const whole = reads.read(exportedChain(tables, service, cluster))
    const isResolver = whole?.nodes[whole.startNode]!.resolver !== undefined
    const plain = isResolver ? undefined : reads.read(exportedChain(tables, service, cluster, 'tcp'))
    return Object.values({ ...plain?.targets, ...whole?.targets })
  })
}

/** Partitions whose callers may reach a service, sorted: it is exported to them under its own name, or under a name whose chain leads to it. */
export function callingPartitions(tables: ChainTables, service: string, cluster: Cluster): Reading<string[]> {
  return readTogether(reads => {
    const entry = reads.read(tables.configEntry('exported-services', tables.partitionName))
    if (!exportsToPartitions(entry)) return []
    const partitions = new Set(partitionConsumersIn(entry, service))
    for (const name of reads.read(namesLeadingTo(tables, service))) {
      const consumers = partitionConsumersIn(entry, name)
      if (consumers.every(each => partitions.has(each))) continue
      if (!reads.read(exportedTargets(tables, name, cluster)).some(target => isSameName(target.service, service))) continue
      for (const each of consumers) partitions.add(each)
    }
    return [...partitions].sort()
  })
}

/** An instance for readers in another partition: without the settings of its proxy, and without what its checks run and print. */
export function asExported({ node, service, checks }: CheckServiceNode): CheckServiceNode {
  const { destinationServiceName, destinationServiceId } = service.proxy
  return {
    node,
    service: { ...service, proxy: { mode: '', meshGateway: {}, expose: {}, destinationServiceName, destinationServiceId } },
    checks: checks.map(({ cause: _cause, accessorId: _accessor, ...each }) => ({ ...each, notes: '', output: '', definition: {} })),
  }
}
