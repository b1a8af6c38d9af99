/** Computes the changes of config entries that end shares, by revocation or by expiry. No such change allows a call that was refused before. */
import { type Caller, sourcesFrom } from '../authorization/effective-access.ts'
import type { ExportedServices } from '../config/config-entry.ts'
import { expiryMsOf, ServiceIntentions } from '../config/intention-entry.ts'
import { isSameName, nameKey } from '../names/service-name.ts'
import { isOfCommand, resourcesOfItem, withCommandsNeed } from '../sharing/claims.ts'
import { membersOf } from '../sharing/share-members.ts'
import { hasExpired, isRevocation, revokedDescription, wasDenied, type StoredSource } from '../sharing/share-state.ts'
import {
  deniedIfExpired,
  exportItem,
  grantsAccess,
  isCaller,
  revocationOf,
  sharedMembers,
  withIntentions,
  type PeerCaller,
  type ShareEntries,
  type ShareEntry,
} from '../sharing/shares.ts'
import { isInAuditMode } from '../authorization/intention-sources.ts'
import { PartnerAccess, passesAnywhere } from './partner-access.ts'
import { asWritten, groupOf } from '../sharing/group-expansion.ts'

/**
 * Revokes the access of callers, by service. A caller with an empty name stands for the whole peer. A caller that a wildcard, a route or a
 * sameness group would still let through gets a revocation: a denial that also holds in audit mode.
 */
export function unshare(entries: ShareEntries, revoked: ReadonlyMap<string, readonly PeerCaller[]>): ShareEntry[] {
  const changed = new Map([...revoked].map(([service, callers]) => [nameKey(service), withoutShares(entries, service, callers)]))
  const before = new PartnerAccess(entries)
  const present = () => new PartnerAccess(withIntentions(entries, changed))
  const isMember = (service: string) => membersOf(entries, entries.resolver(service)?.redirect?.service ?? '').includes(service)
  for (const [service, callers] of revoked) {
    // A member is shared by its export alone.
    if (isMember(service)) continue
    const [entry, after] = [changed.get(nameKey(service))!, present()]
    const denied = callers.flatMap(each => deniedNames(each, service, before, after).map(name => revocationOf({ name, peer: each.peer })))
    const distinct = new Map(denied.map(each => [`${each.name}@${each.peer}`, each]))
    // A revocation replaces the caller's ordinary denial, because an entry may name a caller only once.
    const others = entry.sources.filter(source => !denied.some(each => isCaller(source, { name: each.name, peer: each.peer! })))
    if (denied.length > 0) changed.set(nameKey(service), { ...entry, sources: [...distinct.values(), ...others] })
  }
  let { exports } = entries
  const after = present()
  for (const [service, callers] of revoked)
    for (const caller of callers)
      exports &&= isMember(service)
        ? withoutExport(exports, service, caller.peer)
        : withNeededExports({ ...entries, exports }, after, service, caller)
  return [...(exports ? [exports] : []), ...changed.values()]
}

/** Adds revocations for all services to the result of `unshare`, so that the callers gain nothing that their sameness groups get later. */
export function withRevocationsForAll(entries: ShareEntries, changed: readonly ShareEntry[], callers: readonly PeerCaller[]): ShareEntry[] {
  if (callers.length === 0) return [...changed]
  const isForAll = (each: ShareEntry): each is ServiceIntentions => each.kind === 'service-intentions' && each.name === '*'
  const entry =
    asWritten(changed.find(isForAll) ?? entries.intentions('*')) ?? ServiceIntentions.parse({ kind: 'service-intentions', name: '*' })
  const named = callers.map(({ name, peer }) => ({ name: name || '*', peer }))
  const missing = named.filter(caller => !entry.sources.some(each => isCaller(each, caller) && isRevocation(each)))
  const others = entry.sources.filter(each => !missing.some(caller => isCaller(each, caller)))
  return [...changed.filter(each => !isForAll(each)), { ...entry, sources: [...missing.map(revocationOf), ...others] }]
}

/** Removes the callers' shares, and turns their denials into revocations if audit mode would let them through. */
function withoutShares(entries: ShareEntries, service: string, callers: readonly PeerCaller[]): ServiceIntentions {
  const entry = asWritten(entries.intentions(service)) ?? ServiceIntentions.parse({ kind: 'service-intentions', name: service })
  const sources = entry.sources.flatMap((source): StoredSource | [] => {
    if (!callers.some(each => (each.name === '' ? each.peer === source.peer : isCaller(source, each)))) return source
    if (wasDenied(source)) return revocationOf({ name: source.name, peer: source.peer! })
    if (grantsAccess(source) || hasExpired(source)) return []
    return isInAuditMode(entry)
      ? { ...source, action: 'deny', permissions: undefined, description: revokedDescription, isRevoked: true }
      : source
  })
  return { ...entry, sources }
}

