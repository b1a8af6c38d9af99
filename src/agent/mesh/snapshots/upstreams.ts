/**
 * Adds the upstreams of a sidecar: in its own partition, in other partitions and in peers. For a service of a peer, SNI and identities are
 * taken from the peer's data, never computed, and there is no listener until the peer exports it.
 */
import { aggregateStatus } from '../../../mesh/catalog/check.ts'
import { twinAddress } from '../../../mesh/catalog/managed-service.ts'
import { hostService, isManaged } from '../../../mesh/catalog/single-host.ts'
import type { ProxyDefaults, ServiceDefaults } from '../../../mesh/config/config-entry.ts'
import type { Locality } from '../../../mesh/catalog/node.ts'
import { type CheckServiceNode, leadsToService, type NodeService, type PeerMeta, type Upstream } from '../../../mesh/catalog/service.ts'
import { protocolIn } from '../../../mesh/sharing/terms.ts'
import { addressOf, names, type Endpoints, type UpstreamResource } from '../../../mesh/snapshot/snapshot.ts'
import { isDownAtPeer } from '../../state/catalog/imports/down-at-peer.ts'
import { ReadSet } from '../../state/catalog/tables/read-set.ts'
import { storedImportsOf } from '../../state/catalog/tables/stored-imports.ts'
import { addLocalUpstream } from './chains.ts'
import { endedShare, refusedCaller } from './consent.ts'
import { allDown, isDown, ownGatewayEndpoints, localityOf, wanEndpoints } from '../../state/catalog/endpoints.ts'
import { addHostWideNames, hostWideOf, isImportedForHost } from './host-wide-names.ts'
import { webAccessOf, heldTarget } from './imported-port.ts'
import { downTarget } from './down-target.ts'
import { addQueried } from './queried-upstream.ts'
import { snapshotLimits, type SnapshotBuilder, type SnapshotContext, type SnapshotTables } from './snapshot-builder.ts'
import { needsOwnGateway } from './reverse.ts'
import { rootsOfPeer } from './roots.ts'
import { addSubscribedNames } from './subscribed-names.ts'
import { balanceOf, overrideFor, trafficOf, upstreamIn } from './traffic.ts'

export function addUpstreams(instance: CheckServiceNode, builder: SnapshotBuilder, context: SnapshotContext): void {
  const proxy = instance.service
  const locality = localityOf(instance)
  const client = builder.read(context.tables.configEntry('service-defaults', proxy.proxy.destinationServiceName ?? ''))
  const listed = (proxy.proxy.upstreams ?? [])
    .slice(0, snapshotLimits.maxUpstreams)
    .map(given => upstreamIn(given, context.tables.partitionName))
    // The peerings and the prepared queries of another partition cannot be used.
    .filter(upstream => !(upstream.destinationPartition && (upstream.destinationPeer || !leadsToService(upstream))))
    .filter(upstream => !upstream.datacenter || upstream.datacenter === context.datacenter)
  const isListed = new Set(listed)
  const isHostWide = hostWideOf(instance) !== undefined
  const addUpstream = (upstream: Upstream, part: SnapshotBuilder) => {
    const add = !leadsToService(upstream) ? addQueried : upstream.destinationPeer ? addPeered : addLocalUpstream
    add({ upstream, proxy, client, locality, isOnDemand: !isListed.has(upstream), isHostWide }, part, context)
  }
  for (const upstream of listed) builder.part(part => addUpstream(upstream, part))
  if (isHostWide) addHostWideNames(listed, addUpstream, builder, context)
  else addSubscribedNames(instance, listed, addUpstream, builder, context)
}

/** An upstream together with its caller, whose settings apply to it. */
export interface Dialled {
  /** The upstream. Its `destinationPartition` is set only for another partition. */
  upstream: Upstream
  proxy: NodeService
  /** The caller's own service-defaults. */
  client: ServiceDefaults | undefined
  /** Locality of the caller. */
  locality: Locality | undefined
  /** True if the app calls the upstream only by name, so that it has no listener. */
  isOnDemand?: boolean
  /** True if every program of the host can call the upstream by name. */
  isHostWide?: boolean
}

