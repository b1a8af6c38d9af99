/**
 * Generates test requests on both sides of every boundary in the rules: for each permission and route, one request that matches, and for
 * each of its conditions, one that fails only that condition. Comparing the decisions of two sets of config entries on these requests shows
 * how the sets differ. A regex for which no example could be generated is reported, so that "no difference found" is not mistaken for
 * "equal".
 */
import { chainKinds } from '../routing/routed-names.ts'
import type { IntentionSource, JwtRequirement, Permission } from '../config/intention-entry.ts'
import type { PermissionHeader } from '../config/entry-members.ts'
import type { EntrySet } from '../validation/entry-set.ts'
import { importCalls } from './import-cases.ts'
import type { CallEnds } from './outcome.ts'
import { compileRegex } from '../match/header-match.ts'
import type { Claims } from '../authorization/jwt.ts'
import type { RouteMatch } from '../config/routing-entry.ts'
import { isSameName, nameKey, shown } from '../names/service-name.ts'
import { namesByConsumer } from '../routing/exported.ts'
import type { ServiceName } from './why-report.ts'

export interface BoundaryCase {
  source: ServiceName
  destination: ServiceName
  method: string
  target: string
  headers: [string, string][]
  /** Claims of the request's valid JWTs, by provider. */
  claims: Record<string, Claims>
}

export const boundaryLimits = { cases: 200_000, requestsPerName: 5000 } as const

export interface BoundaryCases {
  cases: BoundaryCase[]
  /** Regexes for which no example was found. */
  unsampled: string[]
  /** True if cases were left out because of a limit. */
  cut: boolean
}

export type Rule = Pick<RouteMatch, 'pathExact' | 'pathPrefix' | 'pathRegex' | 'caseInsensitive' | 'header' | 'methods' | 'queryParam'> & {
  jwt?: JwtRequirement | undefined
}
type Request = Omit<BoundaryCase, 'source' | 'destination'>

/** A name that no service has. */
export const otherService = 'any-other-service'

/** Restricts the cases. It leaves out calls that a change cannot affect, and callers that no rule distinguishes. */
export interface CaseScope {
  /** Test only destinations that may lead to one of these services (by `nameKey`); undefined tests all. */
  names: ReadonlySet<string> | undefined
  /** Returns callers to test besides those that the destination's intentions name. */
  callersOf: (service: string) => readonly string[]
  /** Calls that are always tested, regardless of `names`. */
  calls?: readonly CallEnds[]
  maxCases: number
}

/** `services` adds names to those in the entries. The generator yields regularly, so that a server can do other work. */
export function* boundaryCases(sets: readonly EntrySet[], services: readonly string[], scope?: CaseScope): Generator<void, BoundaryCases> {
  const unsampled = new Set<string>()
  const cases: BoundaryCase[] = []
  let cut = false
  const keyOf = ({ source, destination }: CallEnds) => nameKey(`${shown(source)}\0${shown(destination)}`)
  const covered = new Set<string>()
  const all = scope ? [] : sourcesOf(sets, services)
  for (const service of destinationsOf(sets, services)) {
    yield
    const reached = sets.flatMap(set => [...reachedFrom(set, service).names])
    if (scope?.names && !reached.some(name => scope.names!.has(nameKey(name)))) continue
    const sources = scope ? sourcesOf(sets, scope.callersOf(service), [...reached, '*']) : all
    for (const source of sources) {
      if (source.service === service && source.peer === '' && !source.partition) continue
      yield
      const requests = requestsOf(rulesOf(sets, service, source), unsampled)
      cut ||= requests.length > boundaryLimits.requestsPerName
      if (scope?.calls?.length) covered.add(keyOf({ source, destination: { service, peer: '' } }))
      for (const request of requests.slice(0, boundaryLimits.requestsPerName)) {
        if (cases.length >= (scope?.maxCases ?? boundaryLimits.cases)) return { cases, unsampled: [...unsampled], cut: true }
        cases.push({ source, destination: { service, peer: '' }, ...request })
      }
    }
  }
  // A scope lists the registered upstreams in its `calls`. Without a scope, any service may be a caller.
  for (const call of [...(scope?.calls ?? []), ...importCalls(sets, scope ? [] : services, otherService)]) {
    if (covered.size === covered.add(keyOf(call)).size) continue
    yield
    const { service, peer, partition } = call.destination
    for (const request of requestsOf(peer || partition ? [] : rulesOf(sets, service, call.source), unsampled)) {
      if (cases.length >= (scope?.maxCases ?? boundaryLimits.cases)) return { cases, unsampled: [...unsampled], cut: true }
      cases.push({ ...call, ...request })
    }
  }
  return { cases, unsampled: [...unsampled], cut }
}

function destinationsOf(sets: readonly EntrySet[], services: readonly string[]): Set<string> {
  const names = new Set(services)
  for (const set of sets) {
    for (const kind of [...chainKinds, 'service-intentions', 'service-defaults'] as const)
      for (const { name } of set.all(kind)) names.add(name)
    for (const { services: rows } of set.all('exported-services')) for (const { name } of rows) names.add(name)
  }
  // `*` stands for all callers: test it with a name that no rule mentions.
  if (names.delete('*') || names.size === 0) names.add(otherService)
  names.delete('consul')
  return names
}

