/** Finds the peers to which a service is exported, by its own name or by `*`. The `consul` service is never exported. */
import { RecentMap } from '../../../lib/collections/recent-map.ts'
import type { ConsumerExports } from '../../../mesh/snapshot/consumer-exports.ts'
import { hasEnded } from '../../../mesh/peering/peering.ts'
import {
  consumersIn,
  hasConsumer,
  leadsTo,
  namesByConsumer,
  namesExportedTo,
  neverExported,
  readsRequests,
  type NamesByConsumer,
  withinCluster,
} from '../../../mesh/routing/exported.ts'
import { isSameName, nameKey } from '../../../mesh/names/service-name.ts'
import { chainNames, namesLeadingTo, passedThrough, readChain } from '../../state/catalog/entries/chains.ts'
import { distinctNames } from '../../state/catalog/name-owner.ts'
import { versionOf, type SnapshotBuilder, type SnapshotContext } from './snapshot-builder.ts'
import { compileSources } from '../../../mesh/authorization/intention-sources.ts'
import { names as resourceNames, type Self } from '../../../mesh/snapshot/snapshot.ts'
import { activeFailovers } from './passthrough.ts'
import { calledSources, providersOfCalled } from '../../../mesh/authorization/called-name.ts'
import { markLostPaths } from './lost-paths.ts'
import { routesOf } from '../../../mesh/access/partner-routes.ts'
import { providerResource } from '../../../mesh/config/jwt-provider.ts'

/** Peerings to which the service is exported, sorted. Consumers without a peering are ignored. */
export function consumersOf(service: string, builder: SnapshotBuilder, context: SnapshotContext): string[] {
  return listedConsumers(service, builder, context)
    .filter(peer => isLive(builder.read(context.tables.peering(peer))))
    .sort()
}

/** Peers to which the service is exported, with or without a peering. */
function listedConsumers(service: string, builder: SnapshotBuilder, { tables }: SnapshotContext): string[] {
  return consumersIn(builder.read(tables.configEntry('exported-services', tables.partitionName)), service)
}

/** Whether the service is exported to a peer with a live peering, for which `test` holds. */
export function hasLiveConsumer(
  service: string,
  builder: SnapshotBuilder,
  { tables }: SnapshotContext,
  test: (peer: string) => unknown = () => true,
): boolean {
  const entry = builder.read(tables.configEntry('exported-services', tables.partitionName))
  return hasConsumer(entry, service, peer => isLive(builder.read(tables.peering(peer))) && test(peer))
}

/** Names that may be exported: those listed by name, and with `*` every service and every name with a chain. */
export function exportableNames(builder: SnapshotBuilder, context: SnapshotContext): string[] {
  const { tables } = context
  const entry = builder.read(tables.configEntry('exported-services', tables.partitionName))
  const names = new Set(entry?.services.map(({ name }) => name).filter(name => name !== '*'))
  if (entry?.services.some(({ name }) => name === '*')) {
    for (const name of builder.read(tables.services()).keys()) names.add(name)
    for (const name of builder.read(chainNames(tables))) names.add(name)
  }
  const distinct = distinctNames(names, each => builder.read(tables.connectInstances(each)))
  return distinct.filter(each => !isSameName(each, neverExported)).sort()
}

/**
 * Peers whose callers may reach a service: those to which it is exported under its own name, or under a name whose chain leads to it. The result
 * includes peers without a live peering, which the caller must leave out.
 */
export function callersOf(service: string, builder: SnapshotBuilder, context: SnapshotContext): string[] {
  const peers = listedConsumers(service, builder, context)
  const { tables, datacenter } = context
  // Without exports, read no chains, so that changes of chains do not wake this proxy.
  if (!builder.read(tables.configEntry('exported-services', tables.partitionName))) return []
  for (const name of builder.read(namesLeadingTo(tables, service))) {
    if (isSameName(name, service)) continue
    const known = new Set(peers)
    const others = listedConsumers(name, builder, context).filter(peer => !known.has(peer))
    if (others.length === 0) continue
    const compiled = builder.read(readChain(tables, { service: name, datacenter, trustDomain: context.ca.trustDomain }))
    if (compiled.ok && leadsTo(compiled.chain, service)) peers.push(...others)
  }
  return peers.sort()
}

/** Adds the intentions of an exported name that also apply to its calls to other services, for a mesh gateway. */
export function addCalledName(name: string, builder: SnapshotBuilder, context: SnapshotContext): void {
  const called = { sources: calledSources(each => builder.read(context.tables.configEntry('service-intentions', each)), name) }
  builder.add('intentions', resourceNames.called(name), called)
}

