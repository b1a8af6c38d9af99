/**
 * Which peers a service is exported to, and the part of its discovery chain that callers from a peer may use: no targets in other peers or
 * datacenters, and no failover. The `consul` service is never exported.
 */
import { isHttpLike } from '../protocol.ts'
import type { ExportedServices } from '../config/config-entry.ts'
import { NameIndex } from '../name-index.ts'
import { isSameName } from '../service-name.ts'
import type { DiscoveryChain } from './discovery-chain.ts'
import { partitionOf } from '../partition-name.ts'

export const neverExported = 'consul'

const rowsByName = new NameIndex<ExportedServices['services'][number]>(row => [row.name])

/** Peers that a service is exported to, by name or by `*`. A peering with that name need not exist. */
export function consumersIn(entry: ExportedServices | undefined, service: string): string[] {
  if (entry === undefined || isSameName(service, neverExported)) return []
  const peers = new Set<string>()
  for (const row of rowsByName.find(entry.services, service, '*')) {
    for (const { peer } of row.consumers) if (peer) peers.add(peer)
  }
  return [...peers]
}

/** Partitions that a service is exported to, by name or by `*`. They need not exist. */
export function partitionConsumersIn(entry: ExportedServices | undefined, service: string): string[] {
  if (entry === undefined || isSameName(service, neverExported)) return []
  const consumers = rowsByName.find(entry.services, service, '*').flatMap(row => row.consumers)
  return [...new Set(consumers.flatMap(({ partition }) => (partition ? partitionOf(partition) : [])))]
}

export function isExportedToPartition(entry: ExportedServices | undefined, service: string, partition: string): boolean {
  return partitionConsumersIn(entry, service).includes(partition)
}

const restrictedChains = new WeakMap<DiscoveryChain, DiscoveryChain>()

/** The chain for callers from a peer. */
export function withinCluster(chain: DiscoveryChain): DiscoveryChain {
  let restrictedChain = restrictedChains.get(chain)
  if (restrictedChain === undefined) restrictedChains.set(chain, (restrictedChain = restricted(chain)))
  return restrictedChain
}

function restricted(chain: DiscoveryChain): DiscoveryChain {
  const nodes = Object.entries(chain.nodes).map(([key, node]) => {
    const { failover: _, ...resolver } = node.resolver ?? {}
    return [key, node.resolver ? { ...node, resolver } : node] as const
  })
  const targets = Object.entries(chain.targets).filter(([, target]) => target.datacenter === chain.datacenter)
  return { ...chain, nodes: Object.fromEntries(nodes) as DiscoveryChain['nodes'], targets: Object.fromEntries(targets) }
}

export function leadsTo({ targets, datacenter }: DiscoveryChain, service: string): boolean {
  return Object.values(targets).some(target => isSameName(target.service, service) && target.datacenter === datacenter)
}

/** True if the chain begins with a router or a splitter: the gateway of an exported service then ends TLS. */
export function readsRequests({ protocol, nodes, startNode }: DiscoveryChain): boolean {
  return isHttpLike(protocol) && nodes[startNode]!.type !== 'resolver'
}
