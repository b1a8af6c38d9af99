/** Builds the tables of names with ports that a proxy gets, from `imported-services` and from `service-defaults`. */
import type { ServiceDefaults } from '../config/config-entry.ts'
import type { ImportedHost } from '../names/imported-hosts.ts'
import { nameKey } from '../names/service-name.ts'
import { names, type NamedPorts } from '../snapshot/snapshot.ts'
import { hostOf, type HostNames } from './mesh-names.ts'
import { addressOfPorts } from './named-ports.ts'

/**
 * A host with ports is listed as a host of a reserved service name, which has the ports. So a proxy that ignores `namedPorts` refuses the
 * host's calls, instead of sending them to public DNS or to another port's service.
 */
export function hostTables(hosts: readonly ImportedHost[]): Required<Pick<HostNames, 'importedHosts' | 'namedPorts'>> {
  const importedHosts = hosts.filter(each => each.port === undefined)
  const namedPorts: NamedPorts[] = []
  const withPorts = hosts.filter(each => each.port !== undefined).sort((a, b) => a.port! - b.port!)
  for (const [host, own] of Map.groupBy(withPorts, each => each.host)) {
    const reserved = { service: names.ports(host), peer: own[0]!.peer }
    const ports = own.map(each => ({ port: each.port!, upstream: names.of(each) }))
    importedHosts.push({ host, ...reserved })
    namedPorts.push({ name: names.of(reserved), host, addresses: [addressOfPorts(host)], ports })
  }
  return { importedHosts, namedPorts }
}

/** Lists the names that have ports in these `service-defaults` entries. */
export function virtualPortsIn(entries: readonly ServiceDefaults[]): NamedPorts[] {
  return entries.flatMap(({ name, virtualPorts }) => {
    if (!virtualPorts?.length) return []
    const host = hostOf({ service: nameKey(name), peer: '' })
    const ports = virtualPorts.map(({ port, service }) => ({ port, upstream: nameKey(service) })).sort((a, b) => a.port - b.port)
    return { name: nameKey(name), host, addresses: [addressOfPorts(host)], ports }
  })
}
