/** Finds the peers to which a service is exported, by its own name or by `*`. The `consul` service is never exported. */
import { hasEnded } from '../../mesh/peering.ts'
import { consumersIn, leadsTo, neverExported, partitionConsumersIn, readsRequests } from '../../mesh/routing/exported.ts'
import { isSameName } from '../../mesh/service-name.ts'
import { chainNames, namesLeadingTo, passedThrough, readChain } from '../catalog/chains.ts'
import { distinctNames } from '../catalog/name-owner.ts'
import { versionOf, type SnapshotBuilder, type SnapshotContext } from './snapshot-builder.ts'
import { compileSources } from '../../mesh/intention-sources.ts'
import { names as resourceNames, type Self } from '../../mesh/plan/snapshot.ts'

/** Peerings to which the service is exported, sorted. Consumers without a peering are ignored. */
export function consumersOf(service: string, builder: SnapshotBuilder, context: SnapshotContext): string[] {
  const entry = builder.read(context.tables.configEntry('exported-services', context.tables.partitionName))
  return consumersIn(entry, service)
    .filter(peer => isLive(builder.read(context.tables.peering(peer))))
    .sort()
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

/** Peers whose callers may reach a service: those to which it is exported under its own name, or under a name whose chain leads to it. */
export function callersOf(service: string, builder: SnapshotBuilder, context: SnapshotContext): string[] {
  const peers = new Set(consumersOf(service, builder, context))
  const { tables, datacenter } = context
  // Without exports, read no chains, so that changes of chains do not wake this proxy.
  if (!builder.read(tables.configEntry('exported-services', tables.partitionName))) return []
  for (const name of builder.read(namesLeadingTo(tables, service))) {
    const consumers = isSameName(name, service) ? [] : consumersOf(name, builder, context)
    if (consumers.every(peer => peers.has(peer))) continue
    const compiled = builder.read(readChain(tables, { service: name, datacenter, trustDomain: context.ca.trustDomain }))
    if (!compiled.ok || !leadsTo(compiled.chain, service)) continue
    for (const peer of consumers) peers.add(peer)
  }
  return [...peers].sort()
}

/** See `Self.peerRoutes`. A digest, because it is made of the names of other services. */
export function peerRoutesOf(service: string, builder: SnapshotBuilder, context: SnapshotContext): string | undefined {
  const { tables, datacenter, ca } = context
  const routes = [...new Set([service, ...builder.read(namesLeadingTo(tables, service))])].sort().flatMap(name => {
    if (consumersOf(name, builder, context).length === 0) return []
    const compiled = builder.read(readChain(tables, { service: name, datacenter, trustDomain: ca.trustDomain }))
    if (!compiled.ok) return []
    if (readsRequests(compiled.chain)) return [[name]]
    const { service: target = '', subset: { filter = '', onlyPassing = false } = {} } = passedThrough(compiled.chain) ?? {}
    return isSameName(name, target) && filter === '' && !onlyPassing ? [] : [[name, target, filter, onlyPassing]]
  })
  return routes.length === 0 ? undefined : versionOf(routes)
}

/** See `Self.exportVersions`. */
export function exportVersionsOf(service: string, builder: SnapshotBuilder, { tables }: SnapshotContext): Self['exportVersions'] {
  const entry = builder.read(tables.configEntry('exported-services', tables.partitionName))
  if (entry === undefined) return undefined
  const { sources } = compileSources(name => builder.read(tables.configEntry('service-intentions', name)), service)
  const direct = new Set([
    ...consumersIn(entry, service),
    ...partitionConsumersIn(entry, service).map(each => resourceNames.partitionSource(each)),
  ])
  const keys = new Set(sources.flatMap(({ peer }) => (peer && !direct.has(peer) ? peer : [])))
  const versions = [...keys].flatMap(key => {
    const exported = entry.services
      .filter(({ consumers }) => consumers.some(({ peer, partition = '' }) => (peer || resourceNames.partitionSource(partition)) === key))
      .map(({ name }) => name)
    if (exported.length === 0) return []
    const roots = isLive(builder.read(tables.peering(key))) && builder.read(tables.trustBundle(key))?.rootPems
    return [[key, versionOf([exported.sort(), roots])] as const]
  })
  return versions.length > 0 ? Object.fromEntries(versions) : undefined
}

/** `Self.exportVersions` of a mesh gateway. */
export function gatewayExportVersions(builder: SnapshotBuilder, { tables }: SnapshotContext): Self['exportVersions'] {
  const byConsumer = new Map<string, string[]>()
  for (const { name, consumers } of builder.read(tables.configEntry('exported-services', tables.partitionName))?.services ?? []) {
    for (const { peer = '', partition = '' } of consumers) {
      if (!byConsumer.has(peer)) byConsumer.set(peer, [])
      byConsumer.get(peer)!.push(`${partition}/${name}`)
    }
  }
  const live = [...byConsumer].filter(([peer]) => peer === '' || isLive(builder.read(tables.peering(peer))))
  return live.length > 0 ? Object.fromEntries(live.map(([peer, exported]) => [peer, versionOf(exported.sort())])) : undefined
}

/** False for peerings that are being deleted or that the peer has terminated. */
function isLive(peering: { state: string } | undefined): boolean {
  return peering !== undefined && !hasEnded(peering)
}
