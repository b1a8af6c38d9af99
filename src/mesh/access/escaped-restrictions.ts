/**
 * Finds the restrictions that calls escape if a change of routing sends them to another service. For example, a router sends `/orders` of
 * api to the service orders, whose intentions require a JWT. Without the router, those calls reach api, which requires none.
 *
 * A call that fails only because no intention of the old target names its caller was never restricted on purpose, so it escapes nothing.
 */
import { isSameJson } from '../../lib/collections/same-json.ts'
import { type Access, type Caller, originKey, originOfKey } from '../authorization/effective-access.ts'
import { keepsJwt } from '../authorization/stricter-jwt.ts'
import { expiryMsOf } from '../config/intention-entry.ts'
import { isWithinQuota } from '../config/quotas.ts'
import { isSameName } from '../names/service-name.ts'
import type { Revocations } from '../revocation/revocations.ts'
import { shareCall } from './revoked-shares.ts'
import type { DiscoveryChain } from '../routing/discovery-chain.ts'
import type { PartnerAccess } from './partner-access.ts'
import { mayMatchBoth, type PartnerRoute, routesOf } from './partner-routes.ts'
import { coversShare, keepsPaths } from './route-samples.ts'

export interface Escape {
  /** The service that the calls have reached before. */
  target: string
  /** Such as "a quota". */
  restriction: string
  /** The name of the service-intentions entry that has the restriction. A revocation may have none. */
  entry: string | undefined
}

export interface Rerouting {
  /** Returns a name's former routes. The intentions of `after` apply to both versions. */
  formerChain: (name: string) => DiscoveryChain | undefined
  after: PartnerAccess
  revocations: Revocations
  isExported: (name: string, peer: string) => boolean
}

/** Returns the restrictions that calls to `name` escape. */
export function escapesAt(name: string, rerouting: Rerouting): Escape[] {
  const { formerChain, after } = rerouting
  const routes = routesOf(name, after.entries.chain?.(name))
  const former = routesOf(name, formerChain(name))
  return former.flatMap(old => {
    if (old.target === '' || old.isFailover) return []
    // If the router remains, its route takes the same requests as before.
    const same = routes.filter(each => isSameJson(each.match, old.match))
    const successors = same.length > 0 ? same : routes.filter(each => mayMatchBoth(each.match, old.match))
    // While the old target remains, its calls move only to targets that these requests have not had before.
    const remains = successors.some(each => !each.isFailover && isSameName(each.target, old.target))
    const isNew = ({ target }: PartnerRoute) => !former.some(each => isSameName(each.target, target) && isSameJson(each.match, old.match))
    const gaining = successors.filter(each => each.target !== '' && (!remains || isNew(each)))
    return gaining.flatMap(next => escapesBetween(name, old, next, rerouting))
  })
}

function escapesBetween(name: string, old: PartnerRoute, next: PartnerRoute, rerouting: Rerouting): Escape[] {
  const { direct } = rerouting.after
  return callersOf(name, [old.target, next.target], rerouting).flatMap(caller => {
    // A revocation holds even if the entries allow the call, as files that still list the caller do.
    const isRevokedAt = (service: string) => rerouting.revocations.closing(shareCall(service, caller)) !== undefined
    const rules = [direct.of(caller, next.target), direct.acrossRoutes(caller, name) ?? []].flat()
    if (isRevokedAt(next.target) || rules.some(each => each.requests === 'none')) return []
    const former = direct.of(caller, old.target)
    const restriction = isRevokedAt(old.target) ? 'a revocation' : lostRestriction(former, rules, old, next)
    return restriction ? { target: old.target, restriction, entry: former.source?.destination } : []
  })
}

/** Returns the callers that may be restricted at the first of the `targets`, as far as intentions and revocations tell them apart. */
function callersOf(name: string, targets: readonly string[], { after, revocations, isExported }: Rerouting): Caller[] {
  const sources = [targets[0]!, '*'].flatMap(each => after.entries.intentions(each)?.sources ?? [])
  const origins = [...sources, ...[targets[0]!, '*'].flatMap(each => revocations.origins(each).map(originOfKey))]
  return [...new Map(origins.map(each => [originKey(each), each])).values()].flatMap(origin => {
    const { peer, partition } = origin
    if (peer && !isExported(name, peer)) return []
    const revoked = revocations.at(targets[0]!, originKey(origin)).map(each => ({ name: each.caller, peer, partition }))
    return [...after.direct.callersOf([name, ...targets], origin), ...revoked]
  })
}

/** Names a restriction of the `former` rule that none of the `rules` has. */
function lostRestriction(former: Access, rules: readonly Access[], old: PartnerRoute, next: PartnerRoute): string | undefined {
  const { source } = former
  if (!source) return undefined
  if (former.requests === 'none') return former.reason === 'expired' ? 'an expiry' : 'a denial'
  const editsRequests = old.editsRequests || next.editsRequests
  const keepsRequests = (rule: Access) =>
    (!editsRequests && keepsPaths(old, former, rule)) || (!next.editsRequests && coversShare(old, rule, former))
  // The default policy allows a call like a source without terms.
  const plain = { ...former, source: { name: '*', destination: '*', precedence: 0, action: 'allow' } } as Access
  const keptBy: Record<string, (rule: Access) => boolean> = {
    'a JWT requirement': rule => keepsJwt(source, rule.source!, editsRequests),
    'a limit of paths or methods': rule => !source.permissions?.length || keepsRequests(rule),
    'a quota': rule => isWithinQuota(rule.source!.limits, source.limits),
    'an expiry': rule => expiryMsOf(rule.source!) <= expiryMsOf(source),
  }
  return Object.keys(keptBy).find(term => !rules.some(rule => keptBy[term]!(rule.source ? rule : plain)))
}
