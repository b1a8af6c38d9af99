/** Finds the rule and the target of a request at a listener of an edge gateway: first the host, then the first rule of that host that matches. */
import { compileHeaderEdit, compileRequestEdit, type HeaderEdit } from '../match/header-edit.ts'
import { byteString, formsOf, judgePath, withAndWithoutSlash, withFinalSlash } from '../match/path.ts'
import { pathText } from '../match/text.ts'
import type { JwtRequirement } from '../config/intention-entry.ts'
import type { RouteMatch } from '../config/routing-entry.ts'
import { noRoute, RouteTable } from '../routing/route-table.ts'
import type { RouteFacts } from '../match/http-facts.ts'
import { limitsOf, type RequestLimits, type Rewrite } from '../routing/routing.ts'
import type { EdgeHost, EdgeListener, EdgeMatch, EdgeRule } from '../snapshot/edge-listener.ts'

export interface TargetPlan {
  entry: string
  service: string
  weight: number
  requestHeaders: readonly HeaderEdit[]
  responseHeaders: readonly HeaderEdit[]
  rewrite: Rewrite | undefined
  limits: RequestLimits | undefined
}

export interface RulePlan {
  source: EdgeRule
  targets: readonly TargetPlan[]
  weight: number
  jwt: readonly JwtRequirement[]
}

interface HostPlan {
  source: EdgeHost
  table: RouteTable
  rules: readonly RulePlan[]
  /** Finds the first rule with a JWT that a lenient app would apply to a path. Undefined if no rule requires a JWT. */
  guarded: { table: RouteTable; ruleIndexes: readonly number[] } | undefined
}

export class EdgeRoutes {
  readonly #exact = new Map<string, HostPlan>()
  /** Wildcard hosts in the order of matching: those that begin with `*`, then those that end with it, each group longest first. */
  readonly #wildcards: { text: string; isSuffix: boolean; host: HostPlan }[] = []
  /** Cache of the last host lookup, because most requests have the same host as the previous one. */
  #last: { authority?: string; host?: HostPlan | undefined } = {}

