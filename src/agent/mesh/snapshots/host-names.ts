/**
 * Collects the imported hosts and the names with ports that a sidecar resolves. In a pod, the name of a local Kubernetes Service takes
 * precedence over an imported host pattern, even if the Service has no ready pod. Two clusters often have the same pod host names, and calls
 * to a local broker that restarts must not go to the peer's broker. A Service of the type ExternalName becomes an alias of the mesh name or
 * imported host that it points to.
 */
import { domainOf, serviceOfHost, type ImportedHost } from '../../../mesh/names/imported-hosts.ts'
import { importedHosts } from '../../../mesh/authorization/imports.ts'
import { podMeta, type ExternalName } from '../../../mesh/catalog/kubernetes.ts'
import { parseMeshName, type HostNames } from '../../../mesh/plan/mesh-names.ts'
import type { NodeService } from '../../../mesh/catalog/service.ts'
import { membersOfGroup } from '../../../mesh/config/sameness-group.ts'
import { hostTables } from '../../../mesh/plan/port-tables.ts'
import type { NamedPorts } from '../../../mesh/snapshot/snapshot.ts'
import { addressOfName, memberAddress } from '../../state/catalog/member-addresses.ts'
import type { ReadSet } from '../../state/catalog/tables/read-set.ts'
import type { SnapshotTables } from './snapshot-builder.ts'

type Source = Pick<
  SnapshotTables,
  'configEntries' | 'clusterIps' | 'externalNames' | 'virtualPorts' | 'virtualIp' | 'defaultGroup' | 'partitionName' | 'reservations'
>

/** Returns the names that are the same for every caller in the partition. */
export function clusterNames(reads: ReadSet, tables: Source): HostNames {
  const imported = hostTables(importedHosts(reads.read(tables.configEntries('imported-services'))))
  const namedPorts = [...imported.namedPorts, ...reads.read(tables.virtualPorts()).map(each => withAllAddresses(each, reads, tables))]
  return {
    ...(imported.importedHosts.length > 0 && { importedHosts: imported.importedHosts }),
    ...(namedPorts.length > 0 && { namedPorts }),
  }
}

/** A name's address changes when its first instance registers, or a member stops exporting it. Apps may still dial a former address. */
function withAllAddresses(listed: NamedPorts, reads: ReadSet, tables: Source): NamedPorts {
  const reserved = (peer: string) => reads.read(tables.reservations.of({ service: listed.name, peer }))?.address ?? []
  const members = membersOfGroup(reads.read(tables.defaultGroup()), tables.partitionName).flatMap(({ peer }) =>
    peer ? reserved(peer) : [],
  )
  const present = reads.read(addressOfName(tables, listed.name, '')) ?? []
  return { ...listed, addresses: [...new Set([present, reserved(''), members.map(memberAddress), listed.addresses].flat())] }
}

export function hostNamesOf(sidecar: Pick<NodeService, 'meta' | 'proxy'>, reads: ReadSet, tables: Source): HostNames {
  const { namedPorts, importedHosts: all } = clusterNames(reads, tables)
  return { ...hostsOf(sidecar, all ?? [], reads, tables), ...(namedPorts && { namedPorts }) }
}

function hostsOf(sidecar: Pick<NodeService, 'meta' | 'proxy'>, all: ImportedHost[], reads: ReadSet, tables: Source): HostNames {
  const imported = importedNames(sidecar.meta, all, reads, tables)
  const aliases = sidecar.meta?.[podMeta.uid] ? reads.read(tables.externalNames()).flatMap(each => aliasesOf(each, sidecar, imported)) : []
  if (aliases.length === 0) return imported
  const localHosts = imported.localHosts?.filter(host => !aliases.some(each => each.host === host))
  // List the ExternalName aliases last. The first exact match wins, so an alias cannot redirect a host that the operator has imported.
  return { importedHosts: [...(imported.importedHosts ?? []), ...aliases], ...(localHosts?.length && { localHosts }) }
}

/**
 * Returns the hosts of an ExternalName Service. With transparent proxying, the app's resolver expands short names. Otherwise the sidecar
 * gets the name as written in the URL, and needs the short forms too.
 */
function aliasesOf(
  { namespace, name, domain, target }: ExternalName,
  { meta, proxy }: Pick<NodeService, 'meta' | 'proxy'>,
  imported: HostNames,
): ImportedHost[] {
  const found = parseMeshName(target, { ...imported, datacenter: '' })
  if (!found || found.partition) return []
  const short = [`${name}.${namespace}.svc`, `${name}.${namespace}`, ...(namespace === meta?.[podMeta.namespace] ? [name] : [])]
  const hosts = [`${name}.${namespace}.svc.${domain}`, ...(proxy.mode === 'transparent' ? [] : short)]
  return hosts.map(host => ({ host, peer: found.peer, service: found.service }))
}

function importedNames(meta: NodeService['meta'], all: ImportedHost[], reads: ReadSet, tables: Source): HostNames {
  if (all.length === 0) return {}
  if (!meta?.[podMeta.uid] || all.every(each => domainOf(each) === each.host)) return { importedHosts: all }
  const local = new Set(reads.read(tables.clusterIps()).flatMap(each => each.hosts))
  // Drop a pattern whose domain is a local Service, because the host names of that Service's pods are one label below its name.
  const hosts = all.filter(each => domainOf(each) === each.host || !local.has(domainOf(each)))
  const localHosts = [...local].filter(host => serviceOfHost(hosts, host)?.isPattern).sort()
  return { importedHosts: hosts, ...(localHosts.length > 0 && { localHosts }) }
}
