/**
 * What a process of a proxy tells a server about its traffic while `asks.traffic` of its snapshot stream is set. A report covers the whole window and
 * replaces the previous one, so it may be lost, repeated or sent to another server. Unknown members are ignored.
 */
import * as z from 'zod'

/** PUT TrafficReport -> {}. */
export const trafficReportPath = (proxyId: string) => `/v1/internal/isthmus/traffic/${encodeURIComponent(proxyId)}`

/** Rates are averages over about this time. */
export const trafficWindowMs = 10_000

/** A request that takes longer is slow. It is one of the bounds of the histogram. */
export const slowMs = 500

export const reportLimits = {
  upstreams: 256,
  callers: 64,
  /** Rows of the usage by caller: in all, and of one peer or partition. */
  usage: 256,
  usagePerOrigin: 32,
  targets: 8,
  guestRefusals: 64,
  buckets: 48,
  nameLength: 256,
  bytes: 512 * 1024,
  validMs: 900_000,
} as const

export const historyLimits = { points: 30, stepMs: 10_000, series: 64 } as const

export const TrafficAsk = z.object({
  everyMs: z.number().min(0).max(100_000),
  /** Changes when the server has forgotten all reports. */
  round: z.string(),
})
export type TrafficAsk = z.infer<typeof TrafficAsk>

const count = z.number().min(0).max(1e12)
const name = z.string().max(reportLimits.nameLength)

/** The other end of calls. `partition` is set if that is another one of this cluster. */
const otherEnd = { service: name, peer: name, partition: name.optional() }

/** The service that calls reach after routes, splits, redirects and failover. */
export const Target = z.object({ ...otherEnd, throughGateways: z.boolean().optional() })
export type Target = z.infer<typeof Target>

/** As in `Rates`, but totals of the window. */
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
  /** Of the last call with this reason. */
  detail: name,
  /** Likewise; only in a peer or another partition. */
  target: Target.optional(),
  /** Calls that failed at the proxy, for any reason. */
  count,
})
export type FailureCause = z.infer<typeof FailureCause>

/** The members that are not in `Counts` are absent if there is nothing to tell. */
export const CallCounts = Counts.extend({
  cause: FailureCause.optional(),
  /** TCP connections that the other end closed first, without sending a byte. */
  unanswered: count.optional(),
  /** Requests that took over `slowMs` because they were streams, downloads or uploads. */
  transfers: count.optional(),
})
export type CallCounts = z.infer<typeof CallCounts>

export const UpstreamCounts = CallCounts.extend({
  ...otherEnd,
  /** Set if all calls now go to one service of a peer or of another partition. */
  target: Target.optional(),
  /** Requests that a peer or another partition denied. Its sidecars report these only there. */
  deniedBy: z.array(Target.extend({ count })).max(reportLimits.targets).optional(),
  /** The targets in use in place of preferred ones, named as by `why`. */
  failovers: z.array(name).max(reportLimits.targets).optional(),
})
export type UpstreamCounts = z.infer<typeof UpstreamCounts>

/** Calls that the proxy received from one caller. An empty `service` stands for the other callers of the peer or partition. */
export const CallerCounts = Counts.extend({ ...otherEnd, receivedBytes: count, sentBytes: count })
export type CallerCounts = z.infer<typeof CallerCounts>

/** Keeps the busiest callers of each peer and partition, and merges its others into one row. */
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

export const GuestsReport = z.object({
  /** The file that `Guests.Certificate` names. Despite a `problem`, an earlier version of it may be usable. */
  certificate: z.object({ notAfterMs: z.number().optional(), problem: name.optional(), isUsable: z.boolean() }).optional(),
  /** Totals for as long as the cause has recurred, not of the window. `ageMs` is that of the last refusal. */
  refusals: z.array(z.object({ guest: name, cause: name, count, ageMs: count })).max(reportLimits.guestRefusals),
})
export type GuestsReport = z.infer<typeof GuestsReport>

const rates = z.array(count).max(historyLimits.points)

export const TrafficReport = z.object({
  /** Tells the workers of a proxy apart. */
  process: z.string().max(64),
  windowMs: z.number().min(1),
  /** Without another report within this time, the process counts as ended. */
  validMs: z.number().min(0).max(reportLimits.validMs),
  /** Until the certificate expires, by the clock of the proxy; null without one. */
  certificateMs: z.number().nullable(),
  /** The wall clock of the proxy. */
  nowMs: z.number().optional(),
  boundsMs: z.array(count).max(reportLimits.buckets),
  inbound: CallCounts,
  callers: z.array(CallerCounts).max(reportLimits.usage).optional(),
  upstreams: z.array(UpstreamCounts).max(reportLimits.upstreams),
  /** Upstreams whose local port cannot be bound. */
  unbound: z.array(z.object(otherEnd)).max(reportLimits.upstreams).optional(),
  /** As `History`: of each peer, and with an empty `peer` of all callers. */
  history: z
    .array(z.object({ peer: name, calls: rates, errors: rates }))
    .max(historyLimits.series)
    .optional(),
  /** The app has refused all requests for this Host. */
  refusedHost: z.object({ host: name, status: count }).optional(),
  /** Sent by every mesh gateway of a release that serves guests. */
  guests: GuestsReport.optional(),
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
})
export type RefusedProxy = z.infer<typeof RefusedProxy>

/** What one server knows of proxies, each by `proxyKey`, and of its own writes. */
export const HeardProxies = z.object({
  complete: z.boolean(),
  reports: z.array(z.object({ proxy: z.string(), ageMs: z.number(), report: TrafficReport })),
  /** Those with a snapshot stream from this server. */
  following: z.array(z.string()),
  /** Those of them that are of a release without `RequestNormalization`, or whose client agent is. */
  outdated: z.array(z.string()).optional(),
  envoys: z.array(z.string()).optional(),
  /** The following proxies that do not send `appSettingsHeader`. */
  lackingAppSettings: z.array(z.string()).optional(),
  /** When the last certificate that this server signed for each expires, in ms since the epoch. */
  signed: z.array(z.tuple([z.string(), z.number()])),
  /** Those whose token it refuses. */
  refused: z.array(RefusedProxy).optional(),
  /** Why its store refuses writes. */
  writeFailure: z.string().optional(),
  /** Its wall clock; only in the partition `default`. */
  clock: z.object({ node: z.string(), nowMs: z.number() }).optional(),
  /** The wall clocks of the client agents and agentless proxies that it hears, by node. */
  nodeClocks: z.array(z.tuple([z.string(), z.number()])).optional(),
})
export type HeardProxies = z.infer<typeof HeardProxies>

export function proxyKey(node: string, proxyId: string): string {
  return `${node.toLowerCase()}\n${proxyId}`
}
