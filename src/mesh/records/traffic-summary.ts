/**
 * The answer of GET /v1/isthmus/traffic: the traffic of the last seconds, the state of proxies and peers, and the present problems. In JSON each key
 * begins with a capital (`P99Ms`, `ProxyID`). Names and texts come from users and peers: show them as text.
 */
import * as z from 'zod'
import { Freshness } from '../peering/freshness.ts'
import { peeringStates } from '../peering/peering.ts'

/** Rates are per second. */
export const Rates = z.object({
  requests: z.number(),
  /** Requests with a 5xx status, the gRPC status of a server error, or without a response. */
  errors: z.number(),
  /** Requests with a 4xx status. The caller of a denied request sees it here. */
  clientErrors: z.number(),
  /** Connections accepted by a service, or opened to an upstream: all that is known of TCP. */
  connections: z.number(),
  failedConnections: z.number(),
  /** Estimated from the buckets of a histogram; null without requests. */
  p50Ms: z.number().nullable(),
  p90Ms: z.number().nullable(),
  p99Ms: z.number().nullable(),
})
export type Rates = z.infer<typeof Rates>

/** Set if the other end is in another partition of this cluster. */
const partition = z.string().optional()

/** Calls of a service to another one, measured at the caller. `peer` is empty for this cluster. */
export const UpstreamTraffic = z.object({
  service: z.string(),
  peer: z.string(),
  partition,
  ...Rates.shape,
  /** Requests that a peer or another partition denied; absent without any. */
  denied: z.number().optional(),
  /** The targets in use in place of preferred ones; absent without any. */
  failovers: z.array(z.string()).optional(),
})
export type UpstreamTraffic = z.infer<typeof UpstreamTraffic>

/** Of inbound calls. Connections are only those to TCP services, and include the failed ones. */
export const UsageRates = z.object({ ...Rates.shape, receivedBytes: z.number(), sentBytes: z.number() })
export type UsageRates = z.infer<typeof UsageRates>

/** Calls of one caller, measured at the service. An empty `service` stands for the other callers of the peer or partition. */
export const CallerTraffic = z.object({ service: z.string(), peer: z.string(), partition, ...UsageRates.shape })
export type CallerTraffic = z.infer<typeof CallerTraffic>

/** Inbound requests and TCP connections per second, for each 10 s of the last 5 minutes, oldest first. */
export const History = z.object({ calls: z.array(z.number()), errors: z.array(z.number()) })
export type History = z.infer<typeof History>

export const DeniedCaller = z.object({
  /** Empty for callers that the proxy did not count by name. */
  service: z.string(),
  peer: z.string(),
  partition,
  /** A code of `why`: `denied`, `denied-by-default`, `denied-permission`, `token-needed`, ... */
  reason: z.string(),
  rate: z.number(),
})
export type DeniedCaller = z.infer<typeof DeniedCaller>

const kind = z.enum(['sidecar', 'mesh-gateway'])

/** A service with sidecars, or the gateways of one name. The rates are of the calls that it receives. */
export const ServiceTraffic = z.object({
  service: z.string(),
  kind,
  proxies: z.number(),
  /** Those that are not `down`. */
  proxiesUp: z.number(),
  /** Those that the rates come from. */
  proxiesReporting: z.number(),
  /** Of the certificate that expires first; negative once it has; null if none is known. */
  certificateSeconds: z.number().nullable(),
  ...Rates.shape,
  /** Requests and TCP connections that intentions denied. */
  denied: z.number(),
  deniedCallers: z.array(DeniedCaller),
  /** The busiest of each peer and partition; absent without any. */
  callers: z.array(CallerTraffic).optional(),
  history: History.optional(),
  /** Only those with traffic. */
  upstreams: z.array(UpstreamTraffic),
})
export type ServiceTraffic = z.infer<typeof ServiceTraffic>

export const ProxyCondition = z.object({
  proxyId: z.string(),
  node: z.string(),
  service: z.string(),
  kind,
  /** An ingress, API or terminating gateway. Its `kind` is `sidecar`, whose rates it has. */
  isGateway: z.boolean().optional(),
  /** `down`: a check of the proxy or of its node is critical. `detached`: its checks pass, but it gets no configuration from a server. */
  state: z.enum(['up', 'down', 'detached']),
  /** A server refuses its token. Such a proxy is listed even after its node was removed. */
  isRefused: z.boolean().default(false),
  /** The agent of its node does not answer. The proxy may still serve, with the rules that it got last. */
  isAgentLost: z.boolean().default(false),
  /** Set with `isAgentLost` if the node has no agent: the proxy itself has ended, or is silent. */
  isOwnNode: z.boolean().optional(),
  /** A check of the app behind a sidecar is critical, so it gets no calls. Not in maintenance. */
  isAppDown: z.boolean().default(false),
  /** NAMESPACE/NAME of the sidecar's pod, if Kubernetes says that it is not ready. */
  unreadyPod: z.string().optional(),
  /** Processes that report. 0 also for a proxy, or an agent, of a release without reports. */
  workers: z.number(),
  certificateSeconds: z.number().nullable(),
})
export type ProxyCondition = z.infer<typeof ProxyCondition>

