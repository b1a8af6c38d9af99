/**
 * Finds the peers and partitions that a service is exported to, and the part of its discovery chain that their callers may use. That part
 * has no targets in other peers, partitions or datacenters. The `consul` service is never exported.
 */
import { isHttpLike } from '../config/protocol.ts'
import type { ExportedServices } from '../config/config-entry.ts'
import { NameIndex } from '../names/name-index.ts'
import { isSameName, nameKey } from '../names/service-name.ts'
import type { ChainNode, ChainTarget, DiscoveryChain } from './discovery-chain.ts'
import { otherPartition } from '../names/partition-name.ts'
import type { Route } from '../config/routing-entry.ts'

export const neverExported = 'consul'

const rowsByName = new NameIndex<ExportedServices['services'][number]>(row => [row.name])

/** Peers that a service is exported to, by name or by `*`. A peering with that name need not exist. */
export function consumersIn(entry: ExportedServices | undefined, service: string): string[] {
  if (entry === undefined || isSameName(service, neverExported)) return []
  const peers = new Set<string>()
  for (const row of rowsByName.find(entry.services, service, '*')) row.consumers.forEach(({ peer }) => peer && peers.add(peer))
  return [...peers]
}

/** Like `consumersIn(entry, service).some(test)`, without listing them all. */
export function hasConsumer(entry: ExportedServices | undefined, service: string, test: (peer: string) => unknown): boolean {
  if (entry === undefined || isSameName(service, neverExported)) return false
  return rowsByName.find(entry.services, service, '*').some(row => row.consumers.some(({ peer }) => peer && test(peer)))
}

export function isExportedToPeer(entry: ExportedServices | undefined, service: string, peer: string): boolean {
  const exported = namesExportedTo(entry, peer)
  return !isSameName(service, neverExported) && (exported.has('*') || exported.has(nameKey(service)))
}

/** The lower-case names that are exported to a peer, which may include `*`. */
export function namesExportedTo(entry: ExportedServices | undefined, peer: string): ReadonlySet<string> {
  return namesByConsumer(entry).peers.get(peer) ?? new Set()
}

/** The lower-case names that are exported to each peer and to each partition. */
export type NamesByConsumer = Record<'peers' | 'partitions', ReadonlyMap<string, ReadonlySet<string>>>

const consumersByEntry = new WeakMap<ExportedServices, NamesByConsumer>()

export function namesByConsumer(entry: ExportedServices | undefined): NamesByConsumer {
  if (entry === undefined) return indexConsumers([])
  if (!consumersByEntry.has(entry)) consumersByEntry.set(entry, indexConsumers(entry.services))
  return consumersByEntry.get(entry)!
}

function indexConsumers(rows: ExportedServices['services']): NamesByConsumer {
  const [peers, partitions] = [new Map<string, Set<string>>(), new Map<string, Set<string>>()]
  for (const row of rows) {
    const name = nameKey(row.name)
    // The consumers that have only this name have one set in common, which is copied before a name is added.
    const single = new Set([name])
    row.consumers.forEach(({ peer, partition }) => {
      const consumer = peer || partition
      if (!consumer) return
      const index = peer ? peers : partitions
      const known = index.get(consumer)
      index.set(consumer, known ? (known.size === 1 ? new Set(known) : known).add(name) : single)
    })
  }
  return { peers, partitions }
}

/** Partitions that a service is exported to, by name or by `*`. They need not exist. */
export function partitionConsumersIn(entry: ExportedServices | undefined, service: string): string[] {
  if (entry === undefined || isSameName(service, neverExported)) return []
  const consumers = rowsByName.find(entry.services, service, '*').flatMap(row => row.consumers)
  return [...new Set(consumers.flatMap(({ partition }) => otherPartition(partition, entry.name) ?? []))]
}

export function exportsToPartitions(entry: ExportedServices | undefined): boolean {
  return namesByConsumer(entry).partitions.size > 0
}

export function isExportedToPartition(entry: ExportedServices | undefined, service: string, partition: string): boolean {
  return partitionConsumersIn(entry, service).includes(partition)
}

const restrictedChains = new WeakMap<DiscoveryChain, DiscoveryChain>()

/** Returns the part of a chain that callers from a peer may use: only local targets. `mayFailOverTo` restricts it further. */
export function withinCluster(chain: DiscoveryChain): DiscoveryChain {
  let restrictedChain = restrictedChains.get(chain)
  if (restrictedChain === undefined) restrictedChains.set(chain, (restrictedChain = restricted(chain)))
  return restrictedChain
}

function restricted(chain: DiscoveryChain): DiscoveryChain {
  const isOwn = (id: string) => isOwnTarget(chain.targets[id]!, chain)
  const nodes = Object.entries(chain.nodes).map(([key, node]) => {
    const { failover, ...resolver } = node.resolver ?? {}
    const targets = node.resolver && isOwn(node.resolver.target) ? (failover?.targets.filter(isOwn) ?? []) : []
    return [
      key,
      node.resolver ? { ...node, resolver: { ...resolver, ...(targets.length > 0 && { failover: { targets } }) } } : node,
    ] as const
  })
  return { ...chain, nodes: Object.fromEntries(nodes) as DiscoveryChain['nodes'], targets: ownTargets(chain) }
}