/** Returns the names that need a revocation, once the shares of `revoked` are removed. */
function deniedNames({ name, peer }: PeerCaller, service: string, before: PartnerAccess, after: PartnerAccess): string[] {
  const passing = after
    .ofOrigin({ peer }, service)
    .filter(passesAnywhere)
    .map(each => each.caller)
  if (name === '') {
    // The API shows a revocation as a plain denial, so a copy of the entry needs these names to keep beating the groups.
    const ofGroups = sourcesFrom(after.entries.intentions(service), { peer }).filter(each => groupOf(each) && grantsAccess(each))
    return passing.length > 0 ? ['*', ...ofGroups.map(each => each.name)] : []
  }
  if (passesAnywhere(after.of({ name, peer }, service)) || passing.some(each => isSameName(each.name, name))) return [name]
  if (name !== '*') return []
  // The removed wildcard may have held back callers with a share of all services, or of a route's target.
  const wasHeldBack = (caller: Caller) => {
    const { source, requests } = before.direct.of(caller, service)
    return source?.name === '*' && isSameName(source.destination, service) && requests !== 'all'
  }
  return passing.filter(wasHeldBack).map(each => each.name)
}

/**
 * Removes the exports of the service and its members to a peer that has no caller left, unless a Kubernetes ExportedServices resource lists
 * them.
 */
function withNeededExports(entries: ShareEntries, after: PartnerAccess, service: string, { name, peer }: PeerCaller): ExportedServices {
  let exports = entries.exports!
  // Keep an export of `*` when a single caller is revoked, because other services may rely on it.
  if (service === '*' && name !== '') return exports
  const hasCallers = after.ofOrigin({ peer }, service).some(each => each.isOpen || each.own.requests !== 'none')
  const isNeeded = after.entries
    .intentions(service)!
    .sources.some(
      source => source.peer === peer && grantsAccess(source) && isOfCommand(entries.intentions(service), { type: 'source', source }),
    )
  for (const each of [service, ...membersOf(entries, service)]) {
    const isListed = name !== '' && resourcesOfItem(exports, exportItem(each, peer)).some(by => by.startsWith('exportedservices/'))
    if (!hasCallers && !isListed) exports = withoutExport(exports, each, peer)
    else if (!isNeeded) exports = withCommandsNeed(exports, exportItem(each, peer), false)
  }
  return exports
}

/** Replaces the expired sources by denials, and removes their exports. The denials record the members that `former` exports. */
export function expire(entries: ShareEntries, service: string, nowMs: number, former = entries): ShareEntry[] {
  const entry = asWritten(entries.intentions(service))
  if (entry === undefined) return []
  const next = {
    ...entry,
    sources: entry.sources.map(each => deniedIfExpired(each, nowMs, sharedMembers(former, service, each.peer ?? ''))),
  }
  const after = new PartnerAccess(withIntentions(entries, new Map([[nameKey(service), next]])), { nowMs })
  let { exports } = entries
  for (const { name, peer } of entry.sources.filter(each => each.peer && expiryMsOf(each) <= nowMs))
    exports &&= withNeededExports({ ...entries, exports }, after, service, { name, peer: peer! })
  return [...(exports ? [exports] : []), next]
}

/** Removes all exports to a peer and all its sources, denials included. */
export function withoutPeer(entries: ShareEntries, all: readonly ServiceIntentions[], peer: string): ShareEntry[] {
  const { exports } = entries
  const named = all.filter(entry => entry.sources.some(each => each.peer === peer)).flatMap(({ name }) => entries.intentions(name) ?? [])
  return [
    ...(exports ? [withoutExport(exports, undefined, peer)] : []),
    ...named.map(entry => Object.assign({}, entry, { sources: entry.sources.filter(each => each.peer !== peer) })),
  ]
}

/** Removes the export of `service` to the peer, or all exports to the peer if `service` is undefined. */
export function withoutExport(entry: ExportedServices, service: string | undefined, peer: string): ExportedServices {
  const rows = entry.services.map(row =>
    isSameName(row.name, service ?? row.name) ? { ...row, consumers: row.consumers.filter(each => each.peer !== peer) } : row,
  )
  return { ...entry, services: rows.filter(row => row.consumers.length > 0) }
}