function addPeered(dialled: Dialled, builder: SnapshotBuilder, context: SnapshotContext): void {
  const { upstream, client, locality } = dialled
  const { destinationName: service, destinationPeer: peer = '' } = upstream
  const found =
    unimportedName(dialled, builder, context) ??
    peerTarget(service, peer, dialled, builder, context) ??
    heldTarget(upstream, builder, context)
  if (found === undefined) return
  // A peered upstream has no discovery chain, but the load balancing and timeouts of a resolver of its name apply.
  const resolver = builder.read(context.tables.configEntry('service-resolver', service))
  const name = names.upstream(service, peer)
  const traffic = trafficOf({ upstream, client, resolver, peered: true, locality })
  const ofPort = { ...(isManaged(dialled.proxy) && { waitsLong: true }), ...webAccessOf(dialled, builder, context) }
  builder.add('upstream', name, { ...found, ...(!dialled.isOnDemand && { listen: listenOf(upstream) }), ...traffic, ...ofPort })
}

/** Returns a target that refuses every call, for a host-wide name without a port that is not imported. */
function unimportedName({ upstream, isOnDemand, isHostWide }: Dialled, builder: SnapshotBuilder, context: SnapshotContext) {
  const { tables } = context
  const { destinationName: service, destinationPeer: peer = '' } = upstream
  if (!isHostWide || !isOnDemand || isImportedForHost(storedImportsOf(peer, tables, builder), service, peer)) return undefined
  // After offboarding, an import would not help.
  if (!builder.read(tables.peering(peer))) return heldTarget(upstream, builder, context)
  const protocol = peerProtocol(service, peer, tables, builder)
  return { service, peer, protocol, sni: '', spiffeIds: [], endpoints: '', refusedCaller: hostService }
}

/** Returns the last known protocol of a peer's service, which is `tcp` if the peer has never stated one. */
export function peerProtocol(service: string, peer: string, tables: SnapshotTables, reads = new ReadSet()): string {
  return (
    peerMetaOf(reads.read(tables.connectInstances(service, peer)))?.protocol ??
    reads.read(tables.importedName(service, peer))?.lastProtocol ??
    protocolIn(reads.read(tables.peering(peer))?.terms, service)
  )
}

export type PeerTarget = Pick<
  UpstreamResource,
  'service' | 'peer' | 'protocol' | 'sni' | 'spiffeIds' | 'endpoints' | 'refusedCaller' | 'shareEnd' | 'shareEndParts' | 'outage'
>

/**
 * Adds the endpoints of a peer's service and returns how to dial it; undefined unless the peer exports the service. Every upstream to a
 * peer is built here, so this function enforces the `imported-services` entries.
 */
export function peerTarget(
  service: string,
  peerAsWritten: string,
  dialled: Dialled,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): PeerTarget | undefined {
  const peer = peerAsWritten.toLowerCase()
  const instances = builder.read(context.tables.connectInstances(service, peer))
  const meta = peerMetaOf(instances)
  // Add the roots even while the peer sends no gateway, so that the proxy lets in-flight calls finish.
  if (!rootsOfPeer(peer, builder, context)) return undefined
  const ended = endedShare(dialled.proxy, service, peer, builder, context)
  const shareEnd = ended && { shareEnd: ended.shareEnd, shareEndParts: ended.shareEndParts }
  // If the peer has stopped sharing the service, the listener stays open, so that a call gets the reason for its failure.
  if (meta === undefined && ended) return { service, peer, protocol: ended.protocol, sni: '', spiffeIds: [], endpoints: '', ...shareEnd }
  if (meta === undefined) return downTarget(service, peer, dialled.proxy, builder, context)
  const refused = refusedCaller(dialled.proxy, service, peer, builder, context)
  if (refused !== undefined)
    return { service, peer, protocol: meta.protocol, sni: meta.sni[0]!, spiffeIds: [], endpoints: '', refusedCaller: refused }
  const isChosenLocal = gatewayMode(dialled, builder, context) === 'local'
  // Two upstreams may lead to this service with different mesh gateway modes, and then need different resource names.
  const name = names.upstream(service, peer) + (isChosenLocal && hasOtherModes(dialled, builder, context) ? '&gateways=local' : '')
  // Unless calls pass a local gateway, the endpoints are the peer's gateways, with the WAN addresses and health of the virtual proxies that
  // it sent.
  const local = isChosenLocal || needsOwnGateway(peer, builder, context)
  const theirs = wanEndpoints(instances)
  const endpoints = local
    ? ownGatewayEndpoints(builder.read(context.tables.gateways()), theirs.endpoints.filter(each => each.healthy).map(addressOf))
    : theirs
  if (local && builder.read(context.tables.peering(peer))?.found?.way === 'reverse') endpoints.isReverse = true
  if (hasNoInstance(service, peer, builder, context)) builder.add('endpoints', name, allDown(endpoints))
  else
    builder.add('endpoints', name, {
      ...endpoints,
      instances: healthyInstances(service, peer, builder, context),
      ...keyedIn(instances, dialled, context),
    })
  return { service, peer, protocol: meta.protocol, sni: meta.sni[0]!, spiffeIds: meta.spiffeId, endpoints: name, ...shareEnd }
}

