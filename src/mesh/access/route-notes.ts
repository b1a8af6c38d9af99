/** Finds where the routes of a name keep a share from meaning what it says: calls that fail, and terms that are not enforced. */
import { type Advice, adviceOf, type AdviceText, advise } from '../../lib/text/advice.ts'
import { expiryMsOf, providersOf } from '../config/intention-entry.ts'
import { quotaText } from '../config/quotas.ts'
import { isSameName } from '../names/service-name.ts'
import { requestTermsOf, remainingText } from '../sharing/shares.ts'
import { callerText, type MayRead } from './access-text.ts'
import type { NameAccess, RouteAccess } from './partner-access.ts'
import type { PartnerRoute } from './partner-routes.ts'
import { refusedSample } from './route-samples.ts'
import type { Access } from '../authorization/effective-access.ts'
import { rewritten } from '../routing/routing.ts'

export interface NoteContext {
  mayRead: MayRead
  isExported: (service: string, peer: string) => boolean
  /** Describes a running proxy that should apply the intentions of `name` to the peer's calls to `target`, but cannot. */
  incapableProxy?: ((name: string, target: string, peer: string) => string | undefined) | undefined
}

export function routeAdvice(access: NameAccess, context: NoteContext): Advice[] {
  const notes = indirectRoutes(access, context).flatMap(route => [...notesOfRoute(access, route, context)])
  const all = [...unenforcedNotes(access, context), ...notes].map(each => (typeof each === 'string' ? { Advice: each } : each))
  return [...new Map(all.map(each => [each.Advice, each])).values()]
}

export function routeNotes(access: NameAccess, context: NoteContext): AdviceText[] {
  return routeAdvice(access, context).map(adviceOf)
}

/** Returns a note for each proxy that lets calls through although the called name's intention refuses them, now or after its expiry. */
export function unenforcedNotes(access: NameAccess, context: NoteContext): string[] {
  const { name, caller } = access
  return indirectRoutes(access, context).flatMap(({ target, atTarget, rules }) => {
    const isRestricted = rules.some(each => each !== atTarget && (each.requests !== 'all' || each.source!.expiresAt))
    const isAccepted = atTarget && atTarget.requests !== 'none' && isReachable(access, target, context)
    const proxy = isRestricted && isAccepted && context.incapableProxy?.(name, target, caller.peer!)
    const to = targetText(target, context)
    return proxy
      ? `the intention for ${callerText(caller)} at ${name} is not enforced on calls that go to ${to}, because ${proxy}; use a current proxy of isthmus, or restrict ${to} in the same way`
      : []
  })
}

/** Returns the routes of an exported name that lead to another service, or edit the request. */
function indirectRoutes({ name, caller, routes, failovers }: NameAccess, { isExported }: NoteContext): RouteAccess[] {
  const others = [...routes, ...failovers].filter(each => each.editsRequests || !isSameName(each.target, name))
  return others.length > 0 && isExported(name, caller.peer!) ? others : []
}

/** False for a failover target that the peer may not use (`mayFailOverTo`). */
function isReachable({ routes, caller }: NameAccess, target: string, { isExported }: NoteContext): boolean {
  return routes.some(each => isSameName(each.target, target)) || isExported(target, caller.peer!)
}

function* notesOfRoute(access: NameAccess, route: RouteAccess, context: NoteContext): Generator<string | Advice> {
  const { name, caller, own } = access
  const { source } = own
  const { target, isFailover, atTarget } = route
  if (source === undefined || own.requests === 'none') return
  const [calls, to] = [`calls of ${callerText(caller)} to ${name}`, targetText(target, context)]
  if (target !== '' && !context.mayRead(target)) return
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
  if (quotaText(source.limits) && quotaText(source.limits) !== quotaText(there.limits))
    yield `the quota for ${calls} is not enforced on those that go to ${to}; set it in the share of ${to}, too`
  if (providersOf({ sources: [source] }).some(each => !providersOf({ sources: [there] }).includes(each)))
    yield `the JWT requirement for ${calls} is not enforced on those that go to ${to}; add it to the intentions of ${to}`
  // Shares that were made one after the other, for the same duration, need no warning.
  if (expiryMsOf(there) < expiryMsOf(source) - 3_600_000)
    yield `${calls} that go to ${to} end at ${there.expiresAt}, with the share of ${to}`
}

function targetText(target: string, { mayRead }: NoteContext): string {
  return target === '' ? 'another cluster' : mayRead(target) ? target : 'another service'
}

/** Returns the flags of `share` that give the same terms at the route's target, or undefined if flags cannot express them. */
function sameTerms(source: NonNullable<Access['source']>, route: PartnerRoute): string[] | undefined {
  const terms = source.jwt ? undefined : requestTermsOf(source)
  if (terms === undefined) return undefined
  const { requestsPerSecond, requestsMaxBurst, maxConcurrentRequests } = source.limits ?? {}
  return [
    ...arrivingPaths(terms.paths, route).flatMap(each => ['--path', each]),
    ...terms.methods.flatMap(each => ['--method', each]),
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
