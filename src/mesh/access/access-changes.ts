/**
 * Compares effective access before and after a change, and names who gains and who loses which calls. Where the rules for a caller differ,
 * requests on both sides of each boundary in those rules are authorized under both versions, which gives the direction and an example.
 */
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { Caller, Origin } from '../authorization/effective-access.ts'
import { providersOf } from '../config/intention-entry.ts'
import { isHttpLike } from '../config/protocol.ts'
import { requestsOf, unrewritten, type Rule } from '../explain/boundary-cases.ts'
import { claimsReader, requestText } from '../explain/what-if.ts'
import { byteString } from '../match/path.ts'
import { afterNormalization, forwarded, requestFacts } from '../routing/forwarded.ts'
import { route } from '../routing/routing.ts'
import type { EntrySet } from '../validation/entry-set.ts'
import { callerText, effectiveTerms, isReadable, serviceText, type MayRead } from './access-text.ts'
import { isNamed, requestRules, type NameAccess, type PartnerAccess } from './partner-access.ts'

/** One version of the configuration. */
export interface AccessState {
  access: PartnerAccess
  get: EntrySet['get']
  /** True if callers of the origin can dial the name, which may be `*`. */
  isCallable(name: string, origin: Origin): boolean
}

export interface AccessChange {
  caller: Caller
  name: string
  /** A sentence without its full stop. */
  text: string
  /** True if the caller has access both before and after. */
  isPartial: boolean
}

export interface AccessChanges {
  gained: AccessChange[]
  lost: AccessChange[]
  /** The reasons why further changes may be missing. */
  gaps: Set<string>
}

/** `steps` counts the compared pairs of caller and name, and the authorized requests. */
export const comparisonLimits = { steps: 50_000, rulesPerCaller: 500 }

type Request = ReturnType<typeof requestsOf>[number]
type Version = { state: AccessState; access: NameAccess }

/**
 * `scope` lists the names to compare for each origin; `*` must come first. `onPair` gets each compared access, before and after. The
 * generator yields regularly, so that a server can do other work.
 */
export function* accessChanges(
  states: readonly [before: AccessState, after: AccessState],
  scope: Iterable<[Origin, Iterable<string>]>,
  mayRead: MayRead,
  onPair?: (before: NameAccess, after: NameAccess) => void,
): Generator<void, AccessChanges> {
  const found: AccessChanges = { gained: [], lost: [], gaps: new Set() }
  function* compareAll() {
    for (const [origin, names] of scope) {
      const ofAnyService = new Map<string, unknown>()
      for (const name of names) {
        yield
        if (!states.some(each => each.isCallable(name, origin))) continue
        const callers = states.flatMap(({ access }) => access.direct.callersOf([name, ...access.otherTargets(name)], origin))
        for (const caller of new Map(callers.map(each => [each.name, each])).values()) {
          yield
          const [before, after] = states.map(state => versionOf(state, caller, name)) as [Version, Version]
          if (caller.name !== '*' && !isNamed(before.access) && !isNamed(after.access)) continue
          onPair?.(before.access, after.access)
          const summaries = [before, after].map(each => each.access.isOpen && [rulesOf(each), each.access.expiresAt, each.access.limits])
          // A change that was reported for all services is not repeated for each of them.
          if (isSameJson(summaries[0], summaries[1]) || isSameJson(summaries, ofAnyService.get(caller.name))) continue
          const isVisible = isReadable(before.access, mayRead) && isReadable(after.access, mayRead)
          if (name === '*' && isVisible) ofAnyService.set(caller.name, summaries)
          if (isVisible) yield* compare(before, after, found)
          else found.gaps.add('it depends on intentions that this token cannot read')
        }
      }
    }
  }
  const steps = compareAll()
  for (let count = 0; !steps.next().done; count++) {
    if (count >= comparisonLimits.steps) return { ...found, gaps: found.gaps.add('there are too many shares to compare them all') }
    yield
  }
  return found
}

function versionOf(state: AccessState, caller: Caller, name: string): Version {
  const access = state.access.of(caller, name)
  return { state, access: state.isCallable(name, caller) ? access : { ...access, isOpen: false } }
}

/** Returns everything that decides which requests pass. */
function rulesOf(version: Version): unknown {
  const { exact, routes, name } = version.access
  if (exact?.requests === 'all') return 'all'
  const byRoute = () => [version.state.access.entries.chain?.(name)?.nodes, routes.map(each => [each.isOpen, each.rules.map(requestRules)])]
  return [exact ? requestRules(exact) : byRoute(), normalizationOf(version), [...jwtProvidersOf(version)]]
}

function normalizationOf({ state }: Version) {
  return state.get('mesh', 'mesh')?.http?.incoming?.requestNormalization
}

function jwtProvidersOf({ state, access }: Version): Map<string, object> {
  const names = providersOf({ sources: access.routes.flatMap(each => each.rules.flatMap(rule => rule.source ?? [])) })
  return new Map(names.map(name => [name, { ...state.get('jwt-provider', name), createIndex: 0, modifyIndex: 0 }]))
}

