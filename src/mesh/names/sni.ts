/** Server names (SNI) of the mesh. Each name ends in the trust domain of the cluster that owns the service. */

import { nameKey } from './service-name.ts'
import { defaultPartition } from './partition-name.ts'

/** Server name of a service within its own cluster. */
export function internalSni(service: string, datacenter: string, trustDomain: string, partition = defaultPartition): string {
  if (partition === defaultPartition) return `${service}.default.${datacenter}.internal.${trustDomain}`
  return `${service}.default.${partition}.${datacenter}.internal-v1.${trustDomain}`
}

/** True if `sni` is the internal name of a service in any partition of this cluster. Peers are never given such names. Pass lower case. */
export function isInternalSni(sni: string, trustDomain: string): boolean {
  return sni.endsWith(`.internal.${trustDomain}`) || sni.endsWith(`.internal-v1.${trustDomain}`)
}

/** Server name of one address of a Destination at a terminating gateway. */
export function destinationSni(address: string, ofService: string): string {
  return `destination.${address.toLowerCase().replaceAll(':', '-')}.${ofService}`
}

/**
 * Server name of a service that is exported to a peer. `peer` is the name that the exporting cluster has given the importing one, so the
 * importer cannot compute the server name itself.
 */
export function externalSni(service: string, peer: string, trustDomain: string, partition = defaultPartition): string {
  return `${service}.default.${partition}.${peer}.external.${trustDomain}`
}

/** The peer in an `externalSni` of this trust domain, in lower case; undefined for any other name. */
export function peerOfSni(sni: string, trustDomain: string): string | undefined {
  const suffix = `.external.${trustDomain}`
  return sni.endsWith(suffix) ? sni.slice(0, -suffix.length).split('.').at(-1) : undefined
}

/** Returns the service in an `externalSni` of this trust domain, or undefined for any other name. */
export function serviceOfSni(sni: string, trustDomain: string): string | undefined {
  const suffix = `.external.${trustDomain}`
  return sni.endsWith(suffix) ? sni.slice(0, -suffix.length).split('.').slice(0, -3).join('.') : undefined
}

/** The peering server of a cluster: the SNI that a dialer sends, and the DNS name in the server's certificate. */
export function peeringServerName(datacenter: string, trustDomain: string): string {
  return `server.${datacenter}.peering.${trustDomain}`
}

/** Returns the trust domain in a `peeringServerName`, or an empty string for another name. */
export function trustDomainOfPeeringServer(serverName: string): string {
  return /^server\.[^.]+\.peering\.(.+)$/.exec(serverName.toLowerCase())?.[1] ?? ''
}

/** True if `sni` has the form of a peering server's name, of any cluster. */
export function isPeeringServerName(sni: string): boolean {
  return /^server\.[a-z0-9_-]+\.peering\.[a-z0-9-]+(?:\.[a-z0-9-]+)*$/.test(sni.toLowerCase())
}

/**
 * True if `sni` is an external name in exactly this trust domain: a service, three labels, `external`, and the domain. The service is one
 * label, unless `service` names one that contains dots. With `partition`, the name must belong to that partition.
 */
export function isExternalSniOf(sni: string, trustDomain: string, service = '', partition?: string): boolean {
  const lower = sni.toLowerCase()
  const suffix = `.external.${trustDomain}`
  if (!lower.endsWith(suffix)) return false
  const name = nameKey(service)
  const labels = lower.slice(name.includes('.') && lower.startsWith(`${name}.`) ? name.lastIndexOf('.') + 1 : 0, -suffix.length)
  const match = /^[a-z0-9_-]+\.[a-z0-9-]+\.([a-z0-9-]+)\.[a-z0-9-]+$/.exec(labels)
  return match !== null && (partition === undefined || match[1] === partition)
}