/** Returns the instances that the peer lets callers choose among, if it has sent at least two. */
function keyedIn(
  proxies: readonly CheckServiceNode[],
  { proxy }: Dialled,
  { datacenter, node }: SnapshotContext,
): Pick<Endpoints, 'keyed'> {
  const { weights = {}, loadBalancer } = proxies.find(each => each.service.keyedInstances)?.service.keyedInstances ?? {}
  if (Object.keys(weights).length < 2) return {}
  return { keyed: { weights, balance: balanceOf(loadBalancer), caller: `${datacenter}/${node}/${proxy.id}` } }
}

/** Whether any upstream of the proxy has a mesh gateway mode other than `local`. */
function hasOtherModes({ proxy, client }: Dialled, builder: SnapshotBuilder, { tables }: SnapshotContext): boolean {
  const global = builder.read(tables.configEntry('proxy-defaults', 'global'))
  return (proxy.proxy.upstreams ?? []).some(each => chosenGatewayMode(client, global, each, proxy.proxy) !== 'local')
}

/** The peer's data about the service; undefined if missing or unusable. */
export function peerMetaOf(instances: readonly CheckServiceNode[]): PeerMeta | undefined {
  for (const { service } of instances) {
    const meta = service.connect.peerMeta
    if (meta !== undefined && (meta.sni[0] ?? '') !== '' && meta.spiffeId.length > 0) return meta
  }
  return undefined
}

export function hasNoInstance(service: string, peer: string, builder: SnapshotBuilder, { tables }: SnapshotContext): boolean {
  return isDownAtPeer(builder.read(tables.instances(service, peer)), builder.read(tables.connectInstances(service, peer)))
}

function healthyInstances(service: string, peer: string, builder: SnapshotBuilder, context: SnapshotContext): number {
  return builder.read(context.tables.instances(service, peer)).filter(({ checks }) => !isDown(aggregateStatus(checks))).length
}

export function listenOf(upstream: Upstream): NonNullable<UpstreamResource['listen']> {
  const address = upstream.localBindAddress || '127.0.0.1'
  const port = upstream.localBindPort ?? 0
  const twin = twinAddress(upstream)
  if (!upstream.localBindSocketPath) return { address, port, ...(twin && { twin }) }
  return {
    address,
    port,
    socketPath: upstream.localBindSocketPath,
    ...(upstream.localBindSocketMode ? { socketMode: upstream.localBindSocketMode } : {}),
  }
}

export function gatewayMode({ upstream, proxy, client }: Dialled, builder: SnapshotBuilder, { tables }: SnapshotContext): string {
  return chosenGatewayMode(client, builder.read(tables.configEntry('proxy-defaults', 'global')), upstream, proxy.proxy)
}

/**
 * Returns the first mesh gateway mode that is set, in order of precedence. The exporter's modes do not matter. Without `upstream` and
 * `proxy`, only the config entries count.
 */
export function chosenGatewayMode(
  client: ServiceDefaults | undefined,
  global: ProxyDefaults | undefined,
  upstream?: Upstream,
  proxy?: NodeService['proxy'],
): string {
  return (
    upstream?.meshGateway.mode ||
    (upstream && overrideFor(upstream, client)?.meshGateway.mode) ||
    proxy?.meshGateway.mode ||
    client?.upstreamConfig?.defaults?.meshGateway.mode ||
    client?.meshGateway.mode ||
    global?.meshGateway.mode ||
    ''
  )
}
