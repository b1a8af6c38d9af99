/** Selects the proxies that enforce a changed config entry or peering, so that its writer can wait for their confirmation. */
import { dialAddressMeta } from '../../../mesh/catalog/dial-address.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import type { ConfigEntry } from '../../../mesh/config/config-entry.ts'
import { providersOf } from '../../../mesh/config/intention-entry.ts'
import { hasConsumer } from '../../../mesh/routing/exported.ts'
import type { ConcernedProxies } from '../../../wire/cluster/server-link.ts'
import type { CommittedChange } from '../../lib/actor.ts'
import { namesLeadingTo } from '../../state/catalog/entries/chains.ts'
import type { SharingView } from './sharing-view.ts'

export type Concerned = Omit<ConcernedProxies, 'revision'>

export const allProxies: Concerned = { services: ['*'], meshGateways: true, ofImports: true }
const noProxies: Concerned = { services: [], meshGateways: false }
const gateways: Concerned = { services: [], meshGateways: true }

export function unionOf(all: readonly Concerned[]): Concerned {
  return {
    services: [...new Set(all.flatMap(each => each.services))],
    meshGateways: all.some(each => each.meshGateways),
    ofImports: all.some(each => each.ofImports),
  }
}

export function hasProxies({ services, meshGateways }: Concerned): boolean {
  return services.length > 0 || meshGateways
}

/** The intentions of a routed name are also applied by gateways, and by the sidecars of its targets. */
export function proxiesOfName(name: string, view: SharingView): Concerned {
  const others = view.access.otherTargets(name)
  const isRouted = others.length > 0 && isExported(name, view)
  return { services: [name, ...(isRouted ? others : [])], meshGateways: isRouted }
}

/** Covers every kind of change. For intentions, exports and imports, it does not examine which of their items have changed. */
export function proxiesOfChange(change: CommittedChange, view: SharingView): Concerned {
  if (change.kind === 'peering' || change.kind === 'exported-services') return gateways
  if (change.kind === 'imported-services') return { ...allProxies, meshGateways: false }
  const entry = (change.before ?? change.after) as ConfigEntry | undefined
  return entry?.kind === 'service-intentions' ? proxiesOfName(entry.name, view) : proxiesOfSettings(change, view)
}

/** Covers the config entries that can restrict calls, other than intentions, exports and imports. */
export function proxiesOfSettings(change: CommittedChange, view: SharingView): Concerned {
  const [before, after] = [change.before, change.after] as (ConfigEntry | undefined)[]
  const entry = before ?? after
  const { tables } = view
  switch (entry?.kind) {
    case 'mesh':
    case 'proxy-defaults':
    case 'service-defaults': {
      const hasChanged = (part: (entry: ConfigEntry | undefined) => unknown[]) => !isSameJson(part(before), part(after))
      if (hasChanged(each => (each?.kind === 'service-defaults' && each.virtualPorts) || [])) return allProxies
      const services = hasChanged(sidecarRestrictions) ? [entry.kind === 'service-defaults' ? entry.name : '*'] : []
      return { services, meshGateways: hasChanged(gatewayRestrictions) }
    }
    case 'jwt-provider': {
      const users = tables.configEntries('service-intentions').value.filter(each => providersOf(each).includes(entry.name))
      const services = users.flatMap(each => proxiesOfName(each.name, view).services)
      return { services: [...services, ...tables.configEntries('api-gateway').value.map(each => each.name)], meshGateways: false }
    }
    case 'terminating-gateway':
    case 'ingress-gateway':
    case 'api-gateway':
      return before ? { services: [entry.name], meshGateways: false } : noProxies
    case 'http-route':
    case 'tcp-route': {
      const parents = [before, after].flatMap(each => (each as typeof entry | undefined)?.parents ?? [])
      return { services: parents.map(each => each.name), meshGateways: false }
    }
    case 'service-router':
    case 'service-splitter':
    case 'service-resolver':
      return namesLeadingTo(tables, entry.name).value.some(name => isExported(name, view)) ? gateways : noProxies
    default:
      return noProxies
  }
}

function sidecarRestrictions(entry: ConfigEntry | undefined): unknown[] {
  if (entry?.kind === 'mesh') return [entry.tls, entry.http, entry.transparentProxy.meshDestinationsOnly].filter(Boolean)
  if (entry?.kind !== 'service-defaults' && entry?.kind !== 'proxy-defaults') return []
  const ofService = entry.kind === 'service-defaults' ? [entry.rateLimits, entry.meta?.[dialAddressMeta]] : []
  return [entry.mutualTlsMode, ...ofService].filter(Boolean)
}

function gatewayRestrictions(entry: ConfigEntry | undefined): unknown[] {
  return entry?.kind === 'mesh' ? [entry.tls, entry.http, entry.guests, ...(entry.peerLimits ?? [])].filter(Boolean) : []
}

function isExported(name: string, { tables }: SharingView): boolean {
  return hasConsumer(tables.configEntry('exported-services', tables.partitionName).value, name, () => true)
}
