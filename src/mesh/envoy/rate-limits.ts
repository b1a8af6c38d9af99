/**
 * Translates the request rate limits of an HTTP service into Envoy's local rate limits. Envoy selects a token bucket by a descriptor, so an
 * RBAC filter that has only shadow rules first labels each request with its bucket. The limits of callers, of peers and of routes all apply
 * together, so each kind of limit has its own pair of filters.
 */
import { burstOf, limitOfPeer, type Quota } from '../config/quotas.ts'
import type { SidecarPlan } from '../plan/plan.ts'
import type { Self } from '../snapshot/snapshot.ts'
import { rbacFilter } from './filters.ts'
import { extension, seconds, typed, type Json } from './forms.ts'
import { callerGroups, type Judged } from './rbac.ts'
import { matchesFirst } from './request-rules.ts'

const limitType = 'filters.http.local_ratelimit.v3.LocalRateLimit'
/** Envoy's shortest fill interval. A descriptor's interval must be a multiple of the default bucket's. */
const tickMs = 50
const any = [{ any: true }]

interface Bucket {
  quota: Quota
  policy: (judged: Judged) => Json
}

export class RateLimits {
  /** The token buckets of each kind of limit. The first bucket that matches a request applies. */
  readonly #kinds: [kind: string, buckets: Bucket[]][]
  readonly #self: Self

  constructor({ self, authorizer }: SidecarPlan) {
    this.#self = self
    const groups = callerGroups(authorizer.callerRules())
    const bucketOf = (quota: Quota | undefined, members: typeof groups): Bucket[] =>
      quota?.requestsPerSecond
        ? [{ quota, policy: judged => ({ permissions: any, principals: members.flatMap(each => each.principals(judged)) }) }]
        : []
    const limited = groups.filter(({ source }) => source?.limits)
    const callers = [...new Set(limited.map(each => each.source!))].flatMap(source =>
      bucketOf(
        source.limits,
        limited.filter(each => each.source === source),
      ),
    )
    const peers = self.inboundPeers.flatMap(peer => {
      const members = groups.filter(each => each.peer === peer)
      return members.length > 0 ? bucketOf(limitOfPeer(self.peerLimits, peer), members) : []
    })
    this.#kinds = Object.entries({ caller: callers, peer: peers, route: routeBuckets(self) }).filter(([, all]) => all.length > 0)
  }

  /** Put these filters after the intentions, so that denied requests consume no tokens. */
  filters(): Json[] {
    const pairs = this.#kinds.flatMap(([kind]) => [
      extension(`isthmus.${kind}_bucket`, 'filters.http.rbac.v3.RBAC', { shadow_rules_stat_prefix: `${kind}_` }),
      extension(`isthmus.${kind}_limit`, limitType, { stat_prefix: 'rate_limits' }),
    ])
    return [...pairs, ...(this.#kinds.some(([kind]) => kind === 'route') ? [] : instanceLimitOf(this.#self))]
  }

  /** Returns the per-route configuration of the filters that select a bucket. */
  ofRoute(judged: Judged): Json {
    const entries = this.#kinds.map(([kind, buckets]) => {
      const policies = Object.fromEntries(buckets.map(({ policy }, i) => [nameOf(i), policy(judged)]))
      const rbac = { shadow_rules: { policies }, shadow_rules_stat_prefix: `${kind}_` }
      return [`isthmus.${kind}_bucket`, typed('filters.http.rbac.v3.RBACPerRoute', { rbac })]
    })
    return Object.fromEntries(entries) as Json
  }

  /** Returns the rate limit fields for the virtual host. They are set there, so that all its routes share the buckets. */
  ofHost(): Json {
    if (this.#kinds.length === 0) return {}
    const limits = this.#kinds.map(([kind, buckets]) => {
      const descriptors = buckets.map(({ quota }, i) => ({ entries: [{ key: kind, value: nameOf(i) }], token_bucket: tokenBucket(quota) }))
      const unlimited = { max_tokens: 1e9, tokens_per_fill: 1e9, fill_interval: seconds(tickMs) }
      return [`isthmus.${kind}_limit`, typed(limitType, { ...enforced(1), token_bucket: unlimited, descriptors })]
    })
    const rate_limits = this.#kinds.map(([kind]) => {
      const metadata_key = { key: rbacFilter, path: [{ key: `${kind}_shadow_effective_policy_id` }] }
      return { actions: [{ metadata: { descriptor_key: kind, metadata_key } }] }
    })
    return { rate_limits, typed_per_filter_config: Object.fromEntries(limits) }
  }
}

/** Names are zero-padded, because Envoy tries RBAC policies in the order of their names. */
const nameOf = (index: number) => String(index).padStart(6, '0')

/**
 * Returns the buckets for the routes of `RateLimits`. As in plan/call-limits.ts, a route's path is matched like that of a deny permission.
 * The instance's limit applies to all other paths. The lowest limit comes first, because the forms of one path may lead to several.
 */
function routeBuckets({ rateLimits }: Self): Bucket[] {
  const { routes = [], ...instance } = rateLimits?.instanceLevel ?? {}
  if (routes.length === 0) return []
  const denials = routes.map(http => ({ action: 'deny', http }) as const)
  const buckets = [...routes, ...(instance.requestsPerSecond ? [instance] : [])].map((quota, index): Bucket => {
    const policy = (judged: Judged) => {
      const matches = matchesFirst(denials, index, judged === 'plain')
      return { principals: any, permissions: typeof matches === 'object' ? [matches] : matches ? any : [{ not_rule: any[0] }] }
    }
    return { quota, policy }
  })
  return buckets.sort((a, b) => a.quota.requestsPerSecond! - b.quota.requestsPerSecond!)
}

/** The limit for all requests together. It needs no routes, so it also serves a custom listener. */
export function instanceLimitOf({ rateLimits }: Self): Json[] {
  const limit = rateLimits?.instanceLevel
  if (!limit?.requestsPerSecond) return []
  const members = { ...enforced(Math.ceil(fillMsOf(limit) / 1000)), token_bucket: tokenBucket(limit, 1) }
  return [extension('envoy.filters.http.local_ratelimit', limitType, members)]
}

function fillMsOf({ requestsPerSecond: rate = 0 }: Quota): number {
  return Math.round((1000 * Math.ceil(rate)) / rate)
}

function tokenBucket(quota: Quota, stepMs = tickMs): Json {
  const fill_interval = seconds(Math.ceil(fillMsOf(quota) / stepMs) * stepMs)
  return { max_tokens: burstOf(quota), tokens_per_fill: Math.ceil(quota.requestsPerSecond!), fill_interval }
}

function enforced(retryAfterS: number): Json {
  const always = { default_value: { numerator: 100 } }
  return {
    stat_prefix: 'rate_limits',
    filter_enabled: always,
    filter_enforced: always,
    response_headers_to_add: [{ header: { key: 'retry-after', value: String(retryAfterS) } }],
    rate_limited_as_resource_exhausted: true,
  }
}
