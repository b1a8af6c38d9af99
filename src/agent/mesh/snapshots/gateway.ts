/**
 * Builds the snapshot of a mesh gateway, with one resource for every server name (SNI) that it serves:
 * - for each peer, the exported services under their external names;
 * - this cluster's peering servers, if the mesh entry routes peering through gateways;
 * - for callers inside the cluster: local services under their internal names, imported services in the trust domain of their peer, and the
 *   peering servers that this cluster dials.
 * partition-routes.ts adds the routes between partitions.
 */
import { aggregateStatus } from '../../../mesh/catalog/check.ts'
import { metricsSettings } from '../../../mesh/config/metrics-settings.ts'
import { isHttpLike } from '../../../mesh/config/protocol.ts'
import type { ServiceDefaults } from '../../../mesh/config/config-entry.ts'
import { portOf } from '../../../mesh/config/proxy-settings.ts'
import { exportsToPartitions, neverExported, withinCluster, terminatesTls } from '../../../mesh/routing/exported.ts'
import { isSameName, nameKey } from '../../../mesh/names/service-name.ts'
import { listenAddress, wanAddress, type CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { externalSni, internalSni } from '../../../mesh/names/sni.ts'
import { names, type Self, type SniRoute } from '../../../mesh/snapshot/snapshot.ts'
import { meshGatewayId } from '../../../mesh/names/spiffe.ts'
import { readChain } from '../../state/catalog/entries/chains.ts'
import { sharesSubsets } from '../../state/catalog/entries/subset-peers.ts'
import { distinctNames, nameOwner, unreachableBy } from '../../state/catalog/name-owner.ts'
import { routingDefaults } from '../../state/catalog/tables/routing-defaults.ts'
import { addChain } from './chains.ts'
import { allDown, isSoleInstance, lanEndpoints, wanEndpoints } from '../../state/catalog/endpoints.ts'
import { exportableNames, gatewayExports, hasLiveConsumer, isLive, readExportsTo, addCalledName } from './exports.ts'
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
import { addGuest, guestSettingsOf } from './guests.ts'
import { wanBindKey, isHostOfUp, wanBindPortKey } from '../../../mesh/catalog/single-host.ts'
import { type Passthrough, addPassthrough } from './passthrough.ts'

/** Option in the gateway's Proxy.Config, for gateways with a single address. */
const lanNamesOnWan = 'isthmus_lan_names_on_wan'

/** The route of an exported service, without the fields that differ by peer. */
type ExportedRoute = Omit<SniRoute, 'sni' | 'peer'> & Partial<Pick<Passthrough, 'failovers'>>

export function addGateway(instance: CheckServiceNode, builder: SnapshotBuilder, context: SnapshotContext): void {
  const { tables } = context
  localRoots(builder, context)
  const exporters = builder.part(part => exportersTo(part, context))
  const dialsOthers =
    exporters.length > 0 ||
    builder.part(part => part.read(tables.peerings()).length > 0) ||
    builder.part(part => carriesStreamsOfOthers(part, context))
  const unreachable = unreachableServices(builder, context)
  const facts = {
    ...(unreachable.length > 0 && { unreachable }),
    ...(dialsOthers && hasLocalMode(builder, context) && { passesToPeers: true }),
  }
  const routes = addOwnServices(instance, builder, context)
  builder.part(part => addServers(part, context))
  for (const partition of exporters) addImportedFrom(partition, builder, context)
  builder.groups(
    part => part.read(tables.peerings()).map(each => each.name),
    (peer, group) => addPeer(peer, routes, group, context),
    (livePeers, part) => {
      const consumerExports = gatewayExports(livePeers, part, context)
      part.add('self', instance.service.id, {
        ...gatewaySelf(instance, part, context),
        ...facts,
        ...(consumerExports && { consumerExports }),
      })
    },
  )
}

/** Builds only the resources with which the gateway serves one exported service to one peer. `why` needs no more of a large plan. */
export function addGatewayFor(
  service: string,
  peer: string,
  instance: CheckServiceNode,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): void {
  localRoots(builder, context)
  const route = addExported(service, instance, builder, context)
  const isLivePeer = !addGuest(peer, builder, context) && isLive(builder.read(context.tables.peering(peer)))
  if (isLivePeer && route)
    addExternalNames(peer, new Map([[nameKey(service), route]]), rootsOfPeer(peer, builder, context), builder, context)
  const consumerExports = gatewayExports(isLivePeer ? [peer] : [], builder, context)
  builder.add('self', instance.service.id, { ...gatewaySelf(instance, builder, context), ...(consumerExports && { consumerExports }) })
}

/** Adds the resources that decide who may call through any gateway of the partition, and returns the settings that do. */
export function addGatewayRules(builder: SnapshotBuilder, context: SnapshotContext): Pick<Self, 'consumerExports' | 'peerLimits'> {
  const { tables } = context
  localRoots(builder, context)
  const servesGuests = guestSettingsOf(builder, context).guests !== undefined
  const livePeers = builder.read(tables.peerings()).flatMap(peering => {
    if (!peering.guest) rootsOfPeer(peering.name, builder, context)
    else if (servesGuests) addGuest(peering.name, builder, context)
    return !peering.guest && isLive(peering) ? peering.name : []
  })
  for (const name of exportableNames(builder, context)) addCalledName(name, builder, context)
  const peerLimits = builder.read(tables.configEntry('mesh', 'mesh'))?.peerLimits
  return { consumerExports: gatewayExports(livePeers, builder, context), peerLimits }
}

function gatewaySelf(instance: CheckServiceNode, builder: SnapshotBuilder, context: SnapshotContext): Self {
  const { service } = instance
  const metrics = metricsSettings(
    service.proxy.config,
    builder.read(context.tables.configEntry('proxy-defaults', 'global'))?.config,
    isHostOfUp(instance.node.meta),
  )
  const peerLimits = builder.read(context.tables.configEntry('mesh', 'mesh'))?.peerLimits
  const wanBind = service.proxy.config?.[wanBindKey]
  const wanPort = portOf(service.proxy.config?.[wanBindPortKey])
  return {
    proxyId: service.id,
    kind: 'mesh-gateway',
    service: service.service,
    serviceId: '',
    ...placeOf(context),
    spiffeId: meshGatewayId(context.ca.trustDomain, context.datacenter, context.tables.partitionName),
    protocol: 'tcp',
    listen: listenAddress(instance),
    wan: {
      ...wanAddress(instance),
      ...(typeof wanBind === 'string' && wanBind !== '' && { address: wanBind }),
      ...(wanPort && { port: wanPort }),
    },
    lanNamesOnWan: service.proxy.config?.[lanNamesOnWan] === true,
    expose: [],
    defaultAction: 'deny',
    inboundPeers: [],
    // A gateway drains only in maintenance mode, not when it is critical: it starts critical, until its own check has seen it listen, and
    // nothing else could take over.
    draining: aggregateStatus(instance.checks) === 'maintenance',
    ...(builder.part(part => isSoleInstance(instance, part.read(context.tables.gateways()))) && { isSoleInstance: true }),
    maxInboundConnections: 0,
    ...(peerLimits && { peerLimits }),
    localConnectTimeoutMs: 5000,
    localRequestTimeoutMs: 15_000,
    isLocalRequestTimeoutDefault: true,
    ...(metrics && { metrics }),
    ...recordingOf(instance.service, builder, context),
    ...meshSettingsOf(builder, context),
    ...guestSettingsOf(builder, context),
    ...envoySettingsOf(instance, builder, context),
  }
}

/** True if a proxy of this partition may dial a service of a peer or another partition through the gateways here: the mode `local` is set somewhere. */
function hasLocalMode(builder: SnapshotBuilder, { tables }: SnapshotContext): boolean {
  const isLocal = (each: { meshGateway: { mode?: string } } | undefined) => each?.meshGateway.mode === 'local'
  if (isLocal(builder.read(routingDefaults(tables)))) return true
  const dials = ({ meshGateway, upstreamConfig }: ServiceDefaults) =>
    [{ meshGateway }, upstreamConfig?.defaults, ...(upstreamConfig?.overrides ?? [])].some(isLocal)
  if (builder.part(part => part.read(tables.configEntries('service-defaults')).some(dials))) return true
  const isLocalProxy = ({ service: { proxy } }: CheckServiceNode) => isLocal(proxy) || proxy.upstreams?.some(isLocal)
  // Look up proxies by their own names, because their destination service need not be registered.
  return serviceNames(builder, tables).some(service => builder.part(part => part.read(tables.instances(service)).some(isLocalProxy)))
}

/**
 * Reads the service names in a separate part, to avoid a full rebuild: every new instance touches the list, but few change the names in it.
 */
function serviceNames(builder: SnapshotBuilder, tables: SnapshotContext['tables']): string[] {
  return builder.part(part => [...part.read(tables.services()).keys()])
}

function unreachableServices(builder: SnapshotBuilder, { tables }: SnapshotContext): NonNullable<Self['unreachable']> {
  const names = serviceNames(builder, tables)
  const reachable = new Set(distinctNames(names, each => builder.read(tables.connectInstances(each))))
  const others = names.filter(each => !reachable.has(each))
  return others.flatMap(name => unreachableBy(builder.read(tables.connectInstances(name))).filter(each => each.service === name))
}

/** Adds this partition's services. Returns the routes of the services that are exported to a live peer, by lower-case name. */
function addOwnServices(instance: CheckServiceNode, builder: SnapshotBuilder, context: SnapshotContext): Map<string, ExportedRoute> {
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
  const routes = exportable.flatMap(service => builder.part(part => addExported(service, instance, part, context)) ?? [])
  return new Map(routes.map(route => [nameKey(route.service), route]))
}

function addInternal(service: string, sni: string, builder: SnapshotBuilder, { tables }: SnapshotContext): void {
  const { instances } = nameOwner(builder.read(tables.connectInstances(service)))
  // The gateway serves a service's SNI only while the service has mesh instances.
  if (instances.length === 0) return
  const endpoints = names.upstream(service, '')
  builder.add('endpoints', endpoints, lanEndpoints(instances))
  builder.add('internal', sni, { sni, service, peer: '', endpoints })
}

/**
 * Adds the targets behind the external server names of a service. If its chain leads to a single target, the gateway passes bytes through,
 * so that TLS is end to end. If requests must be read, or the operator wants it, the gateway terminates TLS and routes by the chain.
 */
function addExported(
  service: string,
  instance: CheckServiceNode,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): ExportedRoute | undefined {
  const { tables, datacenter } = context
  if (!hasLiveConsumer(service, builder, context)) return undefined
  const compiled = builder.read(readChain(tables, { service, datacenter, trustDomain: context.ca.trustDomain }))
  if (!compiled.ok) return undefined
  const { chain } = compiled
  const addRouting = () => {
    if (Object.values(withinCluster(chain).targets).some(each => !isSameName(each.service, service)))
      addCalledName(service, builder, context)
    const upstream = { destinationType: 'service', destinationName: service, meshGateway: {} }
    addChain(
      withinCluster(chain),
      undefined,
      { upstream, proxy: instance.service, client: undefined, locality: undefined },
      builder,
      context,
    )
  }
  // A gateway always terminates the TLS of guests (partners that call with client certificates). So add the routing whenever the mesh entry
  // configures guests: checking whether a guest consumes this service would read every peering.
  if (isHttpLike(chain.protocol) && builder.read(tables.configEntry('mesh', 'mesh'))?.guests) addRouting()
  if (!terminatesTls(chain, instance.service.proxy.config)) {
    const passed = addPassthrough(chain, builder, context)
    return passed && { service, ...passed, ...requestsOf(chain) }
  }
  if (!hasLiveConsumer(service, builder, context, peer => builder.read(tables.trustBundle(peer)))) return undefined
  addRouting()
  return { service, endpoints: names.upstream(service, ''), upstream: service }
}

/** Adds the external names for a peer, and the services that it exports. Returns false for a guest, and if the peering has ended. */
function addPeer(peer: string, routes: ReadonlyMap<string, ExportedRoute>, builder: SnapshotBuilder, context: SnapshotContext): boolean {
  const { tables } = context
  if (builder.part(part => addGuest(peer, part, context))) return false
  const { isLivePeer, services } = builder.part(part => ({
    isLivePeer: isLive(part.read(tables.peering(peer))),
    services: rootsOfPeer(peer, part, context) && importedNames(part.read(tables.importedServices(peer))),
  }))
  if (services) addImported(peer, services, builder, context)
  if (!isLivePeer) return false
  builder.part(part => addExternalNames(peer, routes, Boolean(services), part, context))
  return true
}

function addExternalNames(
  peer: string,
  routes: ReadonlyMap<string, ExportedRoute>,
  hasRoots: boolean,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): void {
  const { tables, ca } = context
  const exported = readExportsTo(peer, builder, context)
  for (const { failovers, ...route } of exported.includes('*') ? routes.values() : exported.flatMap(name => routes.get(name) ?? [])) {
    // Without the roots of a peer, a gateway that terminates TLS cannot verify its callers.
    if (route.upstream !== undefined && !hasRoots) continue
    const sni = externalSni(route.service, peer, ca.trustDomain, tables.partitionName)
    const failover = failovers?.find(({ needs }) => exported.includes('*') || exported.includes(needs))
    const keepsSubsets = route.upstream !== undefined && builder.read(sharesSubsets(tables, route.service, peer))
    builder.add('exported', sni, { sni, peer, ...route, ...failover?.route, ...(keepsSubsets && { keepsSubsets }) })
  }
}

function addImported(peer: string, services: readonly string[], builder: SnapshotBuilder, context: SnapshotContext): void {
  const { tables } = context
  for (const service of services) builder.part(part => addImportedService(service, peer, part, context))
  builder.part(part => {
    // Any mesh service of the peer lists all of the peer's gateways, so the first one is enough.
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
  // Name the resource after the service and not the SNI, so that the gateway notices two services that claim the same SNI and refuses both.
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
