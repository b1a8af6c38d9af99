/**
 * Builds the route table for one listener of an Envoy that is an ingress or API gateway. Envoy routes a request only once, so each rule of
 * the gateway is combined with each route of its services. The services' routers therefore see a request as its client sent it.
 */
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { JwtRequirement } from '../config/intention-entry.ts'
import type { RouteDestination, RouteMatch } from '../config/routing-entry.ts'
import { escapedRewrite, lenientMatchesOf, routeMatchOf } from '../edge/edge-routes.ts'
import type { EdgeHost, EdgeListener, EdgeMatch, EdgeRule, EdgeTarget } from '../snapshot/edge-listener.ts'
import type { SidecarPlan } from '../plan/plan.ts'
import { isHttpLike } from '../config/protocol.ts'
import type { Clusters } from './clusters.ts'
import { rbacFilter } from './filters.ts'
import { quoted, regex, typed, type Json } from './forms.ts'
import { hasTokens } from './request-rules.ts'
import { anyPath, Called, closingLogins, headerEdits, matchOf } from './routes.ts'
import { demandingTokens, tokenDemand, type Providers } from './tokens.ts'
import { hostSetBy } from '../match/header-edit.ts'
import { askingForUnreached } from './unreached-app.ts'

const separator = String.raw`(?:[/\\]|%2f|%5c)`
const dots = String.raw`(?:\.|%2e){1,2}(?:${separator}|;|$).*`
/** Matches the dot segments that remain after Envoy's own path normalization. */
const hasDotSegment = `(?is).*${separator}${dots}`
/**
 * Patterns for paths that an app may interpret as a different path. `all` matches every percent escape, and is used for hosts whose rules
 * could themselves match an escape.
 */
const misleading = {
  some: String.raw`(?is).*(?://|[;\\]|%[3-7][0-9a-f]|%2[^05]).*`,
  all: String.raw`(?s).*(?://|[^!-~]|[;\\%]).*`,
} as const

const refusal = (match: Json, status: number, text: string): Json => ({ match, direct_response: { status, body: { inline_string: text } } })
const ambiguous = (match: Json) => refusal(match, 400, 'apps read this path in different ways')
const badPath = (pattern: string) => ambiguous(regex(pattern))

export class EdgeTable {
  readonly json: Json
  /** The JWT filter; empty unless a rule requires a token. */
  readonly tokenFilters: Json[]
  readonly #plan: SidecarPlan
  readonly #clusters: Clusters
  readonly #providers: Providers
  /** For each rule with a JWT requirement: groups of providers. The request needs a token from one provider of each group. */
  readonly #demands: string[][][] = []

