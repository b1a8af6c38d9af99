/** Limits on callers: of one intention source, of a peer, and Consul's `RateLimits` of a service. Each applies to one proxy instance; 0 means no limit. */
import * as z from 'zod'
import { pathProblem } from './entry-problems.ts'

const RateLimit = z.object({ requestsPerSecond: z.number().optional(), requestsMaxBurst: z.number().int().optional() })

/** For a tcp service, a connection counts as a request. */
export const Quota = RateLimit.extend({ maxConcurrentRequests: z.number().int().optional() })
export type Quota = z.infer<typeof Quota>

/** Limits of one peer. `peer` may be `*`, which applies to each peer without its own limits. Mesh gateways limit connections and bytes. */
export const PeerLimit = z.object({
  peer: z.string().default(''),
  ...Quota.shape,
  maxConnections: z.number().int().optional(),
  bytesPerSecond: z.number().int().optional(),
})
export type PeerLimit = z.infer<typeof PeerLimit>

const path = z.string().optional()
export const RateLimits = z.object({
  instanceLevel: RateLimit.extend({
    routes: z.array(RateLimit.extend({ pathExact: path, pathPrefix: path, pathRegex: path })).optional(),
  }).optional(),
})
export type RateLimits = z.infer<typeof RateLimits>

/** At a lower bandwidth limit, a single read would stall a peer's connections for longer than their outage tolerance. */
const minBytesPerSecond = 64_000

export function limitOfPeer(limits: readonly PeerLimit[] | undefined, peer: string): PeerLimit | undefined {
  return peer === '' ? undefined : (limits?.find(each => each.peer === peer) ?? limits?.find(each => each.peer === '*'))
}

export function burstOf({ requestsPerSecond = 0, requestsMaxBurst }: Quota): number {
  return requestsMaxBurst || Math.ceil(requestsPerSecond)
}

/** Returns the lower rate and the lower concurrency of two quotas. */
export function stricterQuota(one: Quota | undefined, other: Quota | undefined): Quota | undefined {
  if (isWithinQuota(one, other)) return one
  if (isWithinQuota(other, one)) return other
  const slower = (one!.requestsPerSecond || Infinity) <= (other!.requestsPerSecond || Infinity) ? one! : other!
  const concurrency = Math.min(one!.maxConcurrentRequests || Infinity, other!.maxConcurrentRequests || Infinity)
  return { ...slower, ...(concurrency < Infinity && { maxConcurrentRequests: concurrency }) }
}

/** True if `quota` admits no more than `bound` in any respect. */
export function isWithinQuota(quota: Quota = {}, bound: Quota = {}): boolean {
  const boundsOf = (each: Quota) => [each.requestsPerSecond, burstOf(each), each.maxConcurrentRequests].map(value => value || Infinity)
  return boundsOf(quota).every((value, at) => value <= boundsOf(bound)[at]!)
}

/** Formats limits for display. Returns an empty string if nothing is limited. */
export function quotaText(limit: Partial<PeerLimit> = {}): string {
  const { requestsPerSecond: rate, requestsMaxBurst: burst, maxConcurrentRequests: concurrent, maxConnections, bytesPerSecond } = limit
  const parts = [
    rate && rateText(rate, burst),
    concurrent && `${concurrent} concurrent`,
    maxConnections && `${maxConnections} connections`,
    bytesPerSecond && `${bytesPerSecond / 1e6} MB/s`,
  ]
  return parts.filter(Boolean).join(', ')
}

/**
 * Formats a rate in the syntax of `--rate`. It prefers the time unit in which the number of requests equals the burst, and otherwise uses
 * the shortest unit in which that number is whole.
 */
function rateText(perSecond: number, burst = 0): string {
  const counts = Object.entries({ s: 1, m: 60, h: 3600 }).map(([unit, seconds]) => ({
    unit,
    count: Number((perSecond * seconds).toPrecision(9)),
  }))
  const { unit, count } = counts.find(each => each.count === burst) ?? counts.find(each => Number.isInteger(each.count)) ?? counts[0]!
  return `${count}/${unit}${burst && burst !== count ? ` (burst ${burst})` : ''}`
}

export function quotaProblem(quota: Quota = {}): string | undefined {
  if (Object.values(quota).some(value => typeof value === 'number' && value < 0)) return 'a limit cannot be negative'
  if ((quota.requestsPerSecond || 1) < 1e-6 || Math.max(burstOf(quota), quota.requestsPerSecond ?? 0) > 1e9)
    return 'a rate must be between 0.000001 and 1000000000'
  return quota.requestsMaxBurst && !quota.requestsPerSecond ? 'RequestsMaxBurst needs RequestsPerSecond' : undefined
}

export function* peerLimitProblems(limits: readonly PeerLimit[] = []): Iterable<string> {
  const seen = new Set<string>()
  for (const [i, limit] of limits.entries()) {
    const at = `PeerLimits[${i}]`
    if (!/^(?:\*|[a-z0-9-]+)$/.test(limit.peer)) yield `${at}: Peer must be the name of a peering in lower case, or "*"`
    if (seen.has(limit.peer)) yield `${at}: ${JSON.stringify(limit.peer)} is listed more than once`
    seen.add(limit.peer)
    if ((limit.bytesPerSecond || Infinity) < minBytesPerSecond) yield `${at}: BytesPerSecond must be at least ${minBytesPerSecond}`
    const problem = quotaProblem(limit)
    if (problem !== undefined) yield `${at}: ${problem}`
  }
}

export function* rateLimitProblems({ instanceLevel }: RateLimits = {}): Iterable<string> {
  const problem = quotaProblem(instanceLevel)
  if (problem !== undefined) yield `RateLimits.InstanceLevel: ${problem}`
  for (const [i, route] of (instanceLevel?.routes ?? []).entries()) {
    const at = `RateLimits.InstanceLevel.Routes[${i}]`
    if ([route.pathExact, route.pathPrefix, route.pathRegex].filter(Boolean).length !== 1)
      yield `${at}: set exactly one of PathExact, PathPrefix and PathRegex`
    const ofRoute = route.requestsPerSecond ? (quotaProblem(route) ?? pathProblem(route)) : 'RequestsPerSecond is required'
    if (ofRoute !== undefined) yield `${at}: ${ofRoute}`
  }
}

export function limitsBandwidth(limits: readonly PeerLimit[] | undefined, peer: string): boolean {
  return Boolean(limitOfPeer(limits, peer)?.bytesPerSecond)
}
