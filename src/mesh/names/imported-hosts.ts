/**
 * Matches host names against the hosts of the `imported-services` entries. This file loads no schema, because the hook in child processes
 * includes it.
 */
import { nameKey } from './service-name.ts'

/** Prefix that makes a host a pattern. */
export const servicePlaceholder = '{service}.'

export interface ImportedHost {
  /** Host name in lower case. A pattern starts with `{service}.`. */
  host: string
  peer: string
  /** Service name in lower case. It ends in `*` if and only if `host` is a pattern. */
  service: string
  /** Set if only this port of the host leads to the service. A proxy gets such hosts in another form (mesh/plan/port-tables.ts). */
  port?: number
}

/** Splits an item of `Hosts`, which is `HOST` or `HOST:PORT`. */
export function splitHost(text: string): Pick<ImportedHost, 'host' | 'port'> {
  const [, host, port] = /^([^:]*):(\d+)$/.exec(text) ?? []
  return host === undefined ? { host: text } : { host, port: Number(port) }
}

/** The reverse of `splitHost`. */
export function hostText({ host, port }: Pick<ImportedHost, 'host' | 'port'>): string {
  return port === undefined ? host : `${host}:${port}`
}

/** Returns an item of `Hosts` as it is stored and compared. */
export function storedHost(text: string): string {
  const { host, port } = splitHost(text)
  return hostText({ host: hostKey(host), port })
}

/** Returns a host name as it is stored and compared: in lower case, and without the trailing dot. */
export function hostKey(host: string): string {
  return nameKey(host).replace(/\.$/, '')
}

/** True if `name`, the name of an item in an `imported-services` entry, matches the service. `name` may end in `*`. */
export function coversService(name: string, service: string): boolean {
  return name.endsWith('*') ? nameKey(service).startsWith(nameKey(name.slice(0, -1))) : nameKey(name) === nameKey(service)
}

/** True if some service matches both names. Each may end in `*`. */
export function servicesOverlap(a: string, b: string): boolean {
  return coversService(a, b) || coversService(b, a)
}

/** The service that a host leads to, whether or not the peer shares it. An exact host wins over a pattern, which `isPattern` reports. */
export function serviceOfHost(
  hosts: readonly ImportedHost[],
  given: string,
): { service: string; peer: string; isPattern: boolean } | undefined {
  const host = hostKey(given)
  const exact = hosts.find(each => each.host === host && !each.service.endsWith('*'))
  if (exact) return { service: exact.service, peer: exact.peer, isPattern: false }
  const dot = host.indexOf('.')
  if (dot < 1) return undefined
  const [service, pattern] = [host.slice(0, dot), servicePlaceholder + host.slice(dot + 1)]
  const found = hosts.find(each => each.host === pattern && coversService(each.service, service))
  return found && { service, peer: found.peer, isPattern: true }
}

/** The hosts that lead to a service, with their ports. A pattern is filled in, unless `service` itself ends in `*`. */
export function hostsOfService(hosts: readonly ImportedHost[], { service, peer }: { service: string; peer: string }): string[] {
  return hosts
    .filter(each => each.peer === peer && coversService(each.service, service))
    .map(each => (service.endsWith('*') ? each.host : hostText(each).replace('{service}', () => service)))
}

/** The domain that a resolver must route to the sidecar for this host. */
export function domainOf({ host }: ImportedHost): string {
  return host.startsWith(servicePlaceholder) ? host.slice(servicePlaceholder.length) : host
}

export function isInDomain(host: string, domain: string): boolean {
  return host === domain || host.endsWith(`.${domain}`)
}