  constructor({ port, hosts, redirectPort }: EdgeListener, plan: SidecarPlan, clusters: Clusters, providers: Providers) {
    this.#plan = plan
    this.#clusters = clusters
    this.#providers = providers
    const namesPort = hosts.some(({ name }) => /:\d+$/.test(name))
    const taken = new Set<string>()
    const served = redirectPort !== undefined ? [] : hosts
    const virtual_hosts: Json[] = served.flatMap(host => {
      const domains = domainsOf(host.name, namesPort ? port : undefined).filter(each => !taken.has(each) && taken.add(each))
      return domains.length === 0 ? [] : [{ name: host.name, domains, routes: this.#routesOf(host), ...askingForUnreached }]
    })
    const redirect = {
      https_redirect: true,
      port_redirect: redirectPort === 443 && port === 80 ? undefined : redirectPort,
      response_code: 'PERMANENT_REDIRECT',
    }
    if (redirectPort !== undefined) virtual_hosts.push({ name: 'https', domains: ['*'], routes: [{ match: anyPath, redirect }] })
    this.json = { name: String(port), virtual_hosts, ignore_port_in_host_matching: !namesPort, most_specific_header_mutations_wins: true }
    this.tokenFilters = demandingTokens(providers, this.#demands)
  }

  #routesOf({ rules }: EdgeHost): Json[] {
    const guarded = rules.filter(({ jwt }) => jwt !== undefined).map(({ match }) => match.path)
    const isPlain = guarded.every(({ match, value }) => match !== 'regex' && /^[!-$&-~]*$/.test(value))
    return [
      badPath(hasDotSegment),
      ...(guarded.length > 0 ? [badPath(isPlain ? misleading.some : misleading.all)] : []),
      ...rules.flatMap((rule, i) => [...lenientRefusalsBefore(rules, i), ...this.#routesOfRule(rule)]),
    ]
  }

  #routesOfRule({ entry, match: given, targets, jwt = [] }: EdgeRule): Json[] {
    const own = routeMatchOf(given)
    const groups = jwt.map(({ providers }) => providers.map(({ name }) => name).filter(name => this.#providers.has(name)))
    if (groups.some(each => each.length === 0)) return [refusal(matchOf(own), 401, 'a valid token is needed')]
    if (targets.length === 0) return [refusal(matchOf(own), 404, '')]
    const common = { name: entry, ...this.#tokensOf(jwt, groups) }
    const total = targets.reduce((sum, { weight }) => sum + weight, 0)
    let sum = 0
    return [
      // A rewrite can create a dot segment: removing the prefix `/api` from `/api../x` leaves `../x`.
      ...(given.path.match === 'prefix' && targets.some(({ rewrite }) => rewrite?.endsWith('/'))
        ? [badPath(`${quoted(given.path.value)}(?is:${dots})`)]
        : []),
      ...targets.flatMap(target => {
        sum += target.weight
        // The fractions are cumulative, because Envoy compares the same random number of a request with each of them.
        const runtime_fraction =
          sum < total ? { default_value: { numerator: Math.round((1e6 * sum) / total), denominator: 'MILLION' } } : undefined
        return this.#routesOfTarget(given, target, common, runtime_fraction)
      }),
    ]
  }

  #routesOfTarget(given: EdgeMatch, target: EdgeTarget, common: Json, runtime_fraction: Json | undefined): Json[] {
    const own = routeMatchOf(given)
    const called = new Called(target.service, this.#plan, this.#clusters)
    if (!isHttpLike(called.protocol))
      return [{ ...common, match: { ...matchOf(own), runtime_fraction }, route: { cluster: this.#clusters.of([]) } }]
    return called.branches().flatMap(({ match, destination, action, refusal: refused }) => {
      if (refused) return [{ ...common, match: { ...both(own, match), runtime_fraction }, ...refused }]
      const rewritten =
        target.rewrite === undefined
          ? rewriteOf(match, destination.prefixRewrite || undefined)
          : rewriteOf(own, escapedRewrite(target.rewrite))
      const request = headerEdits(
        'request',
        [...target.requestHeaders, destination.requestHeaders],
        common['request_headers_to_remove'] as string[],
      )
      const host = [...target.requestHeaders, destination.requestHeaders].map(hostSetBy).findLast(Boolean)
      const settings = { ...withLimits(destination, target.limits), requestHeaders: host ? { set: { host } } : undefined }
      return closingLogins(called.protocol, {
        ...common,
        match: { ...both(own, match), runtime_fraction },
        route: { ...action(settings), prefix_rewrite: undefined, regex_rewrite: rewritten },
        ...request,
        ...headerEdits('response', [destination.responseHeaders, ...target.responseHeaders]),
      })
    })
  }

  #tokensOf(jwt: readonly JwtRequirement[], groups: string[][]): Json {
    // Envoy overwrites a claims header only for the providers that it checks, so the headers of the other providers must be removed.
    const others = [...this.#plan.jwtProviders].filter(([name]) => !groups.flat().includes(name))
    const asked = new Set(groups.flat().map(name => this.#plan.jwtProviders.get(name)?.forwarding?.header))
    const request_headers_to_remove = others.flatMap(([, { forwarding }]) =>
      forwarding && !asked.has(forwarding.header) ? [forwarding.header] : [],
    )
    if (jwt.length === 0) return { request_headers_to_remove }
    this.#demands.push(groups)
    const permissions = hasTokens(jwt)
    const policies = permissions === false ? {} : { token: { principals: [{ any: true }], permissions: [permissions] } }
    const claims = typed('filters.http.rbac.v3.RBACPerRoute', { rbac: { rules: { action: 'ALLOW', policies } } })
    return { request_headers_to_remove, typed_per_filter_config: { ...tokenDemand(groups), [rbacFilter]: claims } }
  }
}

/**
 * Refuses spellings such as `/ADMIN` for the rules that directly precede `rules[index]`, if they require a JWT that it does not. A refusal
 * comes as late as possible, so that rules with the same JWT still serve those spellings.
 */
function lenientRefusalsBefore(rules: readonly EdgeRule[], index: number): Json[] {
  const jwt = rules[index - 1]?.jwt
  if (jwt === undefined || isSameJson(jwt, rules[index]!.jwt)) return []
  const first = rules.slice(0, index).findLastIndex(each => !isSameJson(each.jwt, jwt)) + 1
  return rules.slice(first, index).flatMap(({ match }) => lenientMatchesOf(match).map(each => ambiguous(matchOf(each))))
}

/** Returns the `domains` of a virtual host. Pass `port` if Envoy compares the port in the Host header, too. */
function domainsOf(name: string, port: number | undefined): string[] {
  if (port === undefined || name.endsWith('*') || /:\d+$/.test(name)) return [name]
  return [name, name.startsWith('*') ? `${name}:${port}` : `${name}:*`]
}

/**
 * Combines the match of a gateway rule with that of a service's route. An Envoy route has only one path condition, so the service's becomes
 * a condition on the header `:path`, which includes the query.
 */
function both(rule: RouteMatch, route: RouteMatch): Json {
  const { pathExact, pathPrefix, pathRegex, caseInsensitive } = route
  const [first, second] = [matchOf(rule), matchOf(route)] as { headers: Json[]; query_parameters: Json[] }[]
  const whole = pathExact ? quoted(pathExact, caseInsensitive) : pathRegex?.replace(/(?<!\\)\$$/, '')
  const path = whole
    ? regex(String.raw`(?:${whole})(?:\?.*)?`)
    : pathPrefix && pathPrefix !== '/'
      ? { prefix: pathPrefix, ignore_case: caseInsensitive }
      : undefined
  return {
    ...first,
    headers: [...first!.headers, ...second!.headers, ...(path ? [{ name: ':path', string_match: path }] : [])],
    query_parameters: [...first!.query_parameters, ...second!.query_parameters],
  }
}

/** Replaces the prefix that has matched, or the whole path. */
function rewriteOf({ pathExact, pathRegex, pathPrefix, caseInsensitive }: RouteMatch, to: string | undefined): Json | undefined {
  if (to === undefined) return undefined
  const start = to.startsWith('/') ? to : `/${to}`
  const pattern = pathExact || pathRegex ? '^.*$' : `^${quoted(pathPrefix || '/', caseInsensitive)}${start.endsWith('/') ? '/?' : ''}`
  return { pattern: { regex: pattern }, substitution: start.replaceAll('\\', '\\\\') }
}

function withLimits(destination: RouteDestination, limits: RouteDestination = {}): RouteDestination {
  const { requestTimeoutMs, idleTimeoutMs, numRetries, retryOn, retryOnConnectFailure, retryOnStatusCodes } = limits
  const hasRetries = numRetries || retryOn?.length || retryOnConnectFailure || retryOnStatusCodes?.length
  return {
    ...destination,
    ...(requestTimeoutMs && { requestTimeoutMs }),
    ...(idleTimeoutMs && { idleTimeoutMs }),
    ...(hasRetries && { numRetries, retryOn, retryOnConnectFailure, retryOnStatusCodes }),
  }
}
