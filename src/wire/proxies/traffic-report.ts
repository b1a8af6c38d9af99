/**
 * The traffic report that each proxy process sends to a server while `asks.traffic` is set in its snapshot stream. A report covers the whole
 * window and replaces the previous one, so it can safely be lost, repeated or sent to another server. Unknown fields are ignored.
 */
import * as z from 'zod'
import { HookFailure } from '../cluster/notified-problems.ts'

/** A proxy sends its `TrafficReport` to this path with PUT. The response is an empty object. */
export const trafficReportPath = (proxyId: string) => `/v1/internal/isthmus/traffic/${encodeURIComponent(proxyId)}`

/** Rates are averages over about this time. */
export const trafficWindowMs = 10_000

/** A request that takes longer than this counts as slow. The value is also a bucket bound of the duration histogram. */
export const slowMs = 500

export const reportLimits = {
  upstreams: 256,
  callers: 64,
  /** The maximum number of usage rows by caller in a report. `usagePerOrigin` is the maximum for one peer or partition. */
  usage: 256,
  usagePerOrigin: 32,
  targets: 8,
  /** The most other services, and the most subsets, for which one upstream's calls are counted. */
  served: 32,
  guestRefusals: 64,
  limits: 64,
  outcomes: 320,
  buckets: 128,
  nameLength: 256,
  bytes: 512 * 1024,
  validMs: 900_000,
} as const

export const historyLimits = { points: 30, stepMs: 10_000, series: 64 } as const

export const TrafficAsk = z.object({
  everyMs: z.number().min(0).max(100_000),
  /** An id that changes when the server has dropped all stored reports. */
  round: z.string(),
})
export type TrafficAsk = z.infer<typeof TrafficAsk>

const count = z.number().min(0).max(1e12)
const name = z.string().max(reportLimits.nameLength)

/** The service at the other end of calls. `partition` is set only if that service is in another partition of this cluster. */
const otherEnd = { service: name, peer: name, partition: name.optional() }

/** The service that calls reach after routes, splits, redirects and failover. */
export const Target = z.object({ ...otherEnd, throughGateways: z.boolean().optional() })
export type Target = z.infer<typeof Target>

/** The counters behind the summary's `Rates`, as totals over the report's window. */
export const Counts = z.object({
  requests: count,
  errors: count,
  clientErrors: count,
  connections: count,
  failedConnections: count,
  /** Requests by duration, not cumulative: one number for each of `boundsMs`, and one for longer requests. Empty without requests. */
  buckets: z.array(count).max(reportLimits.buckets + 1),
})
export type Counts = z.infer<typeof Counts>

/** Why calls failed at the proxy itself: the most frequent reason of its access log. */
export const FailureCause = z.object({
  reason: name,
  /** The detail of the last call that failed for this reason. */
  detail: name,
  /** The mark of that call (mesh/failures/failure-marks.ts). */
  mark: z.object({ kind: name, at: name.optional() }).optional(),
  /** The target of the last call that failed for this reason; set only if it is in a peer or another partition. */
  target: Target.optional(),
  /** Calls that failed at the proxy, for any reason. */
  count,
})
export type FailureCause = z.infer<typeof FailureCause>

/** `Counts` with details of failures and transfers. The added fields are absent if there is nothing to report. */
export const CallCounts = Counts.extend({
  cause: FailureCause.optional(),
  /** TCP connections that the other end closed first, without sending a byte. */
  unanswered: count.optional(),
  /** TCP connections that the caller closed first, and that got neither a byte nor an orderly close. */
  abandoned: count.optional(),
  /** Requests that took over `slowMs` because they were streams, downloads or uploads. */
  transfers: count.optional(),
})
export type CallCounts = z.infer<typeof CallCounts>

/** A target that the proxy has left, or an instance of it that the proxy has ejected. */
export const AvoidedTarget = z.object({
  ...otherEnd,
  /** The target as `isthmus why` names it. */
  name,
  /** The address of the instance, or its key at a peer. Absent if the whole target is left. */
  endpoint: name.optional(),
  /** One of `avoidanceCauses`; later releases may add more. */
  cause: name,
  /** Absent if the target returns as soon as it is healthy and can be reached. */
  nextTrialMs: count.optional(),
})
export type AvoidedTarget = z.infer<typeof AvoidedTarget>

const Served = z.array(Counts.extend({ ...otherEnd, subset: name.optional() })).max(reportLimits.served)

export const UpstreamCounts = CallCounts.extend({
  ...otherEnd,
  /** Set if all calls now go to one service of a peer or of another partition. */
  target: Target.optional(),
  /** Requests that a peer or another partition denied. The caller counts them, because the denying sidecars report only to their own side. */
  deniedBy: z.array(Target.extend({ count })).max(reportLimits.targets).optional(),
  /** The failover targets currently in use, named as in `isthmus why`. */
  failovers: z.array(name).max(reportLimits.targets).optional(),
  /** The calls that went to other services, unless the upstream itself names a peer. */
  servedBy: Served.optional(),
  /** The requests that went to subsets, here or in peers. Those of peers are also in `servedBy`. */
  subsets: Served.optional(),
  avoided: z.array(AvoidedTarget).max(reportLimits.targets).optional(),
})
export type UpstreamCounts = z.infer<typeof UpstreamCounts>

