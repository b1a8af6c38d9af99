/** Expresses revoked imports in the entries themselves, for readers that know no revocations: proxies of 0.6.0, and saved files. */
import { type Consent, importEntryOf, revokedImportsIn } from './imports.ts'
import type { ImportedService, ImportException } from '../config/imported-services.ts'
import { nameKey } from '../names/service-name.ts'
import { type Calls, closes, commonCalls } from '../revocation/revocation.ts'

/**
 * Returns entries that allow no revoked call. The entry `*` keeps its wildcards, and gets exceptions. A peer's own entry cannot have
 * exceptions, so it loses each caller of an item that covers a revoked call. For example, if db is revoked for web, `*` for web is dropped
 * as a whole. A peer without any entry gets an empty one.
 */
export function withoutRevokedImports(given: readonly Consent[]): Consent[] {
  const [entries, revocations] = [given.filter(each => !each.revocations), revokedImportsIn(given)]
  const revokedOf = (calls: Calls, among: typeof revocations) =>
    among.flatMap(revocation => [commonCalls(revocation, calls) ?? []].flat().filter(common => closes(revocation, common)))
  const callsOfItem = ({ name, callers }: ImportedService, peer: string) =>
    callers.map(caller => ({ service: nameKey(name), peer, caller }))
  const edited = entries.map((entry): Consent => {
    const own = revocations.filter(each => [entry.name, '*'].includes(each.peer))
    const kept = (items: readonly ImportedService[]) =>
      items.flatMap(item => {
        const callers = callsOfItem(item, entry.name).flatMap(calls => (revokedOf(calls, own).length > 0 ? [] : calls.caller))
        return callers.length > 0 || item.hosts ? { ...item, callers } : []
      })
    if (entry.name !== '*') return { ...entry, services: kept(entry.services) }
    const [services, allPeers] = [kept(entry.services), kept(entry.allPeers ?? [])]
    const added = [...services, ...allPeers]
      .flatMap(item => callsOfItem(item, '*').flatMap(calls => revokedOf(calls, revocations)))
      .map(({ service, peer, caller }): ImportException => ({ peer, name: service, callers: [caller] }))
    const exceptions = [...(entry.exceptions ?? []), ...added]
    return { ...entry, services, ...(entry.allPeers && { allPeers }), ...(exceptions.length > 0 && { exceptions }) }
  })
  const unlisted = new Set(revocations.map(each => each.peer).filter(peer => !importEntryOf(entries, peer)))
  return [...edited, ...Array.from(unlisted, name => ({ name, services: [] }))]
}
