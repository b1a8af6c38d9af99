/** Computes the changes of config entries that end shares, by revocation or by expiry. No such change allows a call that was refused before. */
import { type Caller, sourcesFrom } from '../authorization/effective-access.ts'
import type { ExportedServices } from '../config/config-entry.ts'
import { expiryMsOf, type IntentionSource, ServiceIntentions } from '../config/intention-entry.ts'
import { isSameName, nameKey } from '../names/service-name.ts'
import { isOfCommand, resourcesOfItem, withCommandsNeed } from '../sharing/claims.ts'
import { membersOf, serviceOfMember } from '../sharing/share-members.ts'
import { hasExpired, wasDenied } from '../sharing/share-state.ts'
import {
  deniedIfExpired,
  exportItem,
  grantsAccess,
  isCaller,
  strictDenial,
  sharedMembers,
  withIntentions,
  type PeerCaller,
  type ShareEntries,
  type ShareEntry,
} from '../sharing/shares.ts'
import { PartnerAccess, passesAnywhere } from './partner-access.ts'
import { asWritten, groupOf } from '../sharing/group-expansion.ts'

export interface Unshared {
  exports: ExportedServices | undefined
  /** The intentions without the named shares, by lower-case name. */
  removed: Map<string, ServiceIntentions>
  /** The callers that a wildcard, a route or a sameness group would still let through, by the lower-case name of the service. */
  denied: Map<string, PeerCaller[]>
  /** `removed`, with a denial for each of those callers. These intentions show which calls are to pass afterwards. */
  withDenials: Map<string, ServiceIntentions>
}

/**
 * Ends the access of callers, by service. A caller with an empty name stands for the whole peer. The callers in `forAll` are denied for all
 * services, so that they gain nothing that their sameness groups get later.
 */
export function unshare(
  entries: ShareEntries,
  callersByService: ReadonlyMap<string, readonly PeerCaller[]>,
  forAll: readonly PeerCaller[] = [],
): Unshared {
  const removed = new Map([...callersByService].map(([service, callers]) => [nameKey(service), withoutShares(entries, service, callers)]))
  const [denied, withDenials] = [new Map<string, PeerCaller[]>(), new Map(removed)]
  const before = new PartnerAccess(entries)
  const present = () => new PartnerAccess(withIntentions(entries, withDenials))
  const deny = (service: string, callers: readonly PeerCaller[]) => {
    if (callers.length === 0) return
    denied.set(service, [...(denied.get(service) ?? []), ...callers])
    withDenials.set(service, withDenied(withDenials.get(service) ?? withoutShares(entries, service, []), callers))
  }
  for (const [service, callers] of callersByService) {
    // A member is shared by its export alone.
    if (serviceOfMember(entries, service)) continue
    const after = present()
    deny(
      nameKey(service),
      callers.flatMap(each => deniedNames(each, service, before, after).map(name => ({ name, peer: each.peer }))),
    )
  }
  const after = present()
  const ended = [...callersByService].flatMap(([service, callers]) => callers.map(caller => ({ service, caller })))
  const exports = entries.exports && withNeededExports(entries, after, ended)
  deny(
    '*',
    forAll.map(({ name, peer }) => ({ name: name || '*', peer })),
  )
  return { exports, removed, denied, withDenials }
}

/** Adds denials that also hold in audit mode. Each replaces the caller's source, because an entry may name a caller only once. */
export function withDenied(entry: ServiceIntentions, callers: readonly Caller[]): ServiceIntentions {
  const keyOf = ({ name, peer, partition, samenessGroup }: Caller & Pick<IntentionSource, 'samenessGroup'>) =>
    JSON.stringify([nameKey(name), peer, partition, samenessGroup])
  const denials = new Map(callers.map(each => [keyOf(each), strictDenial(each)]))
  return { ...entry, sources: [...denials.values(), ...entry.sources.filter(each => !denials.has(keyOf(each)))] }
}