/** Returns the local targets, without those that only a target elsewhere fails over to. */
function ownTargets(chain: DiscoveryChain): DiscoveryChain['targets'] {
  const isOwn = (id: string) => isOwnTarget(chain.targets[id]!, chain)
  const used = new Set(
    Object.values(chain.nodes).flatMap(({ resolver }) =>
      resolver && isOwn(resolver.target) ? [resolver.target, ...(resolver.failover?.targets.filter(isOwn) ?? [])] : [],
    ),
  )
  return Object.fromEntries(Object.entries(chain.targets).filter(([id]) => used.has(id)))
}

/** True for a target in the datacenter and the partition of its chain. */
export function isOwnTarget(target: ChainTarget, { datacenter, partition }: DiscoveryChain): boolean {
  return target.datacenter === datacenter && target.partition === partition
}

/** Returns the target of a chain that only redirects to a service in another partition, or undefined for any other chain. */
export function redirectToPartition({ nodes, startNode, targets, datacenter, partition }: DiscoveryChain): ChainTarget | undefined {
  const { resolver } = nodes[startNode]!
  const target = resolver && !resolver.failover ? targets[resolver.target] : undefined
  return target?.datacenter === datacenter && target.partition !== partition ? target : undefined
}

const partitionChains = new WeakMap<DiscoveryChain, DiscoveryChain>()

/** Placeholder for all resolvers that lead out of the partition. Requests that reach it fail. */
const elsewhere = {
  key: 'resolver:elsewhere',
  node: { type: 'resolver', name: 'elsewhere', resolver: { connectTimeoutMs: 0, target: 'elsewhere' } },
} as const

/** Returns the chain that proxies of other partitions receive. It hides the peers and other partitions that the whole chain leads to. */
export function withinPartition(chain: DiscoveryChain): DiscoveryChain {
  let known = partitionChains.get(chain)
  if (known === undefined) partitionChains.set(chain, (known = withoutOthers(chain)))
  return known
}

function withoutOthers(whole: DiscoveryChain): DiscoveryChain {
  const { serviceMeta: _, ...chain } = whole
  const targets = ownTargets(chain)
  const nodes: Record<string, ChainNode> = {}
  const leaves = (key: string) => chain.nodes[key]!.resolver !== undefined && !Object.hasOwn(targets, chain.nodes[key]!.resolver.target)
  for (const [key, node] of Object.entries(chain.nodes)) {
    const { routes, splits, resolver } = node
    if (leaves(key)) nodes[elsewhere.key] = elsewhere.node
    else if (resolver) {
      const { failover, ...rest } = resolver
      const others = failover?.targets.filter(id => Object.hasOwn(targets, id)) ?? []
      nodes[key] = { ...node, resolver: others.length > 0 ? { ...rest, failover: { targets: others } } : rest }
    } else if (routes) {
      const cut = ({ match }: Route) => ({ definition: { match }, nextNode: elsewhere.key, via: [] })
      nodes[key] = { ...node, routes: routes.map(each => (leaves(each.nextNode) ? cut(each.definition) : each)) }
    } else {
      const cut = ({ weight, group }: { weight: number; group?: number | undefined }) => ({
        definition: { weight },
        weight,
        nextNode: elsewhere.key,
        via: [],
        entry: '',
        ...(group !== undefined && { group }),
      })
      nodes[key] = { ...node, splits: splits!.map(each => (leaves(each.nextNode) ? cut(each) : each)) }
    }
  }
  return { ...chain, nodes, targets, ...(leaves(chain.startNode) && { startNode: elsewhere.key, startVia: [] }) }
}

/** True if a route, split or redirect leads to the local service. A failover does not count. */
export function leadsTo(chain: DiscoveryChain, service: string): boolean {
  const preferred = Object.values(chain.nodes).flatMap(({ resolver }) => chain.targets[resolver?.target ?? ''] ?? [])
  return preferred.some(target => isSameName(target.service, service) && isOwnTarget(target, chain))
}

/** A peer fails over only to a service that it can reach anyway. `exported` has the lower-case names that are exported to it. */
export function mayFailOverTo(chain: DiscoveryChain, service: string, exported: readonly string[]): boolean {
  return exported.includes('*') || exported.includes(nameKey(service)) || leadsTo(chain, service)
}

/** Returns the local targets of a chain that starts with a resolver: the preferred one, and then its failover targets. */
export function passthroughTargets(chain: DiscoveryChain): ChainTarget[] {
  const { nodes, startNode, targets } = withinCluster(chain)
  const { resolver } = nodes[startNode] ?? {}
  return resolver ? [resolver.target, ...(resolver.failover?.targets ?? [])].flatMap(id => targets[id] ?? []) : []
}

/**
 * True if a mesh gateway with this Proxy.Config terminates TLS for a peer's calls. With `isthmus_terminate_http` it does so for every HTTP
 * service, as Consul does.
 */
export function terminatesTls(chain: DiscoveryChain, config: Readonly<Record<string, unknown>> | undefined): boolean {
  return readsRequests(chain) || (isHttpLike(chain.protocol) && config?.['isthmus_terminate_http'] === true)
}

/** Key in the Meta of an exported virtual proxy. It says that the name's own instances are down, but another target serves its calls. */
export const servedElsewhereMeta = 'isthmus-served-elsewhere'
/** Key in the Meta of an exported virtual proxy. It says that the name has no instance, and that no target of its chain has a healthy one. */
export const unservedMeta = 'isthmus-unserved'

/** True if an HTTP chain begins with a router or a splitter. The mesh gateway of an exported service then terminates TLS. */
export function readsRequests({ protocol, nodes, startNode }: DiscoveryChain): boolean {
  return isHttpLike(protocol) && nodes[startNode]!.type !== 'resolver'
}
