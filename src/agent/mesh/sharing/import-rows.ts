/** Joins the imported-services entries with the services that peers export, and with the terms of access that peers have sent for them. */
import { compareText } from '../../../lib/collections/order.ts'
import {
  coversCall,
  exceptionsOf,
  importEntryOf,
  importedHosts,
  importedOrigins,
  importListsOf,
  importRevocation,
  importsOfCall,
  revokedImportsIn,
  mayImport,
} from '../../../mesh/authorization/imports.ts'
import type { ImportedServices } from '../../../mesh/config/imported-services.ts'
import { quotaText } from '../../../mesh/config/quotas.ts'
import { coversService, hostsOfService } from '../../../mesh/names/imported-hosts.ts'
import { nameKey, sidecarSuffix } from '../../../mesh/names/service-name.ts'
import { hasEnded } from '../../../mesh/peering/peering.ts'
import { type KnownTerms, requestsText, shareOf, sharesByService } from '../../../mesh/sharing/terms.ts'
import type { ImportRow } from '../../../wire/sharing/imports.ts'
import { storedImportsOf } from '../../state/catalog/tables/stored-imports.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'

export function importRows(tables: Tables): ImportRow[] {
  const entries = tables.configEntries('imported-services').value
  const peers = new Set([...tables.peerings().value.filter(each => !hasEnded(each) && !each.guest), ...entries].map(each => each.name))
  return [...peers].sort(compareText).flatMap(peer => importRowsOf(peer, tables))
}

export function importRowsOf(peer: string, tables: Tables): ImportRow[] {
  const entries = storedImportsOf(peer, tables)
  const written = entries.filter(each => each.name !== '')
  const peering = tables.peering(peer).value
  const terms = peering && !hasEnded(peering) ? peering.terms : undefined
  const entry = importEntryOf(entries, peer)
  const lists = importListsOf(entries, peer)
  const ownItems = lists.flatMap(list => (list.entry === peer ? list.items : []))
  const items = [
    ...lists.flatMap(list => list.items),
    // A caller with an exception or a revocation of its own needs a row, because the row for `*` would cover it.
    ...exceptionsOf(entries, peer).filter(each => !each.callers.includes('*')),
    ...revokedImportsIn(entries).flatMap(({ service: name, caller }) =>
      caller !== '*' && mayImport(written, caller, name, peer) ? { name, callers: [caller] } : [],
    ),
  ]
  const hosts = importedHosts(entries)
  const withInstances = tables.importedServices(peer).value.map(({ service }) => nameKey(withoutSuffix(service)))
  const exported = new Set([...withInstances, ...tables.importedNames(peer).value])
  const shares = sharesByService(terms)
  const known = [...new Set([...exported, ...shares.keys()])]
  const unmatched = ownItems.filter(({ name }) => !known.some(each => coversService(name, each)))
  return [...known, ...new Set(unmatched.map(each => nameKey(each.name)))].sort(compareText).flatMap(service => {
    const listed = items.flatMap(({ name, callers }) => (coversService(name, service) ? callers : []))
    const ownCallers = new Set(ownItems.flatMap(each => (nameKey(each.name) === service ? each.callers : [])))
    const named = (shares.get(service) ?? []).map(each => each.caller)
    // If the peer names the allowed callers, an import for the caller `*` adds no row of its own.
    const callers = new Set([...named, ...listed.filter(each => each !== '*' || named.length === 0)])
    const isKnown = peer !== '*' && (terms ? !terms.isPartial : tables.trustBundle(peer).value !== undefined && !exported.has(service))
    const origins = importedOrigins(entries, service, peer)
    const consentOf = (caller: string): ImportRow['Consent'] => {
      if (importRevocation(entries, caller, service, peer)) return 'refused'
      if (!entry) return 'open'
      if (ownCallers.has(caller)) return 'listed'
      return mayImport(entries, caller, service, peer) ? 'wildcard' : 'refused'
    }
    return (callers.size > 0 ? [...callers].sort(compareText) : [entry ? '' : '*']).map((caller): ImportRow => ({
      Service: service,
      Peer: peer,
      Caller: caller,
      Consent: consentOf(caller),
      ...(importRevocation(entries, caller, service, peer) && { IsRevoked: true }),
      ...allPeersOfRow(entries, caller, service, peer),
      Hosts: hostsOfService(hosts, { service, peer }),
      ...(origins.length > 0 && { AllowedOrigins: origins }),
      ...termsOfRow(terms, service, caller, isKnown),
      PeerLimits: quotaText(terms?.peerLimits),
    }))
  })
}

function allPeersOfRow(
  entries: readonly ImportedServices[],
  caller: string,
  service: string,
  peer: string,
): Pick<ImportRow, 'IsFromAllPeers' | 'ExceptedPeers'> {
  const exceptions = (peer === '*' && importEntryOf(entries, '*')?.exceptions?.filter(each => coversCall(each, caller, service))) || []
  return {
    ...(importsOfCall(entries, caller, service, peer).allowing.some(list => list.isForAllPeers) && { IsFromAllPeers: true }),
    ...(exceptions.length > 0 && { ExceptedPeers: [...new Set(exceptions.map(each => each.peer))] }),
  }
}

/**
 * Returns the columns that describe a caller's share. `isKnown` means that the peer's data is complete, so a caller without a grant has no
 * share.
 */
function termsOfRow(
  terms: KnownTerms | undefined,
  service: string,
  caller: string,
  isKnown: boolean,
): Pick<ImportRow, 'Share' | 'IsForAll' | 'Access' | 'Limits' | 'EndsAt'> {
  const share = shareOf(terms, service, caller)
  if (share === undefined) return { Share: isKnown ? 'none' : 'unknown', Access: '', Limits: '', EndsAt: '' }
  if ('how' in share) return { Share: share.how, Access: '', Limits: '', EndsAt: share.at }
  // The peer enforces a share's expiry even while the peering stream is down, so compare it with the current time here.
  const Share = Date.parse(share.expiresAt ?? '') <= Date.now() ? 'expired' : 'active'
  return {
    Share,
    ...(Share === 'active' && share.caller === '*' && { IsForAll: true }),
    Access: requestsText(share),
    Limits: quotaText(share.limits),
    EndsAt: share.expiresAt ?? '',
  }
}

function withoutSuffix(service: string): string {
  return service.endsWith(sidecarSuffix) ? service.slice(0, -sidecarSuffix.length) : service
}
