/**
 * Builds the snapshot of an ingress or API gateway: its listeners and their backend services, which it calls like a sidecar under its own
 * name.
 */
import { aggregateStatus } from '../../../mesh/catalog/check.ts'
import { isHostOfUp } from '../../../mesh/catalog/single-host.ts'
import type { IngressGateway } from '../../../mesh/config/gateway-entry.ts'
import { metricsSettings } from '../../../mesh/config/metrics-settings.ts'
import { apiListeners } from '../../../mesh/edge/api-gateway.ts'
import { providersOfListeners } from '../../../mesh/edge/edge-tokens.ts'
import { ingressListeners, ingressNames } from '../../../mesh/edge/ingress.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import type { EdgeListener } from '../../../mesh/snapshot/edge-listener.ts'
import { numberOf } from '../../../mesh/config/proxy-settings.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { listenAddress, type CheckServiceNode } from '../../../mesh/catalog/service.ts'
import type { Self } from '../../../mesh/snapshot/snapshot.ts'
import { serviceId } from '../../../mesh/names/spiffe.ts'
import { readChain } from '../../state/catalog/entries/chains.ts'
import { allRoutes, edgeSources } from '../../state/catalog/entries/edge-sources.ts'
import { addChain, addInPartition } from './chains.ts'
import { consentOf } from './consent.ts'
import { isSoleInstance, localityOf } from '../../state/catalog/endpoints.ts'
import { envoySettingsOf } from './envoy-settings.ts'
import { meshSettingsOf } from './mesh-settings.ts'
import { recordingOf } from './recording.ts'
import { localRoots } from './roots.ts'
import { addProviders } from './sidecar.ts'
import { snapshotLimits, type SnapshotBuilder, type SnapshotContext } from './snapshot-builder.ts'
import { backendNamed, dialledName } from '../../../mesh/edge/sources.ts'
import { placeOf } from './place.ts'

export function addEdgeGateway(instance: CheckServiceNode, builder: SnapshotBuilder, context: SnapshotContext): void {
  const { tables, datacenter, ca } = context
  const { service: proxy } = instance
  const ingress = proxy.kind === 'ingress-gateway' ? builder.read(tables.configEntry('ingress-gateway', proxy.service)) : undefined
  const listeners = ingress ? listenersOfIngress(ingress, builder, context) : listenersOfApi(instance, builder, context)
  localRoots(builder, context)
  builder.add('self', proxy.id, selfOf(instance, listeners, builder, context))
  for (const listener of listeners) builder.add('listener', String(listener.port), listener)
  addProviders(providersOfListeners(listeners), builder, context)
  const client = builder.read(tables.configEntry('service-defaults', proxy.service))
  const targets = listeners.flatMap(({ hosts }) => hosts.flatMap(({ rules }) => rules.flatMap(rule => rule.targets)))
  for (const name of [...new Set(targets.map(each => each.service))].slice(0, snapshotLimits.maxUpstreams)) {
    const { name: service, partition } = backendNamed(name)
    const upstream = {
      destinationType: 'service',
      destinationName: service,
      destinationPartition: partition,
      meshGateway: {},
      config: ingress && limitsOf(name, ingress),
    }
    const dialled = { upstream, proxy, client, locality: localityOf(instance) }
    builder.part(part => {
      if (partition !== undefined) return addInPartition({ name, service, partition }, undefined, dialled, part, context)
      const localCaller = { region: dialled.locality?.region }
      const compiled = part.read(readChain(tables, { service, datacenter, trustDomain: ca.trustDomain, localCaller }))
      if (compiled.ok) addChain(compiled.chain, undefined, dialled, part, context)
    })
  }
}

function listenersOfIngress(entry: IngressGateway, builder: SnapshotBuilder, { tables }: SnapshotContext): EdgeListener[] {
  // Build the names in a separate snapshot part, to avoid a full rebuild: every new instance touches the list of services, but few change
  // the names in it.
  const services = () =>
    builder.part(part => [...part.read(tables.services()).keys()].filter(name => part.read(tables.connectInstances(name)).length > 0))
  return ingressListeners(entry, { ...edgeSources(tables, builder), services })
}

function listenersOfApi({ service }: CheckServiceNode, builder: SnapshotBuilder, { tables }: SnapshotContext): EdgeListener[] {
  const entry = service.kind === 'api-gateway' ? builder.read(tables.configEntry('api-gateway', service.service)) : undefined
  return entry ? apiListeners(entry, allRoutes(tables, builder), edgeSources(tables, builder)) : []
}

/**
 * Returns a service's limits in the form of an upstream's Config. A service on several listeners has one pool, with the limits of the first
 * listener.
 */
function limitsOf(service: string, { listeners, defaults }: IngressGateway): Record<string, unknown> {
  const all = (listeners ?? []).flatMap(({ services }) => services)
  const own = all.find(each => isSameName(dialledName(each), service)) ?? all.find(({ name }) => name === '*')
  const names = ['maxConnections', 'maxPendingRequests', 'maxConcurrentRequests'] as const
  const limits = names.map(name => [name, own?.[name] || defaults?.[name]] as const).filter(([, value]) => value)
  const check = own?.passiveHealthCheck ?? defaults?.passiveHealthCheck
  return { ...(limits.length > 0 && { limits: Object.fromEntries(limits) }), ...(check && { passive_health_check: check }) }
}

function selfOf(instance: CheckServiceNode, listeners: readonly EdgeListener[], builder: SnapshotBuilder, context: SnapshotContext): Self {
  const { tables, datacenter, ca } = context
  const { service } = instance
  const { config } = service.proxy
  const metrics = metricsSettings(
    config,
    builder.read(tables.configEntry('proxy-defaults', 'global'))?.config,
    isHostOfUp(instance.node.meta),
  )
  const defaults = builder.read(tables.configEntry('service-defaults', service.service))
  const dnsNames = ingressNames(listeners, datacenter, tables.partitionName).filter(
    name => tables.partitionName === defaultPartition || !ca.namesServer?.(name),
  )
  return {
    proxyId: service.id,
    kind: service.kind as Self['kind'],
    service: service.service,
    serviceId: '',
    ...placeOf(context),
    spiffeId: serviceId(ca.trustDomain, datacenter, service.service, tables.partitionName),
    ...(dnsNames.length > 0 && { dnsNames }),
    protocol: 'tcp',
    listen: listenAddress(instance),
    ...(isSoleInstance(instance, builder.read(tables.instances(service.service))) && { isSoleInstance: true }),
    lanNamesOnWan: false,
    expose: [],
    defaultAction: 'deny',
    inboundPeers: [],
    draining: aggregateStatus(instance.checks) === 'maintenance',
    maxInboundConnections: numberOf(config?.['max_inbound_connections']) || defaults?.maxInboundConnections || 0,
    localConnectTimeoutMs: 5000,
    localRequestTimeoutMs: 15_000,
    isLocalRequestTimeoutDefault: true,
    ...consentOf(service, builder, context),
    ...(metrics && { metrics }),
    ...recordingOf(service, builder, context),
    ...meshSettingsOf(builder, context),
    ...envoySettingsOf(instance, builder, context),
  }
}
