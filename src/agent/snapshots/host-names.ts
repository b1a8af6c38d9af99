/**
 * The imported host names that a sidecar resolves. In a pod, local Kubernetes Services win over patterns, whether or not they have a ready pod: two clusters
 * often have the same member names, and a local broker that restarts must not be replaced by the peer's.
 */
import { domainOf, serviceOfHost } from '../../mesh/imported-hosts.ts'
import { importedHosts } from '../../mesh/imports.ts'
import { podMeta } from '../../mesh/kubernetes.ts'
import type { HostNames } from '../../mesh/mesh-names.ts'
import type { NodeService } from '../../mesh/service.ts'
import type { ReadSet } from '../catalog/read-set.ts'
import type { SnapshotTables } from './snapshot-builder.ts'

/** `meta` is that of the sidecar's registration. */
export function hostNamesOf(
  meta: NodeService['meta'],
  reads: ReadSet,
  tables: Pick<SnapshotTables, 'configEntries' | 'clusterIps'>,
): HostNames {
  const all = importedHosts(reads.read(tables.configEntries('imported-services')))
  if (all.length === 0) return {}
  if (!meta?.[podMeta.uid] || all.every(each => domainOf(each) === each.host)) return { importedHosts: all }
  const local = new Set(reads.read(tables.clusterIps()).flatMap(each => each.hosts))
  // The pods of a Service are named one label below it.
  const hosts = all.filter(each => domainOf(each) === each.host || !local.has(domainOf(each)))
  const localHosts = [...local].filter(host => serviceOfHost(hosts, host)?.isPattern).sort()
  return { importedHosts: hosts, ...(localHosts.length > 0 && { localHosts }) }
}
