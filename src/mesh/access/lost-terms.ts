/** Finds the terms of a called name that a route's target does not have itself, and that therefore depend on the proxies of the route. */
import type { Term } from '../authorization/called-name.ts'
import { keepsJwt } from '../authorization/stricter-jwt.ts'
import { isWithinQuota } from '../config/quotas.ts'
import { isSameName } from '../names/service-name.ts'
import type { NameAccess, RouteAccess } from './partner-access.ts'
import { keepsPaths } from './route-samples.ts'

export function termsOnlyAtName({ routes, unshared }: NameAccess, route: RouteAccess): Term[] {
  const { atTarget, rules } = route
  const atName = rules.find(each => each !== atTarget)
  if (!atName || !atTarget || atName.requests === 'none' || atTarget.requests === 'none') return []
  const [called, there] = [atName.source!, atTarget.source!]
  const editsRequests = routes.some(each => each.editsRequests)
  const isKept: Record<Term, boolean> = {
    paths: keepsPaths(route, atName, atTarget) && !unshared.some(each => isSameName(each.target, route.target)),
    jwt: keepsJwt(called, there, editsRequests),
    quota: isWithinQuota(there.limits, called.limits),
  }
  return (Object.keys(isKept) as Term[]).filter(term => !isKept[term])
}
