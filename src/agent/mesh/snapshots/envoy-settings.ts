/** Collects the proxy settings that only Envoy uses. The registration overrides service-defaults, which overrides proxy-defaults. */
import { gatewaySettingsOf, ifAny, sidecarSettingsOf, upstreamSettingsOf } from '../../../mesh/catalog/envoy-keys.ts'
import { leadsToService, listenAddress, type CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { names, type Self } from '../../../mesh/snapshot/snapshot.ts'
import { snapshotLimits, type SnapshotBuilder, type SnapshotContext } from './snapshot-builder.ts'
import { overrideFor, upstreamIn } from './traffic.ts'

export function envoySettingsOf(instance: CheckServiceNode, builder: SnapshotBuilder, { tables }: SnapshotContext): Pick<Self, 'envoy'> {
  const { kind, proxy, taggedAddresses } = instance.service
  const global = builder.read(tables.configEntry('proxy-defaults', 'global'))?.config
  if (kind !== 'connect-proxy')
    return withSettings(gatewaySettingsOf({ ...global, ...proxy.config }, taggedAddresses, listenAddress(instance)))
  const defaults = builder.read(tables.configEntry('service-defaults', proxy.destinationServiceName ?? ''))
  const balance = defaults?.balanceInboundConnections && { balance_inbound_connections: defaults.balanceInboundConnections }
  const upstreams = (proxy.upstreams ?? []).slice(0, snapshotLimits.maxUpstreams).flatMap(given => {
    const upstream = upstreamIn(given, tables.partitionName)
    const { destinationName, destinationPeer = '', destinationPartition, config } = upstream
    const settings = upstreamSettingsOf(config, [overrideFor(upstream, defaults), defaults?.upstreamConfig?.defaults])
    const service = destinationPartition
      ? names.inPartition(destinationName, destinationPartition)
      : names.upstream(destinationName, destinationPeer)
    const name = leadsToService(upstream) ? service : names.queried(destinationName)
    return settings ? [[name, settings] as const] : []
  })
  return withSettings({ ...sidecarSettingsOf({ ...global, ...balance, ...proxy.config }), upstreams: ifAny(Object.fromEntries(upstreams)) })
}

function withSettings(settings: NonNullable<Self['envoy']>): Pick<Self, 'envoy'> {
  const envoy = ifAny(settings)
  return envoy ? { envoy } : {}
}
