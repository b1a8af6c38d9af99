/** Compares a share with the intentions of one route's target, by sample requests on both sides of each boundary in their rules. */
import { isSameJson } from '../../lib/collections/same-json.ts'
import { compileOrigin } from '../authorization/authorize.ts'
import { needsJwt, withoutJwt } from '../authorization/called-name.ts'
import type { Access } from '../authorization/effective-access.ts'
import { requestsOf } from '../explain/boundary-cases.ts'
import { requestText } from '../explain/what-if.ts'
import type { HttpFacts } from '../match/http-facts.ts'
import { byteString } from '../match/path.ts'
import { forwarded, requestFacts } from '../routing/forwarded.ts'
import { route } from '../routing/routing.ts'
import type { PartnerRoute } from './partner-routes.ts'

const maxRules = 50

const permissionsOf = (...rules: Access[]) => rules.flatMap(each => each.source?.permissions ?? [])

/** Returns a function that tells whether the rule allows a request that carries the required tokens. */
function allowedBy({ source }: Access): (request: HttpFacts) => boolean {
  const sources = source ? [{ ...withoutJwt(source), name: '*' }] : []
  const { authorize } = compileOrigin(sources, '', { defaultAction: 'deny', httpLike: true })('')
  return request => authorize(request).allow
}

/** Describes a request of this route that only one of the rules allows: `shared` as it is sent, or `atTarget` as it arrives. */
function sampleOnlyFor(allowing: Access, { match, plan }: PartnerRoute, shared: Access, atTarget: Access): string | undefined {
  const rules = [match, ...permissionsOf(shared, atTarget).map(each => each.http ?? {})].slice(0, maxRules)
  const [isShared, isAccepted] = [allowedBy(shared), allowedBy(atTarget)]
  const call = requestsOf(rules, new Set()).find(({ method, target, headers }) => {
    const sent = requestFacts(method, byteString(target), headers)
    if (!plan || route(plan.routing, sent) !== plan.route || isShared(sent) !== (allowing === shared)) return false
    return isAccepted(forwarded(sent, plan.route, plan.split)) === (allowing === atTarget)
  })
  return call && requestText({ call })
}

/** Describes a request that `shared` allows as it is sent, and that the target refuses as it arrives on this route. */
export function refusedSample(taken: PartnerRoute, shared: Access, atTarget: Access): string | undefined {
  return sampleOnlyFor(shared, taken, shared, atTarget)
}

/** Describes a request that `shared` refuses as it is sent, and that the target accepts as it arrives on this route. */
export function leakedSample(taken: PartnerRoute, shared: Access, atTarget: Access): string | undefined {
  return sampleOnlyFor(atTarget, taken, shared, atTarget)
}

/** True if the target refuses every request on this route that the permissions of `shared` refuse. */
export function keepsPaths(taken: PartnerRoute, shared: Access, atTarget: Access): boolean {
  const [wanted, given] = [shared, atTarget].map(({ source }) => (source!.audit ? undefined : withoutJwt(source!).permissions))
  if (!wanted?.length || (!taken.editsRequests && isSameJson(wanted, given))) return true
  return hasPlainRules(taken, shared, atTarget) && leakedSample(taken, shared, atTarget) === undefined
}

/** True if the target accepts every shared request on this route. */
export function coversShare(taken: PartnerRoute, shared: Access, atTarget: Access): boolean {
  return hasPlainRules(taken, shared, atTarget) && !needsJwt(atTarget.source) && refusedSample(taken, shared, atTarget) === undefined
}

/** True if samples can show that no request differs, which holds only for plain paths and methods. */
function hasPlainRules(taken: PartnerRoute, shared: Access, atTarget: Access): boolean {
  const permissions = permissionsOf(shared, atTarget)
  const matches = [taken.match, ...permissions.map(each => each.http ?? {})]
  const isPlain =
    matches.length <= maxRules &&
    matches.every(each => !each.pathRegex && !each.header?.length) &&
    permissions.every(each => each.action === 'allow')
  // Earlier routes could take all samples away from this one.
  return isPlain && taken.plan?.routing.routes[0] === taken.plan?.route && !taken.match.queryParam?.length
}
