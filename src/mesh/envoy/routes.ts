/** Generates Envoy's routes for a called service, from its only upstream or from the router, splitters and resolvers of its discovery chain. */
import type { HashPolicy } from '../routing/balance-settings.ts'
import type { HeaderModifiers } from '../config/entry-members.ts'
import {
  defaultRequestTimeoutMs,
  plannedTimeout,
  scaledWeight,
  type QueryMatch,
  type Route,
  type RouteDestination,
  type RouteMatch,
} from '../config/routing-entry.ts'
import { hostSetBy } from '../match/header-edit.ts'
import { isEditable } from '../config/header-names.ts'
import { isRefusal, type ChainPlan, type UpstreamPlan } from '../plan/plan.ts'
import { noResponseConditions, routeLimits } from '../routing/routing.ts'
import type { Clusters } from './clusters.ts'
import { regex, seconds, type Json } from './forms.ts'
import { withHost } from './host-script.ts'
import { headerMatcher, methodMatcher } from './matchers.ts'
import { retryingUnreached } from './unreached-app.ts'

interface Targets {
  chains: ReadonlyMap<string, ChainPlan>
  upstreams: ReadonlyMap<string, UpstreamPlan>
}

/** The result of a resolver: the cluster that gets the calls, and the settings of its route. */
interface Resolved {
  cluster: string
  timeoutMs: number | undefined
  hashPolicies: readonly HashPolicy[]
}

export const anyPath = { prefix: '/' } as const

/** Envoy removes headers only by exact name, so these are the spellings that CGI variables and PHP confuse. */
export const partnerSpellings = ['-', '_', '.'].flatMap(first => ['-', '_', '.'].map(second => `x${first}isthmus${second}partner`))

export function routeTable(name: string, routes: readonly Json[], ofHost: Json = {}): Json {
  return { name, virtual_hosts: [{ name, domains: ['*'], routes, ...ofHost }], request_headers_to_remove: partnerSpellings }
}

export const connectionLogin = { name: 'authorization', string_match: regex('(?i)(?:ntlm|nego|kerb).*') }

/**
 * NTLM and Negotiate authenticate an HTTP/1.1 connection, which Envoy would then use for the requests of other clients. So such a request gets a route
 * of its own, which closes the connection after the response. An upgraded connection is never shared.
 */
export function closingLogins(protocol: string, route: Json): Json[] {
  if (protocol !== 'http') return [route]
  const { match, request_headers_to_add: added = [] } = route as { match: { headers?: Json[] }; request_headers_to_add?: Json[] }
  const headers = [connectionLogin, { name: 'upgrade', present_match: false }, ...(match.headers ?? [])]
  const close = { header: { key: 'connection', value: 'close' }, append_action: 'OVERWRITE_IF_EXISTS_OR_ADD' }
  return [{ ...route, match: { ...match, headers }, request_headers_to_add: [...added, close] }, route]
}

/** A service that the proxy calls. Generating its routes also adds the clusters that they lead to. */
export class Called {
  readonly #name: string
  readonly #targets: Targets
  readonly #clusters: Pick<Clusters, 'of'>
  readonly #chain: ChainPlan['resource'] | undefined

  /** `name` is the resource name of a chain or an upstream. */
  constructor(name: string, targets: Targets, clusters: Pick<Clusters, 'of'>) {
    this.#name = name
    this.#targets = targets
    this.#clusters = clusters
    this.#chain = targets.chains.get(name)?.resource
  }

