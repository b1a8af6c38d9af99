/** Warns when a config entry changes a service's protocol, because its proxies then drain their open connections. */
import type { ConfigEntry, ProxyDefaults, ServiceDefaults } from '../../../../../mesh/config/config-entry.ts'
import { chainProtocol, protocolOf } from '../../../../../mesh/config/protocol.ts'
import type { Tables } from '../../../../state/catalog/tables/tables.ts'
import { readRegistrations } from '../../ui/registrations.ts'

/**
 * Returns the warnings; call it before the change. Omit `entry` for a deletion. A warning for proxy-defaults names no service, because the
 * token may not be allowed to read them.
 */
export function protocolNotes(tables: Tables, { kind, name }: { kind: string; name: string }, entry?: ConfigEntry): string[] {
  const global = tables.configEntry('proxy-defaults', 'global').value
  const defaultsOf = (service: string) => tables.configEntry('service-defaults', service).value
  const hasProxies = (service: string) => tables.connectInstances(service).value.some(each => each.service.kind)
  const note = (what: string, from: string, to: string) => [
    `the protocol of ${what} changes from ${from} to ${to}, which drains the open connections to its proxies`,
  ]
  if (kind === 'service-defaults') {
    const own = entry as ServiceDefaults | undefined
    const called = chainProtocol(defaultsOf(name), global)
    if (own && !own.protocol && called !== 'tcp')
      return [
        `without Protocol, callers reach ${JSON.stringify(name)} by tcp and no longer by ${called}: its routes and retries end, and HTTP listeners of gateways answer 503; add Protocol = ${JSON.stringify(called)}`,
      ]
    const [from, to] = [protocolOf(defaultsOf(name), global), protocolOf(own, global).toLowerCase()]
    return from !== to && hasProxies(name) ? note(JSON.stringify(name), from, to) : []
  }
  if (kind !== 'proxy-defaults' || (entry === undefined && name.toLowerCase() !== 'global')) return []
  const [from, to] = [protocolOf(undefined, global), protocolOf(undefined, entry as ProxyDefaults | undefined)]
  if (from === to) return []
  const services = [...readRegistrations(tables).value.services.values()].map(each => each.name)
  return services.some(each => !defaultsOf(each)?.protocol && hasProxies(each)) ? note('each service that sets none', from, to) : []
}
