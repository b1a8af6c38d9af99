/** Compares a share with the intentions of one route's target, by sample requests on both sides of each boundary in their rules. */
import type { Access } from '../authorization/effective-access.ts'
import { requestsOf } from '../explain/boundary-cases.ts'
import { requestText } from '../explain/what-if.ts'
import { byteString } from '../match/path.ts'
import { forwarded, requestFacts } from '../routing/forwarded.ts'
import { route } from '../routing/routing.ts'
import type { PartnerRoute } from './partner-routes.ts'

const maxRules = 50

const permissionsOf = (...rules: Access[]) => rules.flatMap(each => each.source?.permissions ?? [])

/** Describes a request that `shared` allows as it is sent, and that the target refuses as it arrives on this route. */
export function refusedSample({ match, plan }: PartnerRoute, shared: Access, atTarget: Access): string | undefined {
  const rules = [match, ...permissionsOf(shared, atTarget).map(each => each.http ?? {})].slice(0, maxRules)
  const call = requestsOf(rules, new Set()).find(({ method, target, headers }) => {
    const sent = requestFacts(method, byteString(target), headers)
    if (!plan || route(plan.routing, sent) !== plan.route || !shared.authorize(sent).allow) return false
    const { allow, unproven } = atTarget.authorize(forwarded(sent, plan.route, plan.split))
    return !allow && !unproven
  })
  return call && requestText({ call })
}

/** True if the target accepts every shared request on this route. Samples can show that only for plain paths and methods. */
export function coversShare(taken: PartnerRoute, shared: Access, atTarget: Access): boolean {
  const permissions = permissionsOf(shared, atTarget)
  const matches = [taken.match, ...permissions.map(each => each.http ?? {})]
  const isPlain =
    matches.length <= maxRules &&
    matches.every(each => !each.pathRegex && !each.header?.length) &&
    permissions.every(each => each.action === 'allow' && !each.jwt)
  const isFirst = taken.plan?.routing.routes[0] === taken.plan?.route && !taken.match.queryParam?.length
  // Earlier routes could take all samples away from this one.
  return isPlain && isFirst && !atTarget.source!.jwt && refusedSample(taken, shared, atTarget) === undefined
}