  get protocol(): string {
    return (this.#chain ?? this.#targets.upstreams.get(this.#name)?.resource)?.protocol ?? 'tcp'
  }

  /** Returns the cluster of a service whose protocol is not HTTP. Its chain has only a resolver. */
  cluster(): string {
    return this.#resolve(this.#chain?.chain.startNode ?? '').cluster
  }

  /** A gRPC client has no direct responses, so it gets a cluster without endpoints for a refused target. */
  routes({ hasDirectResponses = true } = {}): Json[] {
    return this.branches().flatMap(({ match, destination, action, refusal }) =>
      refusal && hasDirectResponses
        ? [{ match: matchOf(match), ...refusal }]
        : closingLogins(this.protocol, { match: matchOf(match), route: action(destination), ...editsOf(destination) }),
    )
  }

  /**
   * A text that lists the targets that no import allows; empty if there are none. Put it into the name of the filter chain, because Envoy
   * drains a renamed chain. Otherwise Envoy would never close an in-flight request to such a target.
   */
  get refusedMark(): string {
    const all = this.#chain ? Object.values(this.#chain.targets) : [this.#name]
    return all.map(name => (this.#targets.upstreams.get(name)?.problem?.code === 'not-imported' ? `!${name}` : '')).join('')
  }

  /**
   * Returns the routes of the service's router, in order. `refusal` holds the fields of a direct response if all targets of a route are
   * refused.
   */
  branches(): {
    match: RouteMatch
    destination: RouteDestination
    action: (settings: RouteDestination) => Json
    refusal: Json | undefined
  }[] {
    const start = this.#chain?.chain.startNode ?? ''
    const routes: { definition: Route; nextNode: string }[] = this.#chain?.chain.nodes[start]?.routes ?? [
      { definition: {}, nextNode: start },
    ]
    return routes.map(({ definition: { match, destination = {} }, nextNode }) => ({
      match: match?.http ?? {},
      destination,
      action: settings => this.#action(nextNode, settings),
      refusal: this.#refusal(nextNode),
    }))
  }

  #refusal(key: string): Json | undefined {
    const keys = this.#chain?.chain.nodes[key]?.splits?.map(each => each.nextNode) ?? [key]
    const problems = keys.flatMap(each => this.#targetsAt(each)).flatMap(each => (each ? [each.problem] : []))
    if (problems.length === 0 || !problems.every(isRefusal)) return undefined
    return { direct_response: { status: 403, body: { inline_string: `isthmus: ${problems[0]!.text}\n` } } }
  }

  /** The targets of a resolver, in order of preference. */
  #targetsAt(key: string): (UpstreamPlan | undefined)[] {
    const { upstreams } = this.#targets
    const chain = this.#chain
    const resolver = chain?.chain.nodes[key]?.resolver
    const ids = resolver ? [resolver.target, ...(resolver.failover?.targets ?? [])] : []
    return chain ? ids.map(id => upstreams.get(chain.targets[id] ?? '')) : [upstreams.get(this.#name)]
  }

  #action(key: string, destination: RouteDestination): Json {
    const splits = this.#chain?.chain.nodes[key]?.splits?.filter(({ weight }) => scaledWeight(weight) > 0)
    const all = splits?.length ? splits.map(({ nextNode }) => this.#resolve(nextNode)) : [this.#resolve(key)]
    const ofHost = (split?: HeaderModifiers) => {
      const host = hostSetBy(split) ?? hostSetBy(destination.requestHeaders)
      return host === undefined ? undefined : withHost(host)
    }
    const clusters = splits?.length
      ? splits.map(({ weight, definition }, i) => ({
          name: all[i]!.cluster,
          weight: scaledWeight(weight),
          ...editsOf(definition),
          ...ofHost(definition.requestHeaders),
        }))
      : ofHost() && [{ name: all[0]!.cluster, weight: 1, ...ofHost() }]
    const { prefixRewrite, requestTimeoutMs, idleTimeoutMs, perTryTimeoutMs } = destination
    const timeoutMs = plannedTimeout(requestTimeoutMs) ?? all.find(each => each.timeoutMs !== undefined)?.timeoutMs
    return {
      ...(clusters ? { weighted_clusters: { clusters } } : { cluster: all[0]!.cluster }),
      prefix_rewrite: prefixRewrite || undefined,
      ...withTimeout(timeoutMs, { ...retriesOf(destination), ...retryingUnreached, ...atAnotherEndpoint }, plannedTimeout(perTryTimeoutMs)),
      idle_timeout: seconds(plannedTimeout(idleTimeoutMs)),
      hash_policy: all.find(each => each.hashPolicies.length > 0)?.hashPolicies.map(hashPolicyOf),
    }
  }

  #resolve(key: string): Resolved {
    const chain = this.#chain
    const resolver = chain?.chain.nodes[key]?.resolver
    const targets = this.#targetsAt(key)
    const first = targets.find(each => each !== undefined)?.resource
    // Behind a router or splitter, the timeout of a resolver has no effect.
    const timeoutMs = chain?.chain.startNode === key ? plannedTimeout(resolver?.requestTimeoutMs) : first?.requestTimeoutMs
    return { cluster: this.#clusters.of(targets), timeoutMs, hashPolicies: first?.balance?.hashPolicies ?? [] }
  }
}

export function matchOf({
  pathExact,
  pathPrefix,
  pathRegex,
  caseInsensitive,
  header = [],
  methods = [],
  queryParam = [],
}: RouteMatch): Json {
  return {
    ...(pathExact ? { path: pathExact } : pathRegex ? regex(pathRegex) : { prefix: pathPrefix || '/' }),
    ...(caseInsensitive && { case_sensitive: false }),
    headers: [...header.map(headerMatcher), ...(methods.length > 0 ? [methodMatcher(methods)] : [])],
    query_parameters: queryParam.map(queryMatcher),
  }
}

function queryMatcher({ name, present, exact = '', regex: pattern }: QueryMatch): Json {
  return present ? { name, present_match: true } : { name, string_match: pattern ? regex(pattern) : { exact } }
}

/** After these failures no app has processed the request, so a retry is safe for every method. */
const safeConditions = ['connect-failure', 'refused-stream', 'retriable-headers']

/** Retry policy of a route without its own. */
const connectRetries = {
  retry_on: safeConditions.join(),
  num_retries: 2,
  retry_back_off: { base_interval: '0.001s' },
}

const atAnotherEndpoint = {
  retry_host_predicate: [
    {
      name: 'envoy.retry_host_predicates.previous_hosts',
      typed_config: {
        '@type': 'type.googleapis.com/xds.type.v3.TypedStruct',
        type_url: 'type.googleapis.com/envoy.extensions.retry.host.previous_hosts.v3.PreviousHostsPredicate',
      },
    },
  ],
  host_selection_retry_max_attempts: 10,
}

/**
 * Returns the timeout and retry policy of a route. The default timeout limits only the wait for a response to begin, which is Envoy's
 * per-try timeout. A route that retries timeouts uses Envoy's timeout for the whole response instead, or a slow request would be sent
 * twice. `perTryMs` is the route's own `PerTryTimeout`.
 */
export function withTimeout(timeoutMs: number | undefined, retry_policy?: Json, perTryMs?: number): Json {
  const conditions = typeof retry_policy?.['retry_on'] === 'string' ? retry_policy['retry_on'].split(',') : []
  const retriesTimeouts = conditions.some(each => noResponseConditions.has(each))
  const limiting = (ms: number | undefined) => (ms ? { ...retry_policy, per_try_timeout: seconds(ms) } : retry_policy)
  if (timeoutMs !== undefined || retriesTimeouts) return { timeout: seconds(timeoutMs), retry_policy: limiting(perTryMs) }
  return { timeout: '0s', retry_policy: limiting(Math.min(perTryMs ?? Infinity, defaultRequestTimeoutMs)) }
}

function retriesOf({ numRetries = 0, retryOn = [], retryOnConnectFailure, retryOnStatusCodes = [] }: RouteDestination): Json {
  const conditions = [
    ...retryOn,
    ...(retryOnConnectFailure ? ['connect-failure'] : []),
    ...(retryOnStatusCodes.length > 0 ? ['retriable-status-codes'] : []),
  ]
  if (numRetries === 0 && conditions.length === 0) return connectRetries
  return {
    retry_on: [...new Set([...conditions, ...safeConditions])].join(),
    num_retries: Math.min(numRetries || 1, routeLimits.mostRetries),
    retriable_status_codes: retryOnStatusCodes,
  }
}

export function hashPolicyOf({ field, name, terminal, generate }: HashPolicy): Json {
  const policies = {
    header: { header: { header_name: name } },
    cookie: { cookie: { name, ttl: seconds(generate?.ttlMs), path: generate?.path } },
    query_parameter: { query_parameter: { name } },
    source_ip: { connection_properties: { source_ip: true } },
  }
  return { ...policies[field], terminal }
}

function editsOf({ requestHeaders, responseHeaders }: Pick<RouteDestination, 'requestHeaders' | 'responseHeaders'>): Json {
  return { ...headerEdits('request', [requestHeaders]), ...headerEdits('response', [responseHeaders]) }
}

/** The edits apply in order. Envoy removes headers before it adds any, so a header that a later edit removes is left out of the additions. */
export function headerEdits(message: string, edits: readonly (HeaderModifiers | undefined)[], removed: readonly string[] = []): Json {
  let added: { header: { key: string; value: string }; append_action: string }[] = []
  const entries = (fields: Record<string, string>, append_action: string) =>
    Object.entries(fields)
      .filter(([key, value]) => isEditable(key.toLowerCase()) && !/[\0\r\n]/.test(value))
      .map(([key, value]) => ({ header: { key, value: withPlainPercent(value) }, append_action }))
  for (const { add = {}, set = {}, remove = [] } of edits.flatMap(each => each ?? [])) {
    const kept = added.filter(({ header }) => !remove.some(name => name.toLowerCase() === header.key.toLowerCase()))
    added = [...kept, ...entries(add, 'APPEND_IF_EXISTS_OR_ADD'), ...entries(set, 'OVERWRITE_IF_EXISTS_OR_ADD')]
  }
  const names = [...removed, ...edits.flatMap(each => each?.remove ?? [])]
  return { [`${message}_headers_to_add`]: added, [`${message}_headers_to_remove`]: names.filter(name => isEditable(name.toLowerCase())) }
}

/** Envoy fills in variables such as `%HOSTNAME%`, and refuses a route with any other `%` that is not doubled. */
function withPlainPercent(value: string): string {
  return value.replace(/%%|%[A-Z][A-Z_]{3,}(?:\([^)]*\))?%|%/g, found => (found === '%' ? '%%' : found))
}
