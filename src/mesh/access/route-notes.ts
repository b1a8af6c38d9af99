/** Finds where the routes of a name keep a share from meaning what it says: calls that fail, and terms that are not enforced. */
import { type Advice, adviceOf, type AdviceText, advise } from '../../lib/text/advice.ts'
import { expiryMsOf } from '../config/intention-entry.ts'
import { quotaText } from '../config/quotas.ts'
import { isSameName } from '../names/service-name.ts'
import { requestFlags, requestTermsOf, remainingText } from '../sharing/shares.ts'
import { callerText, type MayRead } from './access-text.ts'
import { termsOnlyAtName } from './lost-terms.ts'
import type { NameAccess, RouteAccess } from './partner-access.ts'
import type { PartnerRoute } from './partner-routes.ts'
import { refusedSample } from './route-samples.ts'
import type { IncapableProxy, Term } from '../authorization/called-name.ts'
import type { Access } from '../authorization/effective-access.ts'
import { rewritten } from '../routing/routing.ts'

export interface NoteContext {
  mayRead: MayRead
  isExported: (service: string, peer: string) => boolean
  incapableProxy?: IncapableProxy | undefined
}

export function routeAdvice(access: NameAccess, context: NoteContext): Advice[] {
  const notes = indirectRoutes(access, context).flatMap(route => [...notesOfRoute(access, route, context)])
  const all = [...unenforcedNotes(access, context), ...notes].map(each => (typeof each === 'string' ? { Advice: each } : each))
  return [...new Map(all.map(each => [each.Advice, each])).values()]
}

export function routeNotes(access: NameAccess, context: NoteContext): AdviceText[] {
  return routeAdvice(access, context).map(adviceOf)
}

/** Returns a note for each term of the called name that a proxy cannot enforce, and that the route's target does not have itself. */
export function unenforcedNotes(access: NameAccess, context: NoteContext): string[] {
  return indirectRoutes(access, context)
    .filter(({ target }) => context.incapableProxy && isReachable(access, target, context))
    .flatMap(route => termsOnlyAtName(access, route).flatMap(term => lossText(access, route.target, term, context) ?? []))
}

/** Shares that were made one after the other, for the same duration, count as ending together. */
const sameEndMs = 3_600_000

const termNames: Record<Term, string> = { paths: 'intention', jwt: 'JWT requirement', quota: 'quota' }

/** Describes what becomes of a term that only the called name has. Undefined if the proxies enforce it. */
export function lossText({ name, caller }: NameAccess, target: string, term: Term, context: NoteContext): string | undefined {
  const proxy = context.incapableProxy?.({ name, target, peer: caller.peer!, term })
  if (proxy === undefined) return undefined
  const [to, what] = [targetText(target, context), `the ${termNames[term]} for ${callerText(caller)} at ${name}`]
  const effect = proxy.refusesCalls
    ? `cannot be checked at ${to}, so the calls that go there are refused`
    : `is not enforced on calls that go to ${to}`
  return `${what} ${effect}, because ${proxy.text}; use a proxy of isthmus, or restrict ${to} in the same way`
}

/** Returns the routes of an exported name that lead to another service, or edit the request. */
export function indirectRoutes({ name, caller, routes, failovers }: NameAccess, { isExported }: NoteContext): RouteAccess[] {
  const others = [...routes, ...failovers].filter(each => each.editsRequests || !isSameName(each.target, name))
  return others.length > 0 && isExported(name, caller.peer!) ? others : []
}

/** False for a failover target that the peer may not use (`mayFailOverTo`). */
export function isReachable({ routes, caller }: NameAccess, target: string, { isExported }: NoteContext): boolean {
  return routes.some(each => isSameName(each.target, target)) || isExported(target, caller.peer!)
}

function* notesOfRoute(access: NameAccess, route: RouteAccess, context: NoteContext): Generator<string | Advice> {
  const { name, caller, own } = access
  const { source } = own
  const { target, isFailover, atTarget } = route
  if (source === undefined || own.requests === 'none') return
  const [calls, to] = [`calls of ${callerText(caller)} to ${name}`, targetText(target, context)]
  // A partner's calls never fail over to another cluster, so such a target is only for local callers.
  if (target === '' ? isFailover : !context.mayRead(target)) return
  if (!route.isOpen || !isReachable(access, target, context)) {
    const flags = atTarget?.source?.name === caller.name ? undefined : sameTerms(source, route)
    const text = `${calls} ${isFailover ? `do not fail over to ${to}` : `are refused if they are routed to ${to}`}`
    if (!atTarget) yield text
    else if (flags === undefined) yield advise(`${text}; to see its shares`, ['isthmus', 'share', target])
    else yield advise(`${text}; share it, too`, ['isthmus', 'share', target, '--with', callerText(caller), ...flags])
    return
  }
  const refused = route.restricting.includes(atTarget!) && refusedSample(route, own, atTarget!)
  if (refused)
    yield `${calls} such as ${refused} are refused by the terms of ${to}${route.editsRequests ? ', which apply to the request after the route has rewritten it' : ''}`
  const there = atTarget!.source!
  if (expiryMsOf(there) < expiryMsOf(source) - sameEndMs)
    yield `${calls} that go to ${to} end at ${there.expiresAt}, with the share of ${to}`
}

function targetText(target: string, { mayRead }: NoteContext): string {
  return target === '' ? 'another cluster' : mayRead(target) ? target : 'another service'
}

/** Returns the flags of `share` that give the same terms at the route's target, or undefined if flags cannot express them. */
function sameTerms(source: NonNullable<Access['source']>, route: PartnerRoute): string[] | undefined {
  const terms = source.jwt ? undefined : requestTermsOf(source)
  if (terms === undefined || (terms.except.length > 0 && route.plan?.route.rewrite)) return undefined
  const { requestsPerSecond, requestsMaxBurst, maxConcurrentRequests } = source.limits ?? {}
  return [
    ...requestFlags({ ...terms, paths: arrivingPaths(terms.paths, route) }),
    ...(requestsPerSecond ? ['--rate', quotaText({ requestsPerSecond })] : []),
    ...(requestsMaxBurst ? ['--burst', `${requestsMaxBurst}`] : []),
    ...(maxConcurrentRequests ? ['--concurrency', `${maxConcurrentRequests}`] : []),
    ...(source.expiresAt ? ['--for', remainingText(source, Date.now())] : []),
  ]
}

/** Returns the shared paths as the route rewrites them. */
function arrivingPaths(paths: readonly string[], { match, plan }: PartnerRoute): readonly string[] {
  const [from, rewrite] = [match.pathPrefix || match.pathExact || '', plan?.route.rewrite]
  if (rewrite === undefined) return paths
  const below = paths.filter(path => path.startsWith(from))
  const isWhole = below.length === 0 || paths.some(path => from.startsWith(path))
  return isWhole ? [rewrite.to] : below.map(path => rewritten(rewrite, path, path))
}