export const PeerCondition = z.object({
  peer: z.string(),
  state: z.enum(peeringStates),
  /** A guest has no stream and no gateways, and is never called. */
  isGuest: z.boolean().optional(),
  /** Since its last message, or its last heartbeat while the peering is not ACTIVE; null if this server has received none. */
  silentSeconds: z.number().nullable(),
  /** Round-trip time of the peer stream, while the peering is ACTIVE. */
  rttMs: z.number().optional(),
  freshness: Freshness.nullable(),
  /** Its mesh gateways, as it last told them. */
  gateways: z.number(),
  gatewaysUp: z.number(),
  /** Of the calls of this cluster's services to it. */
  ...Rates.shape,
  /** Of its calls to this cluster's services; absent without any. */
  inbound: UsageRates.optional(),
  history: History.optional(),
})
export type PeerCondition = z.infer<typeof PeerCondition>

/** Less than the warning may be the delay of a report. Calls fail from 30 minutes on. */
export const skewLimitsMs = { warning: 10_000, critical: 600_000 } as const

/** Causes come before their symptoms. */
export const problemKinds = [
  'store-failing',
  'restore-partial',
  'token-refused',
  'not-enforced',
  'clock-skew',
  'certificate-expired',
  'gateway-down',
  'guest-unserved',
  'peer-silent',
  'agent-lost',
  'proxy-down',
  'app-down',
  'plaintext-refused',
  'port-closed',
  'upstream-closed',
  'intention-missing',
  'app-slow',
  'app-failing',
  'host-rejected',
  'upstream-failing',
  'upstream-slow',
  'upstream-refusing',
  'calls-denied',
  'upstream-failover',
  'certificate-expiring',
  'certificate-source',
  'certificate-staged',
  'certificate-shared',
  'proxy-detached',
  'server-down',
  'store-member-down',
  'server-silent',
  'backup-partial',
  'entry-dormant',
  'member-mismatch',
  'drain-lost',
  'name-shared',
  'plaintext-allowed',
  'guest-refused',
] as const
export type ProblemKind = (typeof problemKinds)[number]

export const Problem = z.object({
  /** One of `problemKinds`; later releases may add more. */
  kind: z.string(),
  severity: z.enum(['critical', 'warning']),
  /** The service of this cluster and the peer that it is about; either may be empty. */
  service: z.string(),
  peer: z.string(),
  /** If it is about calls: both ends as `why` takes them, SERVICE, SERVICE@PEER or PARTITION/default/SERVICE. Else empty. */
  source: z.string(),
  destination: z.string(),
  /** What is wrong, in one sentence. */
  text: z.string(),
  /** If calls fail at a proxy: the end of `text`, which is the same for all calls with this cause. */
  cause: z.string().optional(),
  /** What to do or to look at next. */
  advice: z.string(),
})
export type Problem = z.infer<typeof Problem>

export const TrafficSummary = z.object({
  datacenter: z.string(),
  /** Absent for `default`. */
  partition: z.string().optional(),
  /** RFC 3339. */
  time: z.string(),
  windowSeconds: z.number(),
  /** Proxies report only while the summary is asked for. False until all have had the time to begin: ask again. */
  complete: z.boolean(),
  /** Critical ones first. */
  problems: z.array(Problem),
  /** Those with problems first, then the busiest. */
  services: z.array(ServiceTraffic),
  /** Gateways, and sidecars that are not `up` or whose certificate expires. With `?name=`, all proxies of these services. */
  proxies: z.array(ProxyCondition),
  peers: z.array(PeerCondition),
  /** Rows beyond `?limit=`. */
  omitted: z.object({ problems: z.number(), services: z.number(), proxies: z.number() }),
})
export type TrafficSummary = z.infer<typeof TrafficSummary>

/** A time in one unit: `0.4ms`, `1.2s`, `5m`, `71h`, `30d`. */
export function shortTime(ms: number): string {
  if (ms < 9.95) return `${ms.toFixed(1)}ms`
  if (ms < 999.5) return `${Math.round(ms)}ms`
  if (ms < 9950) return `${(ms / 1000).toFixed(1)}s`
  if (ms < 120_000) return `${Math.round(ms / 1000)}s`
  if (ms < 7_200_000) return `${Math.floor(ms / 60_000)}m`
  return ms < 360_000_000 ? `${Math.floor(ms / 3_600_000)}h` : `${Math.floor(ms / 86_400_000)}d`
}