  /** Parts that cannot be compiled are reported in `problems`. */
  constructor({ hosts }: Pick<EdgeListener, 'hosts'>, problems: string[]) {
    let any: HostPlan | undefined
    for (const each of hosts) {
      const { name } = each
      const host = compileHost(each, problems)
      if (name === '*') any ??= host
      else if (name.startsWith('*')) this.#wildcards.push({ text: name.slice(1), isSuffix: true, host })
      else if (name.endsWith('*')) this.#wildcards.push({ text: name.slice(0, -1), isSuffix: false, host })
      else if (!this.#exact.has(name)) this.#exact.set(name, host)
    }
    this.#wildcards.sort((a, b) => Number(b.isSuffix) - Number(a.isSuffix) || b.text.length - a.text.length)
    if (any) this.#wildcards.push({ text: '', isSuffix: true, host: any })
  }

  host(authority: string): EdgeHost | undefined {
    return this.#host(authority.toLowerCase())?.source
  }

  rule(authority: string, facts: RouteFacts): RulePlan | undefined {
    const host = this.#cachedHost(authority)
    const at = host ? host.table.match(facts) : noRoute
    return at === noRoute ? undefined : host!.rules[at]
  }

  /**
   * Returns the JWTs that a request needs, or undefined if its path is malformed. The result includes the requirements of rules that match
   * another interpretation of the path, because an app may read `//admin`, `/%61dmin` or `/ADMIN` as `/admin`.
   */
  requirements(rule: RulePlan, authority: string, facts: RouteFacts): readonly JwtRequirement[] | undefined {
    const { table, rules, guarded } = this.#cachedHost(authority)!
    if (guarded === undefined) return rule.jwt
    const judged = judgePath(facts.path)
    if (judged === undefined) return undefined
    const { method, headers, target } = facts
    const applied = new Set([rule])
    for (const path of new Set<string>(Object.values(judged))) {
      const reading = { method, headers, target, path, authority }
      const exact = table.match(reading)
      const lenient = guarded.ruleIndexes[guarded.table.match(reading)]
      if (exact !== noRoute) applied.add(rules[exact]!)
      if (lenient !== undefined && (exact === noRoute || lenient < exact)) applied.add(rules[lenient]!)
    }
    return applied.size === 1 ? rule.jwt : [...applied].flatMap(each => each.jwt)
  }

  #cachedHost(authority: string): HostPlan | undefined {
    if (authority !== this.#last.authority) this.#last = { authority, host: this.#host(authority.toLowerCase()) }
    return this.#last.host
  }

  #host(authority: string): HostPlan | undefined {
    const name = withoutPort(authority)
    const exact = this.#exact.get(authority) ?? this.#exact.get(name)
    if (exact) return exact
    for (const { text, isSuffix, host } of this.#wildcards)
      if (isSuffix ? name.endsWith(text) || authority.endsWith(text) : name.startsWith(text)) return host
    return undefined
  }
}

/** Picks a target by weight; `random` is in [0, 1). Returns undefined for a rule without services. */
export function chooseTarget({ targets, weight }: RulePlan, random: number): TargetPlan | undefined {
  let left = random * weight
  for (const target of targets) if ((left -= target.weight) < 0) return target
  return undefined
}

/** Removes the port and a trailing dot. */
export function withoutPort(authority: string): string {
  return authority.replace(/\.?(?::\d+)?$/, '')
}

const dotSegment = /(?:[/\\]|%2f|%5c)(?:\.|%2e){1,2}(?:[/\\;?]|%2f|%5c|$)/i

export function hasDotSegment(path: string): boolean {
  return (path.includes('.') || path.includes('%')) && dotSegment.test(path)
}

/**
 * Resolves dot segments, so that `/public/../admin` does not pass as a path under `/public`. Returns undefined if apps would resolve them
 * in different ways.
 */
export function withoutDotSegments(path: string): string | undefined {
  return judgePath(path)?.normalised
}

function compileHost(source: EdgeHost, problems: string[]): HostPlan {
  const { name, rules } = source
  const found: string[] = []
  const matches = rules.map(({ match }) => routeMatchOf(match))
  const lenient = rules.flatMap(({ match, jwt }, index) => (jwt ? lenientMatchesOf(match).map(each => ({ match: each, index })) : []))
  const lenientMatches = lenient.map(each => each.match)
  const guarded =
    lenient.length > 0 ? { table: new RouteTable(lenientMatches, []), ruleIndexes: lenient.map(each => each.index) } : undefined
  const host = { source, table: new RouteTable(matches, found), rules: rules.map(rule => compileRule(rule, found)), guarded }
  for (const problem of found) problems.push(`host ${name}: ${problem}`)
  return host
}

export function routeMatchOf({ path, method, headers, query }: EdgeMatch): RouteMatch {
  const condition = ({ name, match, value }: EdgeMatch['headers'][number]) => ({ name, [match]: match === 'present' ? true : value })
  const key = { exact: 'pathExact', prefix: 'pathPrefix', regex: 'pathRegex' }[path.match]
  return { [key]: path.value, methods: method === '' ? [] : [method], header: headers.map(condition), queryParam: query.map(condition) }
}

/** Returns matches for the paths that an app may serve like those of a rule: decoded, in another case, or with a slash more or less. */
export function lenientMatchesOf(match: EdgeMatch): RouteMatch[] {
  const { pathExact, pathPrefix: _, pathRegex, ...rest } = routeMatchOf(match)
  if (pathRegex) return [{ ...rest, pathRegex: withFinalSlash(pathRegex) }]
  const { raw, decoded } = formsOf(match.path.value)
  const paths = [...new Set([raw, decoded])]
  const matches = pathExact
    ? paths.flatMap(withAndWithoutSlash).flatMap(path => (path ? { pathExact: path } : []))
    : paths.map(path => ({ pathPrefix: path }))
  return matches.map(each => ({ ...rest, ...each, caseInsensitive: true }))
}

function compileRule(source: EdgeRule, problems: string[]): RulePlan {
  const { entry, match, targets, jwt = [] } = source
  const { path } = match
  const length = path.match === 'prefix' ? pathText(byteString(path.value)).length : Infinity
  return {
    source,
    jwt,
    weight: targets.reduce((sum, { weight }) => sum + weight, 0),
    targets: targets.map(({ service, weight, requestHeaders, responseHeaders, rewrite, limits }) => ({
      entry,
      limits: limits && limitsOf(limits),
      service,
      weight,
      requestHeaders: requestHeaders.flatMap(each => compileRequestEdit(each, problems) ?? []),
      responseHeaders: responseHeaders.flatMap(each => compileHeaderEdit(each, problems) ?? []),
      rewrite: rewrite === undefined ? undefined : { length, to: escapedRewrite(rewrite) },
    })),
  }
}

/** Percent-encodes the characters that are not valid in a path, because they would corrupt the request line. */
export function escapedRewrite(rewrite: string): string {
  return rewrite.replace(/[^!"$->@-~]+/gu, text => escaped(text))
}

function escaped(text: string): string {
  return [...new TextEncoder().encode(text)].map(byte => `%${byte.toString(16).toUpperCase().padStart(2, '0')}`).join('')
}
