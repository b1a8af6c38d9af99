/** Finds the peers to which a service is exported, by its own name or by `*`. The `consul` service is never exported. */
import type { ExportedServices } from '../../mesh/config/config-entry.ts'
import { hasEnded } from '../../mesh/peering/peering.ts'
import { consumersIn, leadsTo, neverExported, readsRequests } from '../../mesh/routing/exported.ts'
import { isSameName, nameKey } from '../../mesh/names/service-name.ts'
import { chainNames, namesLeadingTo, passedThrough, readChain } from '../catalog/chains.ts'
import { distinctNames } from '../catalog/name-owner.ts'
import { versionOf, type SnapshotBuilder, type SnapshotContext } from './snapshot-builder.ts'
import { compileSources } from '../../mesh/authorization/intention-sources.ts'
import { names as resourceNames, type Self } from '../../mesh/snapshot/snapshot.ts'

/** Peerings to which the service is exported, sorted. Consumers without a peering are ignored. */
export function consumersOf(service: string, builder: SnapshotBuilder, context: SnapshotContext): string[] {
  return listedConsumers(service, builder, context).filter(peer => isLive(builder.read(context.tables.peering(peer))))
}

/** Peers to which the service is exported, sorted, with or without a peering. */
export function listedConsumers(service: string, builder: SnapshotBuilder, { tables }: SnapshotContext): string[] {
  return consumersIn(builder.read(tables.configEntry('exported-services', tables.partitionName)), service).sort()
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
  const peers = new Set(listedConsumers(service, builder, context))
  const { tables, datacenter } = context
  // Without exports, read no chains, so that changes of chains do not wake this proxy.
  if (!builder.read(tables.configEntry('exported-services', tables.partitionName))) return []
  for (const name of builder.read(namesLeadingTo(tables, service))) {
    const consumers = isSameName(name, service) ? [] : listedConsumers(name, builder, context)
    if (consumers.every(peer => peers.has(peer))) continue
    const compiled = builder.read(readChain(tables, { service: name, datacenter, trustDomain: context.ca.trustDomain }))
    if (!compiled.ok || !leadsTo(compiled.chain, service)) continue
    for (const peer of consumers) peers.add(peer)
  }
  return [...peers].sort()
}

/**
 * Returns a digest of the routes by which peers reach the service, for the sidecar's `peerRoutes`. The routes are hashed because they
 * contain the names of other services.
 */
export function peerRoutesOf(service: string, builder: SnapshotBuilder, context: SnapshotContext): string | undefined {
  const { tables, datacenter, ca } = context
  const routes = [...new Set([service, ...builder.read(namesLeadingTo(tables, service))])].sort().flatMap(name => {
    if (!listedConsumers(name, builder, context).some(peer => isLive(builder.read(tables.peering(peer))))) return []
    const compiled = builder.read(readChain(tables, { service: name, datacenter, trustDomain: ca.trustDomain }))
    if (!compiled.ok) return []
    if (readsRequests(compiled.chain)) return [[name]]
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
  const consumers = allConsumers(builder, context)
  if (consumers.size === 0) return undefined
  const { sources } = compileSources(name => builder.read(tables.configEntry('service-intentions', name)), service)
  const own = nameKey(service)
  const found = [...new Set(sources.map(({ peer = '' }) => peer))].flatMap(key => {
    const { isPeer, digests } = consumers.get(key) ?? {}
    if (digests === undefined || digests.has('*') || digests.has(own)) return []
    if (isPeer && !isLive(builder.read(tables.peering(key)))) return []
    const via = builder.read(namesLeadingTo(tables, service)).flatMap(name => digests.get(nameKey(name)) ?? [])
    const roots = builder.read(tables.trustBundle(key))?.rootPems.map(pem => versionOf([pem]))
    return [[key, { names: [...digests.values()], ...(via.length > 0 && { via }), ...(roots && { roots }) }] as const]
  })
  return found.length > 0 ? Object.fromEntries(found) : undefined
}

/** Lists, for a mesh gateway, the names that are exported to each live peer and each partition. */
export function gatewayExports(
  livePeers: ReadonlySet<string>,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): Self['consumerExports'] {
  const found = [...allConsumers(builder, context)]
    .filter(([key, { isPeer }]) => !isPeer || livePeers.has(key))
    .map(([key, { digests }]) => [key, { names: [...digests.keys()] }] as const)
  return found.length > 0 ? Object.fromEntries(found) : undefined
}

/** Returns the lower-case names exported to the peer, which may include `*`. Changes for other peers do not wake the reader. */
export function namesExportedTo(peer: string, builder: SnapshotBuilder, { tables }: SnapshotContext): string[] {
  return [
    ...(consumersOfEntry(builder.read(tables.exportsFor(peer)))
      .get(peer)
      ?.digests.keys() ?? []),
  ]
}

interface Consumer {
  isPeer: boolean
  /** Digest of each name that is exported to this consumer, by lower-case name. */
  digests: Map<string, string>
}

const consumersByEntry = new WeakMap<ExportedServices, Map<string, Consumer>>()

function allConsumers(builder: SnapshotBuilder, { tables }: SnapshotContext): ReadonlyMap<string, Consumer> {
  return consumersOfEntry(builder.read(tables.configEntry('exported-services', tables.partitionName)))
}

function consumersOfEntry(entry: ExportedServices | undefined): ReadonlyMap<string, Consumer> {
  if (entry === undefined) return new Map()
  if (!consumersByEntry.has(entry)) consumersByEntry.set(entry, indexConsumers(entry))
  return consumersByEntry.get(entry)!
}

function indexConsumers({ services }: ExportedServices): Map<string, Consumer> {
  const index = new Map<string, Consumer>()
  for (const { name, consumers } of services) {
    const digest = versionOf([nameKey(name)])
    for (const { peer, partition = '' } of consumers) {
      const key = peer || resourceNames.partitionSource(partition)
      if (!index.has(key)) index.set(key, { isPeer: Boolean(peer), digests: new Map() })
      index.get(key)!.digests.set(nameKey(name), digest)
    }
  }
  return index
}

/** False for peerings that are being deleted or that the peer has terminated. */
export function isLive(peering: { state: string } | undefined): boolean {
  return peering !== undefined && !hasEnded(peering)
}
