/**
 * Applies the `imported-services` entries: who may call a peer's service, and which host names lead to it. Without an entry for the peer or for `*`,
 * every local service may call. With one, only the listed pairs may.
 */
import { shellWord } from '../../lib/text/shell-word.ts'
import type { ImportedServices } from '../config/imported-services.ts'
import { coversService, serviceOfHost, servicePlaceholder, type ImportedHost } from '../names/imported-hosts.ts'
import { nameKey } from '../names/service-name.ts'

/** The fields of an `imported-services` entry that decide who may call. */
export type Consent = Pick<ImportedServices, 'name' | 'services'>

/** Returns the entry that applies to `peer`: the one with its name, or else `*`. */
export function importEntryOf<T extends Consent>(entries: readonly T[], peer: string): T | undefined {
  return entries.find(each => each.name === nameKey(peer)) ?? entries.find(each => each.name === '*')
}

/**
 * True if the caller is listed in any item that covers the service. The caller's name is compared exactly, like the source of an allow
 * intention. For a local service, which is always allowed, pass an empty string as the peer.
 */
export function mayImport(entries: readonly Consent[], caller: string, service: string, peer: string): boolean {
  const entry = peer === '' ? undefined : importEntryOf(entries, peer)
  return (
    !entry ||
    entry.services.some(({ name, callers }) => coversService(name, service) && callers.some(each => each === caller || each === '*'))
  )
}

/**
 * The origins of the web pages that the imports admit to a service, besides those of its port. `entries` must include that of the peer and
 * that of `*`, where they exist.
 */
export function importedOrigins(entries: readonly Consent[], service: string, peer: string): string[] {
  const items = importEntryOf(entries, peer)?.services.filter(each => coversService(each.name, service)) ?? []
  return [...new Set(items.flatMap(each => each.allowedOrigins ?? []))]
}

/** Reduces the entries to the services that one caller may call, so that its proxy learns nothing about other callers. */
export function importsOfCaller(entries: readonly Consent[], caller: string): Consent[] {
  return entries.map(({ name, services }) => ({
    name,
    services: services
      .filter(({ callers }) => callers.includes(caller) || callers.includes('*'))
      .map(each => ({ name: each.name, callers: [caller] })),
  }))
}

/** The command that allows a call. */
export function importCommand(caller: string, { service, peer }: { service: string; peer: string }): string {
  return `isthmus import ${shellWord(`${service}@${peer}`)} --for ${shellWord(caller)}`
}

/** The body of the 403 response to a refused call, and the text of its log line. */
export function importRefusal(caller: string, target: { service: string; peer: string }): string {
  const command = importCommand(caller, target)
  return `this cluster does not import ${target.service}@${target.peer} for ${caller}; to allow the call, an operator runs: ${command}`
}

/**
 * Returns the host names of all entries, regardless of who may call them, because a refused caller must not fall back to public DNS. If an
 * item names a single service, that name is filled into its host patterns.
 */
export function importedHosts(entries: readonly ImportedServices[]): ImportedHost[] {
  return entries.flatMap(({ name: peer, services }) =>
    services.flatMap(({ name, hosts = [] }) => {
      const service = nameKey(name)
      return hosts.map(host => ({ host: service.endsWith('*') ? host : host.replace(servicePlaceholder, `${service}.`), peer, service }))
    }),
  )
}

/** Describes the first host that would have two meanings. `destinations` are the `service-defaults` with their `Destination` addresses. */
export function hostConflict(
  entries: readonly ImportedServices[],
  destinations: readonly { name: string; addresses: readonly string[] }[],
): string | undefined {
  const hosts = importedHosts(entries)
  const seen = new Map<string, ImportedHost[]>()
  for (const each of hosts) {
    const same = seen.get(each.host) ?? []
    const other = same.find(earlier => !each.service.endsWith('*') || patternsCollide(earlier, each))
    if (other)
      return `the host ${each.host} is listed for both ${other.service}@${other.peer} and ${each.service}@${each.peer}; remove one of them`
    seen.set(each.host, [...same, each])
  }
  for (const { name, addresses } of destinations) {
    for (const address of addresses) {
      const found = serviceOfHost(hosts, address)
      if (found)
        return `the host ${address} would be both a Destination of service-defaults/${name} and a host in imported-services/${found.peer}; remove one of them`
    }
  }
  return undefined
}

/** True if two host patterns could lead one host to different services. Patterns of the same peer never do. */
function patternsCollide(a: ImportedHost, b: ImportedHost): boolean {
  return a.peer !== b.peer && (coversService(a.service, b.service.slice(0, -1)) || coversService(b.service, a.service.slice(0, -1)))
}