/** Removes the callers' shares, including the expired ones. Their denials stay, so an expired share that was also denied leaves one. */
function withoutShares(entries: ShareEntries, service: string, callers: readonly PeerCaller[]): ServiceIntentions {
  const entry = asWritten(entries.intentions(service)) ?? ServiceIntentions.parse({ kind: 'service-intentions', name: service })
  const isNamed = (source: IntentionSource) => callers.some(each => (each.name === '' ? each.peer === source.peer : isCaller(source, each)))
  const remainsOf = (source: IntentionSource) => {
    if (!isNamed(source) || !(grantsAccess(source) || hasExpired(source))) return source
    return hasExpired(source) && wasDenied(source) ? strictDenial({ name: source.name, peer: source.peer }) : []
  }
  return { ...entry, sources: entry.sources.flatMap(remainsOf) }
}

/** Returns the names that must be denied, once the shares of the given caller are removed. */
function deniedNames({ name, peer }: PeerCaller, service: string, before: PartnerAccess, after: PartnerAccess): string[] {
  const passing = after
    .ofOrigin({ peer }, service)
    .filter(passesAnywhere)
    .map(each => each.caller)
  if (name === '') {
    // A denial of `*` does not outrank the sources that name a caller at this service: those of groups, and denials in audit mode.
    const own = new Set(sourcesFrom(after.entries.intentions(service), { peer }).map(each => each.name))
    return passing.length > 0 ? ['*', ...passing.map(each => each.name).filter(each => own.has(each))] : []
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
 * Removes the exports of each service and its members to a peer that has no caller left, unless a Kubernetes ExportedServices resource lists
 * them.
 */
function withNeededExports(
  entries: ShareEntries,
  after: PartnerAccess,
  ended: readonly { service: string; caller: PeerCaller }[],
): ExportedServices {
  let exports = entries.exports!
  const unneeded = new Set<string>()
  for (const { service, caller } of ended) {
    const { name, peer } = caller
    // Keep an export of `*` when a single caller is revoked, because other services may rely on it.
    if (service === '*' && name !== '') continue
    const isMember = serviceOfMember(entries, service) !== undefined
    const hasCallers = !isMember && after.ofOrigin({ peer }, service).some(each => each.isOpen || each.own.requests !== 'none')
    const isNeeded = sourcesFrom(after.entries.intentions(service), { peer }).some(
      source => grantsAccess(source) && isOfCommand(entries.intentions(service), { type: 'source', source }),
    )
    for (const each of [service, ...membersOf(entries, service)]) {
      const isListed =
        !isMember && name !== '' && resourcesOfItem(exports, exportItem(each, peer)).some(by => by.startsWith('exportedservices/'))
      if (!hasCallers && !isListed) unneeded.add(`${nameKey(each)}@${peer}`)
      else if (!isNeeded) exports = withCommandsNeed(exports, exportItem(each, peer), false)
    }
  }
  return unneeded.size > 0 ? withoutExports(exports, (service, peer) => unneeded.has(`${nameKey(service)}@${peer}`)) : exports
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
  const ended = entry.sources.flatMap(each => (each.peer && expiryMsOf(each) <= nowMs ? { service, caller: each as PeerCaller } : []))
  return [...(entries.exports ? [withNeededExports(entries, after, ended)] : []), next]
}

/** Removes all exports to a peer and all its sources, denials included. */
export function withoutPeer(entries: ShareEntries, all: readonly ServiceIntentions[], peer: string): ShareEntry[] {
  const { exports } = entries
  const named = all.filter(entry => entry.sources.some(each => each.peer === peer)).flatMap(({ name }) => entries.intentions(name) ?? [])
  return [
    ...(exports ? [withoutExports(exports, (_, consumer) => consumer === peer)] : []),
    ...named.map(entry => Object.assign({}, entry, { sources: entry.sources.filter(each => each.peer !== peer) })),
  ]
}

function withoutExports(entry: ExportedServices, isRemoved: (service: string, peer: string) => boolean): ExportedServices {
  const rows = entry.services.map(row => {
    const consumers = row.consumers.filter(each => !each.peer || groupOf(each) || !isRemoved(row.name, each.peer))
    return consumers.length < row.consumers.length ? { ...row, consumers } : row
  })
  return { ...entry, services: rows.filter(row => row.consumers.length > 0) }
}
