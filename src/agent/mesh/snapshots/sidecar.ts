/**
 * Builds the snapshot of a sidecar: its identity, who may call it and with which permissions, and its upstreams. The snapshot contains only
 * what this service needs, so that a proxy cannot learn about others.
 */
import { avoidsHostAddress, exportedSince } from '../../state/catalog/entries/dial-address.ts'
import { isIP } from 'node:net'
import { exposedAddress, exposedPaths } from '../../../mesh/catalog/exposed-check.ts'
import { permittedPaths } from '../../../mesh/acl/defaults-permissions.ts'
import { aggregateStatus } from '../../../mesh/catalog/check.ts'
import { clientOnlyId } from '../../../mesh/catalog/client-only.ts'
import { appHostOf, type HostSettings, registeredUrl, appTlsOf } from '../../../mesh/catalog/managed-service.ts'
import { Node } from '../../../mesh/catalog/node.ts'
import { isManaged, isHostOfUp } from '../../../mesh/catalog/single-host.ts'
import { metricsSettings } from '../../../mesh/config/metrics-settings.ts'
import { providersOf } from '../../../mesh/config/intention-entry.ts'
import { compileSources } from '../../../mesh/authorization/intention-sources.ts'
import { providerResource } from '../../../mesh/config/jwt-provider.ts'
import { limitOfPeer } from '../../../mesh/config/quotas.ts'
import { numberOf, type ExposePath } from '../../../mesh/config/proxy-settings.ts'
import { listenAddress, type CheckServiceNode, NodeService } from '../../../mesh/catalog/service.ts'
import type { Self } from '../../../mesh/snapshot/snapshot.ts'
import { serviceId } from '../../../mesh/names/spiffe.ts'
import { captureSettings } from '../../../mesh/plan/transparent.ts'
import { unreachableBy } from '../../state/catalog/name-owner.ts'
import { withPending } from '../../state/catalog/pending-changes.ts'
import { consentOf } from './consent.ts'
import { isDown, isSoleInstance, servingStatus } from '../../state/catalog/endpoints.ts'
import { callersOf, sidecarExports, peerRoutesOf, addNamesPassedTo } from './exports.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'
import { ipv6PortsOfOthers } from './ipv6-ports.ts'
import { localRoots, rootsOfLivePeer } from './roots.ts'
import { addUpstreams } from './upstreams.ts'
import { envoySettingsOf } from './envoy-settings.ts'
import { hostNamesOf } from './host-names.ts'
import { hostWideOf } from './host-wide-names.ts'
import { meshSettingsOf } from './mesh-settings.ts'
import { withPod } from './pod-self.ts'
import { recordingOf } from './recording.ts'
import { callingPartitions } from '../../state/catalog/partition-exports.ts'
import { clusterOf, placeOf } from './place.ts'
import { omitsCerts } from '../../../mesh/config/forwarded-certs.ts'
import { hostHeaderOf, meshHost } from '../../../mesh/match/host-rewrite.ts'
import { isSourceAddress, sidecarSourceAddress, sourceAddressMeta } from '../../../mesh/catalog/source-address.ts'
import { withoutHostSource } from '../../../mesh/snapshot/without-host-source.ts'
import { failsOver } from '../../state/catalog/entries/chains.ts'

export function addSidecar(registered: CheckServiceNode, builder: SnapshotBuilder, context: SnapshotContext): void {
  const instance = withPending(registered, context.tables, builder)
  const service = instance.service.proxy.destinationServiceName ?? ''
  localRoots(builder, context)
  builder.groups(
    part => callersOf(service, part, context),
    (peer, group) => rootsOfLivePeer(peer, group, context),
    (inboundPeers, part) => {
      const self = withPod(sidecarSelf(instance, service, inboundPeers, part, context), instance, part, context.tables)
      part.add('self', instance.service.id, context.lacksHostSource ? withoutHostSource(self) : self)
    },
  )
  builder.part(part => {
    const intentions = compileSources(name => part.read(context.tables.configEntry('service-intentions', name)), service)
    part.add('intentions', service, intentions)
    addProviders(providersOf(intentions), part, context)
  })
  builder.part(part => addNamesPassedTo(service, part, context))
  addUpstreams(instance, builder, context)
}

/**
 * Builds a synthetic instance for a client-only sidecar, which only makes calls and has no app and no registration
 * (mesh/catalog/client-only.ts).
 */
export function clientOnlyInstance(service: string, builder: SnapshotBuilder, { tables, node }: SnapshotContext): CheckServiceNode {
  const id = clientOnlyId(service)
  return {
    node: builder.read(tables.nodeServices(node))?.node ?? Node.parse({ node }),
    service: NodeService.parse({ kind: 'connect-proxy', id, service: id, proxy: { destinationServiceName: service } }),
    checks: [],
  }
}