function* compare(before: Version, after: Version, { gained, lost, gaps }: AccessChanges): Generator<void, unknown> {
  const { caller, name } = after.access
  const [who, what] = [callerText(caller), serviceText(name)]
  const [former, terms] = [before, after].map(each => effectiveTerms(each.access, () => true))
  const change = (text: string) => ({ caller, name, text, isPartial: before.access.isOpen && after.access.isOpen })
  const isByDefault = !caller.peer && after.access.own.reason === 'default'
  if (!before.access.isOpen) return gained.push(change(`${who} may call ${what} ${isByDefault ? 'by the default policy' : `(${terms})`}`))
  if (!after.access.isOpen) return lost.push(change(`${who} has lost its share of ${what} (${former})`))

  let [allowed, refused] = ['', '']
  if (!isSameJson(rulesOf(before), rulesOf(after))) {
    const rules = boundariesOf([before.access, after.access])
    for (const request of requestsOf(rules.slice(0, comparisonLimits.rulesPerCaller), new Set())) {
      yield
      const difference = Math.round((passingPart(after, request) - passingPart(before, request)) * 10_000)
      if (difference > 0) allowed ||= `, which adds calls such as ${requestText({ call: request })}`
      if (difference < 0) refused ||= `, which stops calls such as ${requestText({ call: request })}`
    }
    const doubt = doubtOf(before, after, rules)
    if (doubt && !(allowed && refused)) gaps.add(`the calls of ${who} to ${what} depend on ${doubt}`)
  }
  const instead = terms === former ? 'on other routes' : `instead of (${former})`
  if (allowed || isLooser(after.access, before.access)) gained.push(change(`${who} may call ${what} (${terms}) ${instead}${allowed}`))
  const concurrency = ({ access }: Version) => access.limits?.maxConcurrentRequests || Infinity
  const open = concurrency(after) < concurrency(before) ? '; open calls above that limit continue' : ''
  if (refused || isLooser(before.access, after.access))
    lost.push(change(`${who} has lost part of its share of ${what}: it keeps (${terms}) ${instead}${refused}${open}`))
  return undefined
}

/** Names what sample requests cannot compare, if anything. */
function doubtOf(before: Version, after: Version, rules: readonly Rule[]): string | undefined {
  const former = jwtProvidersOf(before)
  const changed = [...jwtProvidersOf(after)].find(([name, entry]) => former.has(name) && !isSameJson(former.get(name), entry))
  if (changed) return `the changed jwt-provider ${changed[0]}`
  if (!isSameJson(normalizationOf(before), normalizationOf(after))) return 'the changed RequestNormalization'
  if (rules.length > comparisonLimits.rulesPerCaller) return 'too many rules'
  const hasRegex = ({ pathRegex, header = [], queryParam = [] }: Rule) => pathRegex || [...header, ...queryParam].some(each => each.regex)
  return rules.some(hasRegex) ? 'a regular expression' : undefined
}

/** Returns the matches of the routes and permissions, and each of their paths combined with each condition on headers, queries or JWTs. */
function boundariesOf(versions: readonly NameAccess[]): Rule[] {
  const all = versions
    .flatMap(each => each.routes)
    .flatMap(({ match, rules, plan }) => {
      const matches = rules.flatMap(({ source }): Rule[] => [
        { jwt: source?.jwt },
        ...(source?.permissions ?? []).map(({ http, jwt }) => Object.assign({ jwt }, http)),
      ])
      const [from, to] = [match.pathPrefix || match.pathExact, plan?.route.rewrite?.to]
      return [match, ...matches, ...(from && to ? matches.flatMap(each => unrewritten(each, from, to)) : [])]
    })
  const distinct = [...new Map<string, Rule>(all.map(each => [JSON.stringify(each), each])).values()].slice(
    0,
    comparisonLimits.rulesPerCaller + 1,
  )
  const conditions = distinct.filter(each => each.header?.length || each.queryParam?.length || each.jwt)
  const combined = (one: Rule, other: Rule): Rule => ({
    ...one,
    header: [...(one.header ?? []), ...(other.header ?? [])],
    queryParam: [...(one.queryParam ?? []), ...(other.queryParam ?? [])],
    jwt: one.jwt ?? other.jwt,
  })
  return [...distinct, ...distinct.flatMap(one => conditions.filter(other => other !== one).map(other => combined(one, other)))]
}

/** Returns the fraction of such requests that passes. It is 0 or 1 unless they are split. */
function passingPart(version: Version, { method, target, headers, claims }: Request): number {
  const sent = requestFacts(method, byteString(target), headers)
  const isHttp = version.access.name === '*' || isHttpLike(version.state.access.entries.protocol(version.access.name))
  let part = 0
  for (const { isOpen, plan, rules, atTarget } of version.access.routes) {
    if (!isOpen || (plan && route(plan.routing, sent) !== plan.route)) continue
    const arriving = afterNormalization(normalizationOf(version), plan ? forwarded(sent, plan.route, plan.split) : sent)
    if (typeof arriving === 'string') continue
    if (!rules.every(each => each.authorize(isHttp ? (each === atTarget ? arriving : sent) : undefined, claimsReader(claims)).allow))
      continue
    const next = plan?.route.next
    const at = next?.kind === 'split' ? next.splits.indexOf(plan!.split!) : 0
    part += next?.kind === 'split' ? (next.ends[at]! - (next.ends[at - 1] ?? 0)) / next.total : 1
  }
  return part
}

/** True if `one` lasts longer than `other`, or has a higher quota in any respect. */
function isLooser(one: NameAccess, other: NameAccess): boolean {
  const boundsOf = ({ expiresAt = '', limits = {} }: NameAccess) =>
    [
      Date.parse(expiresAt),
      limits.requestsPerSecond,
      limits.requestsMaxBurst || limits.requestsPerSecond,
      limits.maxConcurrentRequests,
    ].map(each => each || Infinity)
  return boundsOf(one).some((bound, at) => bound > boundsOf(other)[at]!)
}
