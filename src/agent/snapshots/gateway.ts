/**
 * What a mesh gateway serves: an explicit resource for every server name. Exported services under their external names, for each peer; the
 * peering servers, if the mesh entry routes peering through gateways; and for callers inside the cluster, local services under internal
 * names, imported ones in the trust domain of their peer, and the peering servers that this cluster dials. For other partitions see
 * partition-routes.ts.
 */
import { aggregateStatus } from '../../mesh/catalog/check.ts'
import { metricsSettings } from '../../mesh/config/metrics-settings.ts'
import { isHttpLike } from '../../mesh/config/protocol.ts'
import type { ServiceDefaults } from '../../mesh/config/config-entry.ts'
import type { DiscoveryChain } from '../../mesh/routing/discovery-chain.ts'
import { exportsToPartitions, neverExported, readsRequests, withinCluster } from '../../mesh/routing/exported.ts'
import { hasEnded } from '../../mesh/peering/peering.ts'
import { isSameName } from '../../mesh/names/service-name.ts'
import { listenAddress, wanAddress, type CheckServiceNode } from '../../mesh/catalog/service.ts'
import { externalSni, internalSni } from '../../mesh/names/sni.ts'
import { names, type Self } from '../../mesh/snapshot/snapshot.ts'
import { meshGatewayId } from '../../mesh/names/spiffe.ts'
import { passedThrough, readChain } from '../catalog/chains.ts'
import { distinctNames, nameOwner, unreachableBy } from '../catalog/name-owner.ts'
import { addChain } from './chains.ts'
import { allDown, lanEndpoints, subsetEndpoints, targetEndpoints, wanEndpoints } from './endpoints.ts'
import { exportableNames, gatewayExports, listedConsumers } from './exports.ts'
import { snapshotLimits, type SnapshotBuilder, type SnapshotContext } from './snapshot-builder.ts'
import { addReverse } from './reverse.ts'
import { localRoots, rootsOfPeer } from './roots.ts'
import { hasNoInstance, peerMetaOf } from './upstreams.ts'
import { envoySettingsOf } from './envoy-settings.ts'
import { meshSettingsOf } from './mesh-settings.ts'
import { recordingOf } from './recording.ts'
import { addExportedToPartitions, addImportedFrom, exportersTo } from './partition-routes.ts'
import { placeOf } from './place.ts'
import { addServers, carriesStreamsOfOthers } from './server-routes.ts'

/** Option in the gateway's Proxy.Config, for gateways with a single address. */
const lanNamesOnWan = 'isthmus_lan_names_on_wan'
/**
 * Option in the gateway's Proxy.Config: terminate TLS of exported http, http2 and grpc at the gateway, as Consul does, even where no
 * request has to be read there.
 */
const terminateHttp = 'isthmus_terminate_http'

/** The names of the peerings. Only the parts for one peer read its record, so that a rotation of its roots builds nothing else. */
interface Peers {
  all: readonly string[]
  live: ReadonlySet<string>
}

export function addGateway(instance: CheckServiceNode, builder: SnapshotBuilder, context: SnapshotContext): void {
  localRoots(builder, context)
  const [all, live] = builder.part(part => {
    const peerings = part.read(context.tables.peerings())
    return [peerings.map(each => each.name), peerings.filter(each => !hasEnded(each)).map(each => each.name)] as const
  })
  const peers = { all, live: new Set(live) }
  const exporters = builder.part(part => exportersTo(part, context))
  const dialsOthers = exporters.length > 0 || builder.part(part => carriesStreamsOfOthers(part, context))
  builder.add('self', instance.service.id, gatewaySelf(instance, peers, dialsOthers, builder, context))
  addOwnServices(instance, peers, builder, context)
  builder.part(part => addServers(part, context))
  for (const partition of exporters) addImportedFrom(partition, builder, context)
  for (const peer of peers.all) addImported(peer, builder, context)
}

