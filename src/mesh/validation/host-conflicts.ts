/** Finds the hosts, ports and virtual addresses that would have two meanings, across all entries that define them. */
import { importedHosts } from '../authorization/imports.ts'
import type { ServiceDefaults } from '../config/config-entry.ts'
import type { ImportedServices } from '../config/imported-services.ts'
import { maxNamedPorts } from '../config/virtual-ports.ts'
import { coversService, hostText, serviceOfHost, type ImportedHost } from '../names/imported-hosts.ts'
import { shown } from '../names/service-name.ts'
import { hostTables, virtualPortsIn } from '../plan/port-tables.ts'
import type { NamedPorts } from '../snapshot/snapshot.ts'

/** Describes the first conflict. */
export function hostConflict(entries: readonly ImportedServices[], defaults: readonly ServiceDefaults[]): string | undefined {
  const hosts = importedHosts(entries)
  const seen = new Map<string, ImportedHost[]>()
  for (const each of hosts) {
    const same = seen.get(each.host) ?? []
    const other = same.find(earlier => earlier.port === each.port && (!each.service.endsWith('*') || patternsCollide(earlier, each)))
    if (other)
      return `the host ${hostText(each)} is listed for both ${other.service}@${other.peer} and ${each.service}@${each.peer}; remove one of them`
    const problem = (each.port ?? same[0]?.port) === undefined ? undefined : portConflict(same, each)
    if (problem !== undefined) return problem
    seen.set(each.host, [...same, each])
  }
  for (const { name, destination } of defaults) {
    for (const address of destination?.addresses ?? []) {
      const found = serviceOfHost(hosts, address)
      if (found)
        return `the host ${address} would be both a Destination of service-defaults/${name} and a host in imported-services/${found.peer}; remove one of them`
    }
  }
  return addressConflict([...hostTables(hosts).namedPorts, ...virtualPortsIn(defaults)])
}

/** True if two host patterns could lead one host to different services. Patterns of the same peer never do. */
function patternsCollide(a: ImportedHost, b: ImportedHost): boolean {
  return a.peer !== b.peer && (coversService(a.service, b.service.slice(0, -1)) || coversService(b.service, a.service.slice(0, -1)))
}

/** `earlier` are the other items with the same host name. Either they or `added` have a port. */
function portConflict(earlier: readonly ImportedHost[], added: ImportedHost): string | undefined {
  const [first] = earlier
  if (first === undefined) return undefined
  if (added.port === undefined)
    return `the host ${added.host} cannot lead to ${shown(added)} at every port, because ${hostText(first)} is listed; write ${added.host}:PORT, or first remove its ports`
  if (first.port === undefined)
    return `the host ${first.host} leads to ${shown(first)} at every port; first import ${shown(first)} with the host ${first.host}:PORT, which replaces that`
  if (first.peer !== added.peer)
    return `the ports of ${added.host} must lead to one peer, because browsers send its cookies to all of them; ${hostText(first)} leads to ${first.peer}`
  return earlier.length < maxNamedPorts ? undefined : `the host ${added.host} may have at most ${maxNamedPorts} ports`
}

function addressConflict(all: readonly NamedPorts[]): string | undefined {
  const same = [...Map.groupBy(all, each => each.addresses[0]).values()].find(each => each.length > 1)
  return same && `${same[0]!.host} and ${same[1]!.host} would get the same virtual address; choose another name for one of them`
}
