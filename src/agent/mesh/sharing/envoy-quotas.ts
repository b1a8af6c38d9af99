/** Finds the quotas that an Envoy cannot enforce. A write that adds one is refused, and a stored one fails `check`. */
import type { NodeService } from '../../../mesh/catalog/service.ts'
import type { ConfigEntry } from '../../../mesh/config/config-entry.ts'
import { isHttpLike, protocolOf } from '../../../mesh/config/protocol.ts'
import { limitOfPeer, type Quota } from '../../../mesh/config/quotas.ts'
import { consumersIn } from '../../../mesh/routing/exported.ts'
import type { EntryTables } from '../../state/catalog/entries/changed-tables.ts'
import { entriesTo } from '../../state/catalog/entries/intention-entries.ts'

export interface SkippedQuota {
  /** The config entry, as `KIND/NAME`. */
  entry: string
  /** Tells the quotas of one entry apart, whatever their values. */
  subject: string
}

/** The services whose callers a sidecar or terminating gateway accepts. */
export function servicesOf({ service, proxy }: NodeService, tables: EntryTables): string[] {
  if (proxy.destinationServiceName) return [proxy.destinationServiceName]
  return tables.configEntry('terminating-gateway', service).value?.services?.map(each => each.name) ?? []
}

export function* skippedQuotas(envoy: NodeService, tables: EntryTables): Generator<SkippedQuota> {
  const { peerLimits = [] } = tables.configEntry('mesh', 'mesh').value ?? {}
  if (envoy.kind === 'mesh-gateway')
    for (const each of peerLimits) if (each.maxConnections || each.bytesPerSecond) yield { entry: 'mesh/mesh', subject: each.peer }
  const global = tables.configEntry('proxy-defaults', 'global').value
  const config = { ...global?.config, ...envoy.proxy.config }
  for (const service of servicesOf(envoy, tables)) {
    const defaults = tables.configEntry('service-defaults', service).value
    const hasRequests = isHttpLike(protocolOf(defaults, global))
    // Envoy's rate limits for callers, peers and routes are in the route table, which a custom public listener does not use.
    const hasRates = hasRequests && !config['envoy_public_listener_json']
    const isSkipped = (quota: Quota | undefined) => quota?.maxConcurrentRequests || (quota?.requestsPerSecond && !hasRates)
    for (const { name, sources } of entriesTo(tables, service).value)
      for (const each of sources)
        if (each.action !== 'deny' && isSkipped(each.limits))
          yield { entry: `service-intentions/${name}`, subject: [service, each.name, each.peer, each.partition].join('/') }
    for (const peer of consumersIn(tables.configEntry('exported-services', tables.partitionName).value, service))
      if (isSkipped(limitOfPeer(peerLimits, peer))) yield { entry: 'mesh/mesh', subject: `${service}/${peer}` }
    const { routes, requestsPerSecond } = defaults?.rateLimits?.instanceLevel ?? {}
    if ((routes?.length && !hasRates) || (requestsPerSecond && !hasRequests)) yield { entry: `service-defaults/${service}`, subject: '' }
  }
}

/** Returns the quotas of an entry, or undefined if it has none. */
export function quotasOf(entry: ConfigEntry | undefined): unknown {
  if (entry?.kind === 'mesh') return entry.peerLimits
  if (entry?.kind === 'service-defaults') return entry.rateLimits
  const limited = entry?.kind === 'service-intentions' ? entry.sources.filter(each => each.limits) : []
  return limited.length > 0 ? limited : undefined
}

export function withoutQuotas(entry: ConfigEntry): ConfigEntry {
  if (entry.kind === 'mesh') return { ...entry, peerLimits: undefined }
  if (entry.kind === 'service-defaults') return { ...entry, rateLimits: undefined }
  return entry.kind === 'service-intentions' ? { ...entry, sources: entry.sources.map(({ limits: _limits, ...source }) => source) } : entry
}