/** `dialsOthers`: it has routes to other partitions, or to their peers. */
function gatewaySelf(
  instance: CheckServiceNode,
  peers: Peers,
  dialsOthers: boolean,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): Self {
  const { service } = instance
  const metrics = metricsSettings(service.proxy.config, builder.read(context.tables.configEntry('proxy-defaults', 'global'))?.config)
  const unreachable = unreachableServices(builder, context)
  const peerLimits = builder.read(context.tables.configEntry('mesh', 'mesh'))?.peerLimits
  const consumerExports = builder.part(part => gatewayExports(peers.live, part, context))
  return {
    proxyId: service.id,
    kind: 'mesh-gateway',
    service: service.service,
    serviceId: '',
    ...placeOf(context),
    spiffeId: meshGatewayId(context.ca.trustDomain, context.datacenter, context.tables.partitionName),
    protocol: 'tcp',
    listen: listenAddress(instance),
    wan: wanAddress(instance),
    lanNamesOnWan: service.proxy.config?.[lanNamesOnWan] === true,
    expose: [],
    defaultAction: 'deny',
    inboundPeers: [],
    // Only maintenance drains. A gateway starts critical, until its own check has seen it listen, and nothing else could take over.
    draining: aggregateStatus(instance.checks) === 'maintenance',
    maxInboundConnections: 0,
    ...(peerLimits && { peerLimits }),
    localConnectTimeoutMs: 5000,
    localRequestTimeoutMs: 15_000,
    isLocalRequestTimeoutDefault: true,
    ...(metrics && { metrics }),
    ...(consumerExports && { consumerExports }),
    ...(unreachable.length > 0 && { unreachable }),
    ...recordingOf(instance.service, builder, context),
    ...meshSettingsOf(builder, context),
    ...envoySettingsOf(instance, builder, context),
    ...((peers.all.length > 0 || dialsOthers) && hasLocalMode(builder, context) && { passesToPeers: true }),
  }
}

/** True if a proxy of this partition may dial a service of a peer or another partition through the gateways here: the mode `local` is set somewhere. */
function hasLocalMode(builder: SnapshotBuilder, { tables }: SnapshotContext): boolean {
  const isLocal = (each: { meshGateway: { mode?: string } } | undefined) => each?.meshGateway.mode === 'local'
  if (isLocal(builder.read(tables.configEntry('proxy-defaults', 'global')))) return true
  const dials = ({ meshGateway, upstreamConfig }: ServiceDefaults) =>
    [{ meshGateway }, upstreamConfig?.defaults, ...(upstreamConfig?.overrides ?? [])].some(isLocal)
  if (builder.part(part => part.read(tables.configEntries('service-defaults')).some(dials))) return true
  const isLocalProxy = ({ service: { proxy } }: CheckServiceNode) => isLocal(proxy) || proxy.upstreams?.some(isLocal)
  // By the proxies' own names: their service need not be registered.
  return serviceNames(builder, tables).some(service => builder.part(part => part.read(tables.instances(service)).some(isLocalProxy)))
}

/** A part, because every new instance touches the list of services, and few change its names. */
function serviceNames(builder: SnapshotBuilder, tables: SnapshotContext['tables']): string[] {
  return builder.part(part => [...part.read(tables.services()).keys()])
}

function unreachableServices(builder: SnapshotBuilder, { tables }: SnapshotContext): NonNullable<Self['unreachable']> {
  const names = serviceNames(builder, tables)
  const reachable = new Set(distinctNames(names, each => builder.read(tables.connectInstances(each))))
  const others = names.filter(each => !reachable.has(each))
  return others.flatMap(name => unreachableBy(builder.read(tables.connectInstances(name))).filter(each => each.service === name))
}

function addOwnServices(instance: CheckServiceNode, peers: Peers, builder: SnapshotBuilder, context: SnapshotContext): void {
  const { tables } = context
  const exportable = builder.part(part => exportableNames(part, context))
  const hasPartitions = builder.part(part => exportsToPartitions(part.read(tables.configEntry('exported-services', tables.partitionName))))
  const shared = new Set(
    hasPartitions ? exportable.flatMap(each => builder.part(part => addExportedToPartitions(each, part, context))) : [],
  )
  for (const service of distinctNames(serviceNames(builder, tables), each => builder.read(tables.connectInstances(each)))) {
    const sni = internalSni(service, context.datacenter, context.ca.trustDomain, tables.partitionName)
    if (!isSameName(service, neverExported) && !shared.has(sni.toLowerCase()))
      builder.part(part => addInternal(service, sni, part, context))
  }
  for (const service of exportable) builder.part(part => addExported(service, instance, peers, part, context))
}

function addInternal(service: string, sni: string, builder: SnapshotBuilder, { tables }: SnapshotContext): void {
  const { instances } = nameOwner(builder.read(tables.connectInstances(service)))
  // Serve a name only while it has mesh instances.
  if (instances.length === 0) return
  const endpoints = names.upstream(service, '')
  builder.add('endpoints', endpoints, lanEndpoints(instances))
  builder.add('internal', sni, { sni, service, peer: '', endpoints })
}