/** Calls that the proxy received from one caller. An empty `service` stands for the other callers of the peer or partition. */
export const CallerCounts = Counts.extend({ ...otherEnd, receivedBytes: count, sentBytes: count })
export type CallerCounts = z.infer<typeof CallerCounts>

/** Keeps the busiest callers of each peer and partition, and merges the remaining callers of each into one row. */
export function busiestCallers<Row extends Omit<CallerCounts, 'buckets'>>(rows: readonly Row[], merge: (rest: Row[]) => Row): Row[] {
  const bytes = (row: Row) => row.receivedBytes + row.sentBytes
  const origins = new Map<string, Row[]>()
  for (const row of rows.toSorted((a, b) => b.requests - a.requests || bytes(b) - bytes(a))) {
    const key = `${row.peer}\0${row.partition ?? ''}`
    if (!origins.has(key)) origins.set(key, [])
    origins.get(key)!.push(row)
  }
  const share = Math.min(reportLimits.usagePerOrigin, Math.floor(reportLimits.usage / origins.size))
  return [...origins.values()].flatMap(all => {
    const named = all.filter(({ service }) => service !== '').slice(0, Math.max(0, share - 1))
    return named.length === all.length ? named : [...named, merge(all.filter(row => !named.includes(row)))]
  })
}

export const outcomeLimits = {
  /** This many failed calls in a row are a problem beyond the window. An app with 1% errors has them once in a million calls. */
  streak: 3,
  /** After this time without a call, the state of a problem is unknown. */
  unknownMs: 3_600_000,
  forgetMs: 7 * 86_400_000,
} as const

/** The latest calls to the app, to one upstream, or from one caller that was denied. Unlike the counts, they may precede the window. */
export const CallOutcome = z.object({
  side: z.enum(['app', 'upstream', 'caller']),
  ...otherEnd,
  /** The times since the last successful call and the last failed one. */
  succeededMs: count.optional(),
  failedMs: count.optional(),
  /** True if the failures have ended, although the window may still have them. */
  isRecovered: z.boolean().optional(),
  /** Set while the last `streak` calls have all failed: the counts of the last of them, or the reason of a denial. */
  failure: z.object({ counts: UpstreamCounts.optional(), reason: name.optional() }).optional(),
})
export type CallOutcome = z.infer<typeof CallOutcome>

export const GuestsReport = z.object({
  /**
   * The state of the certificate file that `Guests.Certificate` names. Even with a `problem`, an earlier version of the file may still be
   * usable. `settings` is the `guestSettingsKey` of the settings that this state is about; it is absent until the files were first read.
   */
  certificate: z
    .object({ settings: z.string().optional(), notAfterMs: z.number().optional(), problem: name.optional(), isUsable: z.boolean() })
    .optional(),
  /**
   * Refusals are counted for as long as their cause keeps recurring, not only within the window. `ageMs` is the time since the last refusal.
   * `isRegistered` means that the client had the key of a registered caller.
   */
  refusals: z
    .array(z.object({ guest: name, cause: name, count, ageMs: count, isRegistered: z.boolean().optional() }))
    .max(reportLimits.guestRefusals),
})
export type GuestsReport = z.infer<typeof GuestsReport>

export function guestSettingsKey(domain: string, certFile: string, keyFile: string): string {
  return JSON.stringify([domain, certFile, keyFile])
}

/** Refusals at one limit (mesh/failures/proxy-limits.ts), counted for as long as they recur. `ageMs` is the time since the last one. */
export const ReachedLimit = z.object({ limit: name, peer: name, value: count, count, ageMs: count })
export type ReachedLimit = z.infer<typeof ReachedLimit>

const rates = z.array(count).max(historyLimits.points)