/**
 * Builds the snapshot of a client-only sidecar. Such a sidecar opens none of the ports in proxy-defaults, because the host's registered
 * sidecars use them. It also leaves the standard output to the program that it runs.
 */
export function addClientOnly(instance: CheckServiceNode, builder: SnapshotBuilder, context: SnapshotContext): void {
  const service = instance.service.proxy.destinationServiceName!
  localRoots(builder, context)
  builder.part(part => {
    const self = sidecarSelf(instance, service, [], part, context)
    const accessLogs = self.accessLogs && (self.accessLogs.type === 'file' ? self.accessLogs : { ...self.accessLogs, type: 'stderr' })
    part.add('self', self.proxyId, {
      ...self,
      expose: [],
      exposedChecks: undefined,
      metrics: undefined,
      transparent: undefined,
      draining: false,
      accessLogs,
    })
  })
  builder.add('intentions', service, { sources: [] })
  addUpstreams(instance, builder, context)
}

function hostOf(sidecar: NodeService, chosen: string | undefined): HostSettings {
  if (isManaged(sidecar) || registeredUrl(sidecar.proxy) || chosen === meshHost) return appHostOf(sidecar.proxy, chosen)
  return chosen ? { hostHeader: chosen } : {}
}

function sidecarSelf(
  instance: CheckServiceNode,
  service: string,
  inboundPeers: string[],
  builder: SnapshotBuilder,
  context: SnapshotContext,
): Self {
  const { tables, datacenter, defaultAction } = context
  const { proxy } = instance.service
  const defaults = builder.read(tables.configEntry('service-defaults', service))
  const global = builder.read(tables.configEntry('proxy-defaults', 'global'))
  const unreachable = unreachableBy(builder.read(tables.connectInstances(service))).filter(each => each.service === service)
  const setting = (name: string, central?: number) =>
    positive(proxy.config?.[name]) ?? positive(central) ?? positive(global?.config?.[name])
  // In a proxy's Config, 0 disables a timeout. In a field of a config entry, 0 means that the timeout is not set.
  const timeout = (name: string, central?: number) =>
    numberOf(proxy.config?.[name]) ?? positive(central) ?? numberOf(global?.config?.[name])
  const metrics = metricsSettings(proxy.config, global?.config, isHostOfUp(instance.node.meta))
  const peerRoutes = inboundPeers.length === 0 ? undefined : peerRoutesOf(service, builder, context)
  const consumerExports = sidecarExports(service, builder, context)
  const inboundPartitions = builder.read(callingPartitions(tables, service, clusterOf(context)))
  const gatewayRestarts = inboundPeers.length + inboundPartitions.length === 0 ? [] : builder.read(tables.gatewayRestarts())
  const hasFailover = builder.read(failsOver(tables, service))
  const mesh = builder.read(tables.configEntry('mesh', 'mesh'))
  const peerLimits = mesh?.peerLimits ? [...new Set(inboundPeers.flatMap(peer => limitOfPeer(mesh.peerLimits, peer) ?? []))] : []
  const localRequestTimeoutMs = timeout('local_request_timeout_ms', defaults?.localRequestTimeoutMs)
  const localIdleTimeoutMs = timeout('local_idle_timeout_ms')
  const expose = firstPaths(proxy.expose.paths, permittedPaths(defaults, proxy.localServicePort), global?.expose.paths)
  const protocol = builder.read(tables.protocol(service))
  const hostWide = hostWideOf(instance)
  const serviceSourceAddress = defaults?.meta?.[sourceAddressMeta]
  const othersIpv6Ports = ipv6PortsOfOthers(instance, [proxy.localServicePort ?? 0, ...expose.map(each => each.localPathPort)], tables)
  return {
    proxyId: instance.service.id,
    kind: 'sidecar',
    service,
    serviceId: proxy.destinationServiceId ?? '',
    ...placeOf(context),
    spiffeId: serviceId(context.ca.trustDomain, datacenter, service, tables.partitionName),
    protocol,
    listen: listenAddress(instance),
    lanNamesOnWan: false,
    app: appOf(instance.service, serviceSourceAddress),
    ...(isSourceAddress(serviceSourceAddress) && { serviceSourceAddress }),
    ...(avoidsHostAddress(defaults, protocol, exportedSince(service, context.unfiltered ?? tables, builder)) && {
      avoidsHostAddress: true,
    }),
    ...(isManaged(instance.service) && { isManaged: true }),
    ...hostOf(instance.service, hostHeaderOf(defaults)),
    ...(omitsCerts(defaults) && { omitsCerts: true }),
    ...(othersIpv6Ports.length > 0 && { othersIpv6Ports }),
    expose,
    ...([proxy, defaults, global].some(each => each?.expose.checks) && {
      exposedChecks: exposedChecksOf(instance, builder.read(tables.instances(service))),
    }),
    defaultAction: typeof defaultAction === 'function' ? builder.read(defaultAction()) : defaultAction,
    ...(context.reportsDefaultCalls && builder.read(context.reportsDefaultCalls()) && { reportsDefaultCalls: true }),
    inboundPeers,
    ...(inboundPartitions.length > 0 && { inboundPartitions }),
    ...(peerRoutes !== undefined && { peerRoutes }),
    ...(gatewayRestarts.length > 0 && { gatewayRestarts }),
    ...(consumerExports && { consumerExports }),
    draining: isDraining(instance, service, builder, tables),
    ...(!hasFailover && isSoleInstance(instance, builder.read(tables.instances(service))) && { isSoleInstance: true }),
    maxInboundConnections: setting('max_inbound_connections', defaults?.maxInboundConnections) ?? 0,
    ...(defaults?.rateLimits && { rateLimits: defaults.rateLimits }),
    ...(peerLimits.length > 0 && { peerLimits }),
    localConnectTimeoutMs: setting('local_connect_timeout_ms', defaults?.localConnectTimeoutMs) ?? 5000,
    localRequestTimeoutMs: localRequestTimeoutMs ?? 15_000,
    ...(localRequestTimeoutMs === undefined && { isLocalRequestTimeoutDefault: true }),
    ...(localIdleTimeoutMs === undefined ? {} : { localIdleTimeoutMs }),
    ...(mesh?.transparentProxy.meshDestinationsOnly && { meshDestinationsOnly: true }),
    ...(hostWide ? { hostWide } : instance.service.kind === 'connect-proxy' && captureSettings(proxy, defaults, global)),
    ...consentOf(instance.service, builder, context),
    ...(instance.service.kind === 'connect-proxy' && hostNamesOf(instance.service, builder, tables)),
    ...(metrics && { metrics }),
    ...(unreachable.length > 0 && { unreachable }),
    ...recordingOf(instance.service, builder, context),
    ...meshSettingsOf(builder, context),
    ...envoySettingsOf(instance, builder, context),
  }
}

