/**
 * Adds the names of a host with `up --dns` to the snapshot of its service `host`. They are all sent in advance, so that a first call needs
 * no agent, and the sidecar can list them for /etc/hosts. A name that is not imported for `host` has an upstream that refuses every call.
 */
import { isLoopbackHost, splitHostPort } from '../../../lib/net/address.ts'
import { importedHosts, importEntryOf, importRefusal, mayImport } from '../../../mesh/authorization/imports.ts'
import { portTarget } from '../../../mesh/catalog/managed-service.ts'
import type { CheckServiceNode, Upstream } from '../../../mesh/catalog/service.ts'
import { dnsAddressMeta, holdPortKey, hostService, hostWideMeta, isManaged } from '../../../mesh/catalog/single-host.ts'
import type { ImportedServices } from '../../../mesh/config/imported-services.ts'
import { hostTables } from '../../../mesh/plan/port-tables.ts'
import { coversService } from '../../../mesh/names/imported-hosts.ts'
import { isHostLabel } from '../../../mesh/names/partner-sites.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { names, type NameResource, type Self } from '../../../mesh/snapshot/snapshot.ts'
import { hostNameLimits } from '../../../wire/dns/host-names.ts'
import { storedImportsOf } from '../../state/catalog/tables/stored-imports.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'

/** Returns undefined unless this is the sidecar of `host` on a node with `up --dns`. */
export function hostWideOf({ node, service }: CheckServiceNode): Self['hostWide'] {
  const dns = splitHostPort(node.meta?.[dnsAddressMeta] ?? '')
  const isHost = isManaged(service) && service.proxy.destinationServiceName === hostService
  if (!isHost || !dns || !isLoopbackHost(dns.host)) return undefined
  return { dns: { address: dns.host, port: dns.port }, isCaptured: node.meta?.[hostWideMeta] !== undefined }
}

/** A name is for every program of the host, so unlike a port it needs an import even if the peer has no entry. */
export function isImportedForHost(entries: readonly ImportedServices[], service: string, peer: string): boolean {
  return importEntryOf(entries, peer) !== undefined && mayImport(entries, hostService, service, peer)
}

/** `ports` are the listed upstreams, which a name shares. `add` adds any other upstream. */
export function addHostWideNames(
  ports: readonly Upstream[],
  add: (upstream: Upstream, builder: SnapshotBuilder) => void,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): void {
  const { tables } = context
  const withPort = new Set(ports.map(portTarget))
  const nameOf = (service: string, peer: string, part: SnapshotBuilder): NameResource => {
    const target = { destinationName: service, destinationPeer: peer }
    // A name keeps its address while the peer does not share the service.
    const address = part.read(tables.virtualIp(service, peer)) ?? part.read(tables.reservations.of({ service, peer }))?.address
    if (!withPort.has(portTarget(target)))
      add({ ...target, destinationType: 'service', meshGateway: {}, config: { [holdPortKey]: true } }, part)
    else if (!isImportedForHost(storedImportsOf(peer, tables, part), service, peer))
      return { address, refusal: { reason: 'not-imported', text: importRefusal(hostService, { service, peer }) } }
    return { address, upstream: names.upstream(service, peer) }
  }
  builder.groups(
    part => {
      const peers = [...part.read(tables.peerings()).filter(each => !each.guest), ...part.read(tables.configEntries('imported-services'))]
      return [...new Set(peers.map(each => each.name))].filter(name => name !== '*').sort()
    },
    (peer, group) => {
      for (const service of group.part(part => servicesWithNames(peer, part, context)))
        group.part(part => part.add('name', names.upstream(service, peer), nameOf(service, peer, part)))
      return true
    },
    () => {},
  )
  builder.part(part => {
    // A proxy that knows ports never uses this refusal.
    const refusal = { reason: 'unavailable', text: 'this host name has ports, which need a sidecar of this release; upgrade it' }
    for (const { name, addresses } of hostTables(importedHosts(part.read(tables.configEntries('imported-services')))).namedPorts)
      part.add('name', name, { address: addresses[0]!, refusal })
  })
}

/** Lists the services that the operator has named, and a limited number of those that the peer shares or has shared. */
function servicesWithNames(peer: string, builder: SnapshotBuilder, { tables }: SnapshotContext): string[] {
  const entries = storedImportsOf(peer, tables, builder)
  const items = entries.find(each => each.name === peer)?.services ?? []
  const named = items.flatMap(({ name }) => (name.endsWith('*') ? [] : nameKey(name)))
  const patterns = importedHosts(entries).filter(each => each.service.endsWith('*'))
  // A host of a pattern must not go to public DNS once its share has ended, and not every peer sends terms.
  const reserved = patterns.length === 0 ? [] : tables.reservations.all().filter(each => each.peer === peer)
  const former = [...(builder.read(tables.peering(peer))?.terms?.ended ?? []), ...reserved].map(each => nameKey(each.service))
  const offered = [...new Set([...builder.read(tables.importedNames(peer)).sort(), ...former.sort()])].filter(isHostLabel)
  const isWanted = (service: string) =>
    isImportedForHost(entries, service, peer) || patterns.some(each => coversService(each.service, service))
  const wanted = offered.filter(isWanted).slice(0, hostNameLimits.imported)
  const others = offered.filter(service => !isWanted(service)).slice(0, hostNameLimits.notImported)
  return [...new Set([...named, ...wanted, ...others])]
}
