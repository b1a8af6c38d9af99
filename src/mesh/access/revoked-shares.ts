/** Computes the revocations of shares, by comparing the access before a command with the access that it is to leave. */
import { type NameAccess, PartnerAccess, passesAnywhere } from './partner-access.ts'
import type { Unshared } from './unshare.ts'
import { memberCaller } from '../apply/history.ts'
import { type Caller, originKey, originOfKey, sourcesFrom } from '../authorization/effective-access.ts'
import { nameKey } from '../names/service-name.ts'
import { isExportedToPeer } from '../routing/exported.ts'
import { asWritten } from '../sharing/group-expansion.ts'
import { membersOf, serviceOfMember } from '../sharing/share-members.ts'
import { expiryOf, hasExpired, type StoredSource } from '../sharing/share-state.ts'
import { grantOf, grantsAccess, type PeerCaller, type ShareEntries, withIntentions } from '../sharing/shares.ts'
import { revocationsOf } from '../revocation/closed-calls.ts'
import { type Call, type Calls, commonCalls, type FormerTerms, type Revocation } from '../revocation/revocation.ts'
import type { Revocations } from '../revocation/revocations.ts'

export interface UnshareScope {
  callersByService: ReadonlyMap<string, readonly PeerCaller[]>
  /** True if the command named no service. */
  isForAll: boolean
  /** Lists the names that have intentions or routes. */
  allServices: () => string[]
  revocations: Revocations
}

export function shareCall(service: string, caller: Caller): Call {
  return { kind: 'share', service: nameKey(service), peer: originKey(caller), caller: caller.name || '*' }
}

/**
 * Revokes each call that had a share or passed, and is not to pass any longer. A whole peer is not revoked as such, so config entries may
 * still admit its other callers. A named caller that loses all services is also revoked for the services that it gets later.
 */
export function revokedShares(entries: ShareEntries, unshared: Unshared, request: UnshareScope): Revocation[] {
  const { callersByService, isForAll, revocations } = request
  const [before, after] = [entries, withIntentions(entries, unshared.withDenials)].map(each => new PartnerAccess(each)) as [
    PartnerAccess,
    PartnerAccess,
  ]
  const callers = [...new Set([...callersByService.values(), unshared.denied.get('*') ?? []].flat())]
  const peers = [...new Set(callers.map(each => each.peer))]
  const lifted = peers.flatMap(peer => revocations.ofPeer('share', peer).flatMap(each => each.except ?? []))
  const closed: Revocation[] = []
  for (const [service, named] of new Map([...(unshared.denied.has('*') ? [['*', []] as const] : []), ...callersByService])) {
    closed.push(...closedMembers(entries, unshared, service, named))
    if (serviceOfMember(entries, service)) continue
    const denied = unshared.denied.get(nameKey(service)) ?? []
    // An earlier lift may have opened nothing yet. It must not survive this revocation.
    const relifted = named.flatMap(caller => lifted.flatMap(each => commonCalls(each, shareCall(service, caller)) ?? []))
    const known = [...new Set(named.map(each => each.peer))].flatMap(peer => before.ofOrigin({ peer }, service).map(each => each.caller))
    const all = [...known, ...denied, ...relifted.map(({ caller: name, peer }) => ({ name, peer }))]
    for (const caller of new Map(all.map(each => [`${each.name}@${each.peer}`, each])).values()) {
      const isSame = (each: Caller) => each.name === caller.name && each.peer === caller.peer
      const [access, call] = [before.of(caller, service), shareCall(service, caller)]
      const own = sourcesFrom(asWritten(entries.intentions(service)), caller).find(isSame)
      const isRemoved = own !== undefined && !unshared.removed.get(nameKey(service))?.sources.includes(own)
      const hadAccess = isRemoved || passesAnywhere(access) || relifted.some(each => each.caller === call.caller && each.peer === call.peer)
      if (!denied.some(isSame) && (!hadAccess || passesAnywhere(after.of(caller, service)))) continue
      const former = isRemoved ? formerTermsOf(own) : formerTermsOf(access.own.source, { isInherited: true })
      closed.push({ ...call, ...(former && { former }), ...(denied.some(isSame) && { isOverriding: true }) })
    }
  }
  for (const { name, peer } of isForAll ? callers : [])
    if (name !== '' && name !== '*' && closed.some(each => each.peer === peer && nameKey(each.caller) === nameKey(name)))
      if (!closed.some(each => each.service === '*' && each.peer === peer && each.caller === name))
        closed.push(shareCall('*', { name, peer }))
  const services = closed.some(each => each.service === '*') ? ['*', ...request.allServices()] : [...callersByService.keys()]
  const named = [...callersByService].flatMap(([service, own]) => own.map(each => shareCall(isForAll ? '*' : service, each)))
  const distinct = new Map(named.map((each): [string, Calls] => [JSON.stringify(each), each]))
  return revocationsOf({ closed, open: openCalls([before, after], services, closed, revocations), named: [...distinct.values()] })
}

/**
 * Lists the calls that stay open, for the exceptions of the `closed` calls. A call that loses the service's own instances is not among
 * them, even if a route still leads it to another service, because an exception would open both.
 */
export function openCalls(
  [before, after]: readonly [PartnerAccess, PartnerAccess],
  services: readonly string[],
  closed: readonly Call[],
  revocations: Revocations,
): Call[] {
  const origins = [...new Set(closed.map(each => each.peer))].map(originOfKey)
  // Such a caller may pass a service by that service's wildcard, where no intention names it.
  const closedForAll = closed.flatMap(({ service, peer, caller }) => (service === '*' ? { ...originOfKey(peer), name: caller } : []))
  const isLost = ({ own, caller, name }: NameAccess) => own.requests === 'none' && before.direct.of(caller, name).requests !== 'none'
  return [...new Set(services.map(nameKey))].flatMap(service =>
    [...origins.flatMap(origin => after.ofOrigin(origin, service)), ...closedForAll.map(each => after.of(each, service))]
      .flatMap(each => (passesAnywhere(each) && !isLost(each) ? shareCall(service, each.caller) : []))
      .filter(call => !revocations.closing(call)),
  )
}

/** A member is revoked when the command names it, or removes its export together with that of its service. */
function closedMembers(entries: ShareEntries, { exports }: Unshared, service: string, callers: readonly PeerCaller[]): Call[] {
  const isNamed = serviceOfMember(entries, service) !== undefined
  return (isNamed ? [service] : membersOf(entries, service)).flatMap(member =>
    callers
      .filter(({ peer }) => isExportedToPeer(entries.exports, member, peer) && (isNamed || !isExportedToPeer(exports, member, peer)))
      .map(({ peer }) => shareCall(member, { name: memberCaller, peer })),
  )
}

export function formerTermsOf(source: StoredSource | undefined, marks: Pick<FormerTerms, 'isInherited'> = {}): Revocation['former'] {
  if (!source || !(grantsAccess(source) || hasExpired(source))) return undefined
  const grant = grantOf(source)
  if (!grant) return 'unknown'
  const terms = {
    permissions: grant.permissions?.length ? grant.permissions : undefined,
    limits: grant.limits,
    expiresAt: expiryOf(source),
  }
  return Object.values(terms).some(Boolean) ? { ...terms, ...marks } : undefined
}