/** Returns the callers to test. With `destinations`, only the intentions of these services are searched for callers. */
function sourcesOf(sets: readonly EntrySet[], services: readonly string[], destinations?: readonly string[]): ServiceName[] {
  const found = new Map<string, ServiceName>()
  const add = (service: string, peer: string, partition?: string) => {
    const name = { service: service === '*' ? otherService : service, peer, ...(partition && { partition }) }
    found.set(shown(name), name)
  }
  add('*', '')
  for (const service of services) add(service, '')
  for (const set of sets) {
    const entries = destinations?.flatMap(name => set.get('service-intentions', name) ?? []) ?? set.all('service-intentions')
    for (const { sources } of entries) for (const { name, peer = '', partition } of sources) add(name, peer, partition)
    for (const { peers, partitions } of set.all('exported-services').map(namesByConsumer)) {
      for (const peer of peers.keys()) add('*', peer)
      for (const partition of partitions.keys()) add('*', '', partition)
    }
  }
  for (const { peer, partition } of found.values()) if (peer || partition) add('*', peer, partition)
  return [...found.values()]
}

/**
 * All rules that can apply to requests for a name: its routes, and the intentions of every possible target. With `caller`, the permissions
 * of other callers are left out, or the cases would grow with the square of the partners that have paths of their own.
 */
export function rulesOf(sets: readonly EntrySet[], name: string, caller?: ServiceName): Rule[] {
  const mayApply = ({ name: named, peer = '' }: IntentionSource) =>
    !caller || (peer === caller.peer && (named === '*' || isSameName(named, caller.service)))
  return sets.flatMap(set => {
    const { names, rewrites } = reachedFrom(set, name)
    const routes = [...names].flatMap(each => set.router(each)?.routes ?? [])
    const intentions = [...names, '*'].flatMap(each => {
      const entry = set.get('service-intentions', each)
      if (entry === undefined) return []
      const permissions = entry.sources.filter(mayApply).flatMap(source => source.permissions ?? [])
      return [...(entry.jwt ? [{ jwt: entry.jwt }] : []), ...permissions.map(ruleOf)]
    })
    // Intentions see the rewritten path, not the one that the caller sent.
    const before = intentions.flatMap(rule => rewrites.flatMap(({ from, to }) => unrewritten(rule, from, to)))
    return [...routes.map(({ match }) => match?.http ?? {}), ...intentions, ...before]
  })
}

function ruleOf({ http = {}, jwt }: Permission): Rule {
  return jwt === undefined ? http : { ...http, jwt }
}

interface Rewritten {
  from: string
  to: string
}

export function reachedFrom(set: EntrySet, name: string): { names: Set<string>; rewrites: Rewritten[] } {
  const names = new Set([name])
  const rewrites: Rewritten[] = []
  for (const each of names) {
    for (const { match, destination = {} } of set.router(each)?.routes ?? []) {
      if (destination.service) names.add(destination.service)
      const from = match?.http?.pathPrefix || match?.http?.pathExact
      if (from && destination.prefixRewrite) rewrites.push({ from, to: destination.prefixRewrite })
    }
    for (const { service } of set.splitter(each)?.splits ?? []) if (service) names.add(service)
    const redirect = set.resolver(each)?.redirect?.service
    if (redirect) names.add(redirect)
  }
  return { names, rewrites }
}

export function unrewritten(rule: Rule, from: string, to: string): Rule[] {
  const path = rule.pathExact || rule.pathPrefix
  if (!path?.startsWith(to)) return []
  const rest = path.slice(to.length)
  // A rewrite to `/` merges with the slash that follows the prefix, so put that slash back.
  const original = to.endsWith('/') && !from.endsWith('/') && rest !== '' ? `${from}/${rest}` : from + rest
  return [rule.pathExact ? { ...rule, pathExact: original } : { ...rule, pathPrefix: original }]
}

export function requestsOf(rules: readonly Rule[], unsampled: Set<string>): Request[] {
  const methods = methodsOf(rules)
  const found = new Map<string, Request>()
  const add = (request: Request) => found.set(JSON.stringify(request), request)
  for (const rule of [{}, ...rules]) {
    const headerSets = headersOf(rule, unsampled)
    const tokens = [{}, ...(rule.jwt ? [claimsFor(rule.jwt)] : [])]
    for (const path of pathsOf(rule, unsampled)) {
      for (const query of queriesOf(rule, unsampled)) {
        for (const method of methods)
          for (const headers of headerSets) for (const claims of tokens) add({ method, target: path + query, headers, claims })
      }
    }
  }
  return [...found.values()]
}

/** Every method in the rules, and one that no rule names. */
function methodsOf(rules: readonly Rule[]): string[] {
  const named = new Set(rules.flatMap(({ methods = [] }) => methods))
  const other = ['GET', 'POST', 'DELETE', 'PATCH', 'PUT', 'HEAD', 'OPTIONS'].find(method => !named.has(method)) ?? 'QUERY'
  return [...named, other]
}

