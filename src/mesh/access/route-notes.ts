/** Finds where the routes of a name keep a share from meaning what it says: calls that fail, and terms that are not enforced. */
import { shellWord } from '../../lib/text/shell-word.ts'
import { expiryMsOf, providersOf, type IntentionSource } from '../config/intention-entry.ts'
import { quotaText } from '../config/quotas.ts'
import { isSameName } from '../names/service-name.ts'
import { requestTermsOf } from '../sharing/shares.ts'
import { callerText, type MayRead } from './access-text.ts'
import type { NameAccess, RouteAccess } from './partner-access.ts'

export interface NoteContext {
  mayRead: MayRead
  isExported: (service: string, peer: string) => boolean
  /** Describes a running proxy that should apply the intentions of `name` to the peer's calls to `target`, but cannot. */
  incapableProxy?: ((name: string, target: string, peer: string) => string | undefined) | undefined
}

export function routeNotes(access: NameAccess, context: NoteContext): string[] {
  const notes = otherRoutes(access, context).flatMap(route => [...notesOfRoute(access, route, context)])
  return [...new Set([...unenforcedNotes(access, context), ...notes])]
}

/** Returns a note for each proxy that lets calls through although the called name's intention refuses them, now or after its expiry. */
export function unenforcedNotes(access: NameAccess, context: NoteContext): string[] {
  const { name, caller } = access
  return otherRoutes(access, context).flatMap(({ target, atTarget, rules }) => {
    const isRestricted = rules.some(each => each !== atTarget && (each.requests !== 'all' || each.source!.expiresAt))
    const isAccepted = atTarget && atTarget.requests !== 'none' && isReachable(access, target, context)
    const proxy = isRestricted && isAccepted && context.incapableProxy?.(name, target, caller.peer!)
    const to = targetText(target, context)
    return proxy
      ? `the intention for ${callerText(caller)} at ${name} is not enforced on calls that go to ${to}, because ${proxy}; use a current proxy of isthmus, or restrict ${to} in the same way`
      : []
  })
}

function otherRoutes({ name, caller, routes, failovers }: NameAccess, { isExported }: NoteContext): RouteAccess[] {
  const others = [...routes, ...failovers].filter(each => !isSameName(each.target, name))
  return others.length > 0 && isExported(name, caller.peer!) ? others : []
}

/** False for a failover target that the peer may not use (`mayFailOverTo`). */
function isReachable({ routes, caller }: NameAccess, target: string, { isExported }: NoteContext): boolean {
  return routes.some(each => isSameName(each.target, target)) || isExported(target, caller.peer!)
}

function* notesOfRoute(access: NameAccess, route: RouteAccess, context: NoteContext): Generator<string> {
  const { name, caller, own } = access
  const { source } = own
  const { target, isFailover, atTarget } = route
  if (source === undefined || own.requests === 'none') return
  const [calls, to] = [`calls of ${callerText(caller)} to ${name}`, targetText(target, context)]
  if (target !== '' && !context.mayRead(target)) return
  if (!route.isOpen || !isReachable(access, target, context)) {
    const command = `isthmus share ${shellWord(target)} --with ${shellWord(callerText(caller))}`
    const flags = route.editsRequests || atTarget?.source ? undefined : sameTerms(source)
    const advice = flags === undefined ? `share it, too, on the same terms` : `share it, too: ${command}${flags}`
    yield `${calls} ${isFailover ? `do not fail over to ${to}` : `are refused if they are routed to ${to}`}${atTarget ? `; ${advice}` : ''}`
    return
  }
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

/** Returns the flags of `share` that give the same terms, or undefined if flags cannot express them. */
function sameTerms(source: IntentionSource & { jwt?: unknown }): string | undefined {
  const terms = source.jwt || source.expiresAt || quotaText(source.limits) ? undefined : requestTermsOf(source)
  return (
    terms &&
    [...terms.paths.map(each => ` --path ${shellWord(each)}`), ...terms.methods.map(each => ` --method ${shellWord(each)}`)].join('')
  )
}
