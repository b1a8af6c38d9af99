/** Writes the revocations into the entries themselves, for a cluster that does not have them, such as Consul. */
import { isSameJson } from '../../lib/collections/same-json.ts'
import { originKey } from '../authorization/effective-access.ts'
import { isInAuditMode } from '../authorization/intention-sources.ts'
import type { ConfigEntry } from '../config/config-entry.ts'
import { emptyImports } from '../config/imported-services.ts'
import { IntentionSource, type ServiceIntentions } from '../config/intention-entry.ts'
import { nameKey } from '../names/service-name.ts'
import { isExportedToPeer } from '../routing/exported.ts'
import { asWritten } from '../sharing/group-expansion.ts'
import { isDerived, type StoredSource } from '../sharing/share-state.ts'
import { grantsAccess, strictDenial } from '../sharing/shares.ts'
import type { EntrySet } from '../validation/entry-set.ts'
import { withoutRevokedImports } from '../authorization/import-fallback.ts'

/** The kinds of entries that `withStoredDenials` returns. */
export const revokedKinds = ['service-intentions', 'exported-services', 'imported-services'] as const

export function withStoredDenials(entries: EntrySet): ConfigEntry[] {
  const services = new Set([...entries.all('service-intentions').map(each => nameKey(each.name)), ...entries.revocations.services])
  const intentions = [...services].flatMap(name => entries.get('service-intentions', name) ?? []).map(withDenials)
  const exports = entries.all('exported-services').flatMap(enforced => {
    const written = asWritten(enforced)
    const rows = written.services
      .map(row => ({ ...row, consumers: row.consumers.filter(({ peer }) => !peer || isExportedToPeer(enforced, row.name, peer)) }))
      .filter(row => row.consumers.length > 0)
    return rows.length > 0 || written.meta ? { ...written, services: rows } : []
  })
  const imports = withoutRevokedImports(entries.imports).map(each => ({ ...emptyImports(each.name), ...each }))
  return [...intentions, ...exports, ...imports]
}

function withDenials(enforced: ServiceIntentions): ServiceIntentions {
  const written = asWritten<ServiceIntentions | undefined>(enforced) ?? { ...enforced, sources: [] }
  const derived = enforced.sources.filter(isDerived).map((source: StoredSource) => {
    const { name, peer, partition, copiedFrom } = source
    // A source cannot take the JWT requirement of another entry along, nor leave audit mode. Such a caller is denied.
    const keepsSettings =
      copiedFrom && (!copiedFrom.jwt || isSameJson(copiedFrom.jwt, written.jwt)) && (!isInAuditMode(written) || isInAuditMode(copiedFrom))
    return keepsSettings && grantsAccess(source) ? IntentionSource.parse(source) : strictDenial({ name, peer, partition })
  })
  const isReplaced = (source: IntentionSource) =>
    !source.samenessGroup && derived.some(each => each.name === source.name && originKey(each) === originKey(source))
  return { ...written, sources: [...derived, ...written.sources.filter(each => !isReplaced(each))] }
}