export const TrafficReport = z.object({
  /** An id that distinguishes the worker processes of one proxy. */
  process: z.string().max(64),
  windowMs: z.number().min(1),
  /** Without another report within this time, the process counts as ended. */
  validMs: z.number().min(0).max(reportLimits.validMs),
  /** Time until the proxy's certificate expires, by the proxy's own clock; null if it has no certificate. */
  certificateMs: z.number().nullable(),
  /** The wall clock of the proxy. */
  nowMs: z.number().optional(),
  boundsMs: z.array(count).max(reportLimits.buckets),
  inbound: CallCounts,
  callers: z.array(CallerCounts).max(reportLimits.usage).optional(),
  upstreams: z.array(UpstreamCounts).max(reportLimits.upstreams),
  /** True if an upstream without `servedBy` has sent no call to a peer, unless it names one. */
  countsServed: z.boolean().optional(),
  /** Upstreams whose local port cannot be bound. */
  unbound: z.array(z.object(otherEnd)).max(reportLimits.upstreams).optional(),
  /** The address of `envoy_prometheus_bind_addr`, if it cannot be bound. */
  unboundMetrics: name.optional(),
  /** True while a sidecar has not tried all its ports, so that `unbound` is incomplete. */
  isBinding: z.boolean().optional(),
  /** A `HostRoute` of lib/dial/host-source.ts, or `testing`. Absent if partners reach the app without a problem. */
  appRoute: name.optional(),
  /** Recent inbound call and error rates for each peer. The row with an empty `peer` covers all callers. */
  history: z
    .array(z.object({ peer: name, calls: rates, errors: rates }))
    .max(historyLimits.series)
    .optional(),
  /** Set if the app has answered all requests for one Host with a status that suggests that it does not accept this Host. */
  refusedHost: z.object({ host: name, status: count }).optional(),
  /** True if an app that gets TLS or another Host from its sidecar has answered its last requests with 400. */
  appRefusesAll: z.boolean().optional(),
  /** Sent by every mesh gateway of a release that serves guests. */
  guests: GuestsReport.optional(),
  /** The peers with which a mesh gateway has a usable reverse session. */
  reversePeers: z.array(name).optional(),
  /** How long a mesh gateway has listened at its WAN address, as long as no connection has arrived there. */
  unreachedMs: count.optional(),
  /** The jwt-providers whose keys cannot be read, each with the time since the first failure. */
  keyFailures: z.array(z.object({ provider: name, ageMs: count, hasKeys: z.boolean() })).optional(),
  /** Why the cache of the proxy, or of its client agent, can be neither updated nor deleted. */
  staleCache: name.optional(),
  /** The open TCP connections at failover targets that new connections no longer use. `name` is the target as `isthmus why` names it. */
  remaining: z
    .array(z.object({ upstream: z.object(otherEnd), target: z.object(otherEnd), name, count }))
    .max(reportLimits.upstreams)
    .optional(),
  /** In-flight requests and open TCP connections: those of each caller, and those to each service of a peer. */
  open: z
    .array(z.object({ side: z.enum(['caller', 'upstream']), ...otherEnd, count }))
    .max(reportLimits.usage)
    .optional(),
  /** The app, or the upstreams, that have begun no response for `ageMs` although requests wait. */
  stalled: z
    .array(z.object({ upstream: z.object(otherEnd).optional(), count, ageMs: count }))
    .max(reportLimits.upstreams)
    .optional(),
  limits: z.array(ReachedLimit).max(reportLimits.limits).optional(),
  /** The memory of the proxy's host or container. */
  memoryBytes: z.number().min(0).optional(),
  outcomes: z.array(CallOutcome).max(reportLimits.outcomes).optional(),
  denied: count,
  deniedCallers: z.array(z.object({ ...otherEnd, reason: name, count })).max(reportLimits.callers),
})
export type TrafficReport = z.infer<typeof TrafficReport>

export const RefusedProxy = z.object({
  node: z.string(),
  proxyId: z.string(),
  service: z.string(),
  kind: z.enum(['sidecar', 'mesh-gateway']),
  isGateway: z.boolean().optional(),
  /** Set if the proxy is refused for its release, and not for its token (lib/version.ts). */
  isTooOld: z.boolean().optional(),
})
export type RefusedProxy = z.infer<typeof RefusedProxy>

/**
 * One server's contribution to a traffic summary: its information about proxies, each named by `proxyKey`, and about its own store and
 * clock.
 */
export const HeardProxies = z.object({
  complete: z.boolean(),
  reports: z.array(z.object({ proxy: z.string(), ageMs: z.number(), report: TrafficReport })),
  /** The proxies that have a snapshot stream from this server. */
  following: z.array(z.string()),
  /** The connected proxies that do not answer requests for reports, although they are able to. */
  silent: z.array(z.string()).optional(),
  /** The connected proxies, grouped by the capabilities of their streams. Read this with `streamCapabilities`. */
  capabilities: z.array(z.object({ names: z.array(z.string()), proxies: z.array(z.string()) })).optional(),
  /** For each proxy, the expiry time of the last certificate that this server signed for it, in ms since the epoch. */
  signed: z.array(z.tuple([z.string(), z.number()])),
  /** The proxies whose ACL token this server refuses. */
  refused: z.array(RefusedProxy).optional(),
  /** The generation of the cluster that a proxy or an agent has seen, if it is later than this server's. */
  laterGeneration: z.number().optional(),
  /** The auth methods whose keys this server cannot fetch. */
  failingAuthMethods: z.array(z.string()).optional(),
  /** The reason why this server's store refuses writes. */
  writeFailure: z.string().optional(),
  /** The data directory of this server, if it uses etcd and has no free space. */
  fullDisk: z.string().optional(),
  hookFailures: z.array(HookFailure).optional(),
  /** This server's wall clock; set only in the partition `default`. */
  clock: z.object({ node: z.string(), nowMs: z.number() }).optional(),
  /** The wall clocks of the client agents and agentless proxies that report to this server, by node. */
  nodeClocks: z.array(z.tuple([z.string(), z.number()])).optional(),
})
export type HeardProxies = z.infer<typeof HeardProxies>

export function proxyKey(node: string, proxyId: string): string {
  return `${node.toLowerCase()}\n${proxyId}`
}