/** Adds the intentions of each other exported name that is routed or fails over to the service, with the providers of their JWTs. */
export function addNamesPassedTo(service: string, builder: SnapshotBuilder, context: SnapshotContext): void {
  const { tables, datacenter, ca } = context
  const exports = builder.read(tables.configEntry('exported-services', tables.partitionName))
  for (const name of exports ? builder.read(namesLeadingTo(tables, service)) : []) {
    if (isSameName(name, service) || !hasConsumer(exports, name, () => true)) continue
    const compiled = builder.read(readChain(tables, { service: name, datacenter, trustDomain: ca.trustDomain }))
    if (!compiled.ok || !Object.values(withinCluster(compiled.chain).targets).some(each => isSameName(each.service, service))) continue
    const sources = calledSources(each => builder.read(tables.configEntry('service-intentions', each)), name)
    const providers = providersOfCalled(sources).flatMap(provider => {
      const entry = builder.read(tables.configEntry('jwt-provider', provider))
      return entry ? [[provider, providerResource(entry)] as const] : []
    })
    const editsRequests = routesOf(name, compiled.chain).some(each => each.editsRequests)
    builder.add('intentions', resourceNames.called(name), {
      sources: editsRequests ? markLostPaths(sources, { name, target: service }, builder, context) : sources,
      ...(providers.length > 0 && { jwtProviders: Object.fromEntries(providers) }),
      ...(editsRequests && { editsRequests }),
    })
  }
}

/**
 * Returns a digest of the routes by which peers reach the service, for the sidecar's `peerRoutes`. The routes are hashed because they
 * contain the names of other services.
 */
export function peerRoutesOf(service: string, builder: SnapshotBuilder, context: SnapshotContext): string | undefined {
  const { tables, datacenter, ca } = context
  const routes = [...new Set([service, ...builder.read(namesLeadingTo(tables, service))])].sort().flatMap(name => {
    if (!hasLiveConsumer(name, builder, context)) return []
    const compiled = builder.read(readChain(tables, { service: name, datacenter, trustDomain: ca.trustDomain }))
    if (!compiled.ok) return []
    if (readsRequests(compiled.chain)) return [[name]]
    // After a failover has ended, its callers must reconnect to return to the preferred target.
    const failovers = activeFailovers(compiled.chain, builder, context.unfiltered ?? tables)
    if (failovers.length > 0) return [[name, failovers.join()]]
    const { service: target = '', subset: { filter = '', onlyPassing = false } = {} } = passedThrough(compiled.chain) ?? {}
    return isSameName(name, target) && filter === '' && !onlyPassing ? [] : [[name, target, filter, onlyPassing]]
  })
  return routes.length === 0 ? undefined : versionOf(routes)
}

/**
 * Considers each peer or partition that the service's intentions name, but to which the service is not exported under its own name. Returns
 * the names that are exported to each of them. The sidecar gets these names only as digests.
 */
export function sidecarExports(service: string, builder: SnapshotBuilder, context: SnapshotContext): Self['consumerExports'] {
  const { tables } = context
  const { peers, partitions } = allConsumers(builder, context)
  if (peers.size + partitions.size === 0) return undefined
  const ofPartitions = new Map(Array.from(partitions, ([partition, exported]) => [resourceNames.partitionSource(partition), exported]))
  const { sources } = compileSources(name => builder.read(tables.configEntry('service-intentions', name)), service)
  const own = nameKey(service)
  const isIndirect = ({ peer = '' }: { peer?: string | undefined }) => {
    const exported = ofPartitions.get(peer) ?? peers.get(peer)
    return exported !== undefined && !exported.has(own) && !exported.has('*')
  }
  const found = new Map<string, ConsumerExports>()
  for (const key of new Set(sources.filter(isIndirect).map(each => each.peer!))) {
    const exported = (ofPartitions.get(key) ?? peers.get(key))!
    if (!ofPartitions.has(key) && !isLive(builder.read(tables.peering(key)))) continue
    const via = builder
      .read(namesLeadingTo(tables, service))
      .map(nameKey)
      .filter(name => exported.has(name))
    const roots = builder.read(tables.trustBundle(key))?.rootPems.map(pem => versionOf([pem]))
    found.set(key, { names: Array.from(exported, digest), ...(via.length > 0 && { via: via.map(digest) }), ...(roots && { roots }) })
  }
  return found.size > 0 ? Object.fromEntries(found) : undefined
}

const digests = new RecentMap<string>()

/** Cached, because the same names are exported to many peers. */
function digest(name: string): string {
  return digests.get(name) ?? digests.set(name, versionOf([name])).get(name)!
}

/** Lists, for a mesh gateway, the names that are exported to each live peer and each partition. */
export function gatewayExports(livePeers: readonly string[], builder: SnapshotBuilder, context: SnapshotContext): Self['consumerExports'] {
  const { peers, partitions } = allConsumers(builder, context)
  const found: [string, ConsumerExports][] = []
  for (const peer of livePeers) if (peers.has(peer)) found.push([peer, { names: [...peers.get(peer)!] }])
  for (const [partition, exported] of partitions) found.push([resourceNames.partitionSource(partition), { names: [...exported] }])
  return found.length > 0 ? Object.fromEntries(found) : undefined
}

/** Returns the lower-case names exported to the peer, which may include `*`. Changes for other peers do not wake the reader. */
export function readExportsTo(peer: string, builder: SnapshotBuilder, { tables }: SnapshotContext): string[] {
  return [...namesExportedTo(builder.read(tables.exportsFor(peer)), peer)]
}

function allConsumers(builder: SnapshotBuilder, { tables }: SnapshotContext): NamesByConsumer {
  return namesByConsumer(builder.read(tables.configEntry('exported-services', tables.partitionName)))
}

/** False for peerings that are being deleted or that the peer has terminated. */
export function isLive(peering: { state: string } | undefined): boolean {
  return peering !== undefined && !hasEnded(peering)
}