function exposedChecksOf(sidecar: CheckServiceNode, apps: readonly CheckServiceNode[]): Self['exposedChecks'] {
  const id = sidecar.service.proxy.destinationServiceId
  const checks = apps.find(({ node, service }) => node.node === sidecar.node.node && service.id === id)?.checks ?? []
  const sources = new Set(['127.0.0.1', '::1', sidecar.node.address, exposedAddress(sidecar)])
  return { paths: exposedPaths(checks.filter(each => each.serviceId === id)), sources: [...sources].filter(each => isIP(each) !== 0) }
}

export function appOf(sidecar: NodeService, serviceSourceAddress: string | undefined): NonNullable<Self['app']> {
  const { proxy } = sidecar
  const app = { address: proxy.localServiceAddress || '127.0.0.1', port: proxy.localServicePort ?? 0 }
  if (proxy.localServiceSocketPath) return { ...app, socketPath: proxy.localServiceSocketPath }
  const sourceAddress = sidecarSourceAddress(sidecar, serviceSourceAddress)
  const tls = appTlsOf(proxy)
  return { ...app, ...(sourceAddress && { sourceAddress }), ...(tls && { port: 0, tls }) }
}

function positive(value: unknown): number | undefined {
  return numberOf(value) || undefined
}

/** Returns the first list that is not empty. Lists are not merged. */
function firstPaths(...lists: (ExposePath[] | undefined)[]): ExposePath[] {
  return lists.find(list => list !== undefined && list.length > 0) ?? []
}

/**
 * True if the app's own instance is unhealthy. The sidecar's checks start critical and only tell whether the sidecar listens, so they count
 * only if no app instance is registered.
 */
export function isDraining(
  proxy: CheckServiceNode,
  service: string,
  builder: SnapshotBuilder,
  tables: Pick<SnapshotContext['tables'], 'instances'>,
): boolean {
  const own = aggregateStatus(proxy.checks)
  if (own === 'maintenance') return true
  const id = proxy.service.proxy.destinationServiceId
  const here = builder.read(tables.instances(service)).filter(each => each.node.node === proxy.node.node)
  const app = id ? here.find(each => each.service.id === id) : here[0]
  return isDown(servingStatus(app ?? proxy))
}

/** Adds the named JWT providers. A provider without a config entry is left out, so its tokens are not accepted. */
export function addProviders(names: Iterable<string>, builder: SnapshotBuilder, context: SnapshotContext): void {
  for (const name of names) {
    const entry = builder.read(context.tables.configEntry('jwt-provider', name))
    if (entry !== undefined) builder.add('jwt-provider', name, providerResource(entry))
  }
}
