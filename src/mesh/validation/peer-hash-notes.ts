/** Warns of hash policies that do not apply to a peer's callers: a gateway that passes TLS through sees connections, not requests. */
import { consumersIn } from '../routing/exported.ts'
import { isSameName } from '../names/service-name.ts'
import type { ConfigEntry } from '../config/config-entry.ts'

/** Returns the warnings for writing a resolver or the exported-services entry. `stored` returns the existing config entries. */
export function peerHashNotes(entry: ConfigEntry, stored: () => readonly ConfigEntry[]): string[] {
  if (entry.kind !== 'service-resolver' && entry.kind !== 'exported-services') return []
  const all = [entry, ...stored().filter(each => each.kind !== entry.kind)]
  const exports = all.find(each => each.kind === 'exported-services')
  const isRouted = (name: string) =>
    all.some(each => (each.kind === 'service-router' || each.kind === 'service-splitter') && isSameName(each.name, name))
  return all
    .filter(each => each.kind === 'service-resolver')
    .filter(({ name, loadBalancer }) => loadBalancer?.hashPolicies?.length && consumersIn(exports, name).length > 0 && !isRouted(name))
    .map(
      ({ name }) =>
        `the HashPolicies of ${name} apply to callers of a peer only if the local mesh gateway terminates their TLS: ` +
        `write a service-router for ${name}, or set isthmus_terminate_http in the gateway's Proxy.Config`,
    )
}
