/** Turns the imported hosts that have ports into the tables of a proxy, and finds the conflicts between names with ports. */
import type { HostNames } from '../plan/mesh-names.ts'
import { names } from '../snapshot/resource-names.ts'
import type { NamedPorts } from '../snapshot/snapshot.ts'
import { hostText, type ImportedHost } from './imported-hosts.ts'
import { addressOfPorts, maxNamedPorts } from './named-ports.ts'
import { shown } from './service-name.ts'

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

/** `earlier` are the other items with the same host name. It is either their host or `added` that has a port. */
export function portConflict(earlier: readonly ImportedHost[], added: ImportedHost): string | undefined {
  const [first] = earlier
  if (first === undefined) return undefined
  const [whole, part] = first.port === undefined ? [first, added] : [added, first]
  if (whole.port === undefined)
    return (
      `the host ${whole.host} cannot lead to ${shown(whole)} at every port, and to ${shown(part)} at port ${part.port}; ` +
      `give it a port for ${shown(whole)}, as in: isthmus import ${shown(whole)} --host ${whole.host}:PORT`
    )
  if (first.peer !== added.peer)
    return `the ports of ${added.host} must lead to one peer, because browsers send its cookies to all of them; ${hostText(first)} leads to ${first.peer}`
  return earlier.length < maxNamedPorts ? undefined : `the host ${added.host} may have at most ${maxNamedPorts} ports`
}

export function addressConflict(all: readonly NamedPorts[]): string | undefined {
  const same = [...Map.groupBy(all, each => each.addresses[0]).values()].find(each => each.length > 1)
  return same && `${same[0]!.host} and ${same[1]!.host} would get the same virtual address; choose another name for one of them`
}
