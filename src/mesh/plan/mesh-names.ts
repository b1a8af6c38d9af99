/**
 * The names by which an app without a proxy calls its upstreams: `api.virtual.consul`; `api.virtual.west.consul` or `api.virtual.west.peer.consul` for a
 * service of the peer west; `api.virtual.b.ap.consul` for one in the partition b. They are the names of the agent's DNS, but no query is sent for them.
 * An `imported-services` entry can give a peer's service further names, such as `api.west.example`.
 */
import { hostKey, serviceOfHost } from '../names/imported-hosts.ts'
import { otherPartition, partitionOf } from '../names/partition-name.ts'
import { nameKey } from '../names/service-name.ts'
import type { Self, UpstreamName } from '../snapshot/snapshot.ts'

/** The caller's datacenter and partition, and the imported hosts and names with ports that it knows. */
export type Place = Pick<Self, 'partition' | 'datacenter'> & HostNames
export type HostNames = Pick<Self, 'importedHosts' | 'localHosts' | 'namedPorts'>

const ofCluster = /^(.+)\.virtual(?:\.([^.]+)(?:\.peer)?)?\.consul\.?$/
const ofPartition = /^(.+)\.(virtual|service)(?:\.default\.ns)?\.([^.]+)\.ap(?:\.([^.]+)\.dc)?\.consul\.?$/

/** Parses a host into an upstream name in lower case. The partition is left out if it is the caller's own. */
export function parseMeshName(host: string, place?: Place): UpstreamName | undefined {
  const match = ofCluster.exec(nameKey(host))
  return match ? { service: match[1]!, peer: match[2] ?? '' } : (parseInPartition(host, 'virtual', place) ?? parseImportedHost(host, place))
}

/**
 * Finds the service behind an imported host. It matches even if the caller may not call the service or the peer does not export it: such a
 * call must fail, and not go to the public host.
 */
export function parseImportedHost(host: string, { importedHosts, localHosts }: HostNames = {}): UpstreamName | undefined {
  const found = importedHosts && serviceOfHost(importedHosts, host)
  return found && !localHosts?.includes(hostKey(host)) ? { service: found.service, peer: found.peer } : undefined
}

/** Parses a name such as `api.service.b.ap.consul`. Returns undefined unless it is in another partition than the caller's. */
export function parseForeignServiceName(host: string, place: Place | undefined): UpstreamName | undefined {
  const name = parseInPartition(host, 'service', place)
  return name?.partition === undefined ? undefined : name
}

function parseInPartition(host: string, wanted: string, place: Place | undefined): UpstreamName | undefined {
  const [, service, form, given, datacenter] = ofPartition.exec(nameKey(host)) ?? []
  if (form !== wanted || (place && datacenter && datacenter !== nameKey(place.datacenter))) return undefined
  const partition = place ? otherPartition(given, partitionOf(place.partition)) : given
  return { service: service!, peer: '', ...(partition && { partition }) }
}

export function hostOf({ service, peer, partition }: UpstreamName): string {
  return `${service}.virtual${partition ? `.${partition}.ap` : peer === '' ? '' : `.${peer}`}.consul`
}