function pathsOf({ pathExact, pathPrefix, pathRegex, caseInsensitive }: Rule, unsampled: Set<string>): string[] {
  const path = pathExact || pathPrefix
  if (path)
    return [
      ...new Set([path, caseInsensitive ? inOtherCase(path) : path, `${path}x`, `${path.replace(/\/$/, '')}/x`, path.slice(0, -1) || '/']),
    ].filter(each => each.startsWith('/'))
  if (!pathRegex) return ['/']
  const example = exampleOf(pathRegex, unsampled)
  return example?.startsWith('/') ? [example, `${example}x`, '/'] : ['/']
}

function queriesOf({ queryParam = [] }: Rule, unsampled: Set<string>): string[] {
  if (queryParam.length === 0) return ['']
  const pairs = queryParam.map(
    ({ name, exact, regex }) =>
      `${encodeURIComponent(name)}=${encodeURIComponent(exact || (regex ? (exampleOf(regex, unsampled) ?? '') : 'x'))}`,
  )
  return [`?${pairs.join('&')}`, '']
}

/** Returns one set of headers that meets all conditions and, for each header, a set in which only that header does not match. */
function headersOf({ header = [] }: Rule, unsampled: Set<string>): [string, string][][] {
  const matching = header.map(match => headerFor(match, unsampled, false))
  const set = (at: number) => matching.flatMap((pair, i) => (i === at ? headerFor(header[i]!, unsampled, true) : pair) ?? [])
  const flat = (list: string[]): [string, string][] =>
    list.flatMap((_, i) => (i % 2 === 0 ? [[list[i]!, list[i + 1]!] as [string, string]] : []))
  return [flat(set(-1)), ...header.map((_, i) => flat(set(i)))]
}

/** Returns a header that meets the condition or, if `miss` is set, one that does not. Undefined means that the header is left out. */
function headerFor(match: PermissionHeader, unsampled: Set<string>, miss: boolean): [string, string] | undefined {
  const { name, present, exact, prefix, suffix, regex, contains, ignoreCase, invert = false } = match
  const wanted = invert === miss
  if (present) return wanted ? [name, 'x'] : undefined
  const value =
    exact || (contains && `x${contains}x`) || (prefix ? `${prefix}x` : suffix ? `x${suffix}` : regex ? exampleOf(regex, unsampled) : '')
  return wanted ? [name, ignoreCase ? inOtherCase(value!) : (value ?? '')] : [name, 'none-of-them']
}

function inOtherCase(text: string): string {
  return text.replace(/[A-Za-z]/g, letter => (letter < 'a' ? letter.toLowerCase() : letter.toUpperCase()))
}

function claimsFor({ providers }: JwtRequirement): Record<string, Claims> {
  const all = noClaims<Claims>()
  for (const { name, verifyClaims = [] } of providers) {
    const claims: Record<string, unknown> = all[name] ?? noClaims()
    for (const { path, value } of verifyClaims) {
      let at = claims
      for (const key of path.slice(0, -1)) at = at[key] = objectAt(at, key)
      at[path.at(-1) ?? ''] = value
    }
    all[name] = claims
  }
  return all
}

/** The object has no prototype, because claim names are arbitrary. */
function noClaims<V>(): Record<string, V> {
  return Object.create(null) as Record<string, V>
}

function objectAt(object: Record<string, unknown>, key: string): Record<string, unknown> {
  const found = object[key]
  return typeof found === 'object' && found !== null ? (found as Record<string, unknown>) : noClaims()
}

/** Replacements for common parts of a regex. Each result is tested against the regex. */
const pieces: readonly (readonly [RegExp, string])[] = [
  [/^\^|\$$/g, ''],
  [/\((?:\?:)?([^()|]*)(?:\|[^()]*)?\)/g, '$1'],
  [/\[\^[^\]]*\](?:[+*]|\{\d+(?:,\d*)?\})?/g, 'x'],
  [/\[0-9\](?:[+*]|\{\d+(?:,\d*)?\})?|\\d[+*]?/g, '1'],
  [/\[([A-Za-z])[^\]]*\](?:[+*]|\{\d+(?:,\d*)?\})?/g, '$1'],
  [/\\w[+*]?/g, 'x'],
  [/\.[+*]/g, 'x'],
  [/([^\\])[?*]/g, '$1'],
  [/\+/g, ''],
  [/\\(.)/g, '$1'],
]

/** A text that the regex matches. If none is found, returns undefined and records the regex. */
function exampleOf(pattern: string, unsampled: Set<string>): string | undefined {
  const regex = compileRegex(pattern)
  let text = pattern
  const candidates = [text]
  for (const [piece, stands] of pieces) candidates.push((text = text.replace(piece, stands)))
  const found = candidates.findLast(candidate => regex?.testExact(candidate))
  if (found === undefined) unsampled.add(pattern)
  return found
}