/**
 * Adds a service under its external names. If its chain leads to a single target, the gateway passes bytes through, so that TLS is end to
 * end. If requests must be read, or the operator wants it, the gateway terminates TLS and routes by the chain.
 */
function addExported(
  service: string,
  instance: CheckServiceNode,
  { live }: Peers,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): void {
  const { tables, datacenter } = context
  const { trustDomain } = context.ca
  const consumers = listedConsumers(service, builder, context).filter(peer => live.has(peer))
  if (consumers.length === 0) return
  const compiled = builder.read(readChain(tables, { service, datacenter, trustDomain }))
  if (!compiled.ok) return
  const { chain } = compiled
  const ends = readsRequests(chain) || (isHttpLike(chain.protocol) && isAsked(instance))
  const endpoints = ends ? names.upstream(service, '') : passedEndpoints(chain, builder, context)
  if (endpoints === undefined) return
  // Without the roots of a peer its callers cannot be verified.
  const peers = ends ? consumers.filter(peer => rootsOfPeer(peer, builder, context)) : consumers
  if (ends && peers.length > 0) {
    const upstream = { destinationType: 'service', destinationName: service, meshGateway: {} }
    const dialled = { upstream, proxy: instance.service, client: undefined, locality: undefined }
    addChain(withinCluster(chain), undefined, dialled, builder, context)
  }
  for (const peer of peers) {
    const sni = externalSni(service, peer, trustDomain, tables.partitionName)
    builder.add('exported', sni, { sni, service, peer, endpoints, ...(ends ? { upstream: service } : requestsOf(chain)) })
  }
}

function isAsked({ service }: CheckServiceNode): boolean {
  return service.proxy.config?.[terminateHttp] === true
}

/** Endpoints of the single target that bytes may pass to; undefined if there is none or it has no mesh instances. */
function passedEndpoints(chain: DiscoveryChain, builder: SnapshotBuilder, context: SnapshotContext): string | undefined {
  const target = passedThrough(chain)
  if (target === undefined) return undefined
  const { instances } = nameOwner(builder.read(context.tables.connectInstances(target.service)))
  if (instances.length === 0) return undefined
  const endpoints = targetEndpoints(target)
  builder.add('endpoints', endpoints, subsetEndpoints(instances, target.subset))
  return endpoints
}

function addImported(peer: string, builder: SnapshotBuilder, context: SnapshotContext): void {
  const { tables } = context
  const services = builder.part(part => rootsOfPeer(peer, part, context) && importedNames(part.read(tables.importedServices(peer))))
  if (!services) return
  for (const service of services) builder.part(part => addImportedService(service, peer, part, context))
  builder.part(part => {
    // Each service in the mesh of a peer lists all of its gateways.
    const first = services.find(service => part.read(tables.connectInstances(service, peer)).length > 0)
    const gateways = first === undefined ? [] : wanEndpoints(tables.connectInstances(first, peer).value).endpoints
    const peering = part.read(tables.peering(peer))
    if (peering) addReverse(peering, gateways, part, context)
  })
}

function addImportedService(service: string, peer: string, builder: SnapshotBuilder, context: SnapshotContext): void {
  const instances = builder.read(context.tables.connectInstances(service, peer))
  const meta = peerMetaOf(instances)
  if (meta === undefined) return
  const endpoints = names.upstream(service, peer)
  const theirs = wanEndpoints(instances)
  builder.add('endpoints', endpoints, hasNoInstance(service, peer, builder, context) ? allDown(theirs) : theirs)
  // Named after the service, so that the plan sees two services that claim the same SNI and refuses both.
  builder.add('imported', endpoints, { sni: meta.sni[0]!, service, peer, endpoints, ...requestsOf(meta) })
}

function requestsOf({ protocol }: { protocol: string }): { hasRequests?: true } {
  return isHttpLike(protocol) ? { hasRequests: true } : {}
}

/** Services may be imported as virtual proxies only, without plain instances. */
function importedNames(records: readonly { service: string }[]): string[] {
  const all = new Set(records.map(({ service }) => service.replace(/-sidecar-proxy$/, '')))
  return [...all].slice(0, snapshotLimits.maxImportedPerPeer)
}
