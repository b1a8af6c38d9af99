/**
 * The response of GET /v1/isthmus/traffic: the traffic of the last seconds, the state of proxies and peers, and the current problems. In
 * JSON each key begins with a capital (`P99Ms`, `ProxyID`). Names and messages come from users and peers, so display them as plain text,
 * never as markup.
 */
import * as z from 'zod'
import { Freshness } from '../peering/freshness.ts'
import { peeringStates } from '../peering/peering.ts'

/** Rates are per second. */
export const Rates = z.object({
  requests: z.number(),
  /** Requests with a 5xx status, the gRPC status of a server error, or without a response. */
  errors: z.number(),
  /** Requests with a 4xx status. On the caller's side, these include denied requests. */
  clientErrors: z.number(),
  /** Connections that a service accepted, or that were opened to an upstream. TCP traffic has only connection rates. */
  connections: z.number(),
  failedConnections: z.number(),
  /** Latency percentiles, estimated from histogram buckets; null if there were no requests. */
  p50Ms: z.number().nullable(),
  p90Ms: z.number().nullable(),
  p99Ms: z.number().nullable(),
})
export type Rates = z.infer<typeof Rates>

/** Set if the other end is in another partition of this cluster. */
const partition = z.string().optional()

/** A target that callers have left, or an instance of it that they have ejected. */
export const AvoidedTraffic = z.object({
  /** The target as `isthmus why` names it. */
  target: z.string(),
  /** The target's peer; empty for this cluster. */
  peer: z.string(),
  /** The address of the instance, or its key at a peer. It is absent if the whole target is left, and empty if the token may not read it. */
  endpoint: z.string().optional(),
  /** One of `avoidanceCauses`; later releases may add more. */
  cause: z.string(),
  /** Absent if the target returns as soon as it is healthy and can be reached. */
  nextTrialSeconds: z.number().optional(),
})
export type AvoidedTraffic = z.infer<typeof AvoidedTraffic>

/** Calls of a service to another one, measured at the caller. `peer` is empty for this cluster. */
export const UpstreamTraffic = z.object({
  service: z.string(),
  peer: z.string(),
  partition,
  ...Rates.shape,
  /** Requests that a peer or another partition denied; absent without any. */
  denied: z.number().optional(),
  /** The failover targets currently in use; absent if there are none. */
  failovers: z.array(z.string()).optional(),
  /** The calls that a route, split, redirect or failover has sent to other services, here or in peers; absent if there are none. */
  servedBy: z.array(z.object({ service: z.string(), peer: z.string(), partition, ...Rates.shape })).optional(),
  /** The calls that have stayed with the named service; absent if all have. */
  direct: Rates.optional(),
  /** The requests by subset and cluster; absent if no subset got any. Those of peers are also in `servedBy`. */
  subsets: z.array(z.object({ service: z.string(), subset: z.string(), peer: z.string(), ...Rates.shape })).optional(),
  /** The left targets and ejected instances; absent if there are none. */
  avoided: z.array(AvoidedTraffic).optional(),
})
export type UpstreamTraffic = z.infer<typeof UpstreamTraffic>

/** The rates of inbound calls. Connections are counted only for TCP services, and include the failed ones. */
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
  /** A reason code of `isthmus why`, such as `denied`, `denied-by-default`, `denied-permission` or `token-needed`. */
  reason: z.string(),
  rate: z.number(),
})
export type DeniedCaller = z.infer<typeof DeniedCaller>

const kind = z.enum(['sidecar', 'mesh-gateway'])

/** A service with sidecars, or the gateways of one name. The rates are of the calls that it receives. */
export const ServiceTraffic = z.object({
  service: z.string(),
  kind,
  /** The number of registered proxies. Client-only sidecars are not counted, but their calls are in `upstreams`. */
  proxies: z.number(),
  /** The number of proxies that are not `down`. */
  proxiesUp: z.number(),
  /** The number of proxies that sent a report. The rates cover only these proxies. */
  proxiesReporting: z.number(),
  /** Seconds until the first certificate of these proxies expires; negative once it has expired, and null if none is known. */
  certificateSeconds: z.number().nullable(),
  ...Rates.shape,
  /** Requests and TCP connections that intentions denied. */
  denied: z.number(),
  deniedCallers: z.array(DeniedCaller),
  /** The busiest callers of each peer and partition; absent if there are none. */
  callers: z.array(CallerTraffic).optional(),
  history: History.optional(),
  /** The requests of partners by the subset to which a mesh gateway has routed them; absent if there are none. */
  partnerSubsets: z.array(z.object({ subset: z.string(), ...Rates.shape })).optional(),
  /** The upstreams that had traffic. */
  upstreams: z.array(UpstreamTraffic),
})
export type ServiceTraffic = z.infer<typeof ServiceTraffic>

export const ProxyCondition = z.object({
  proxyId: z.string(),
  node: z.string(),
  service: z.string(),
  kind,
  /** True for an ingress, API or terminating gateway. Such a gateway has the `kind` `sidecar` and the same rates as a sidecar. */
  isGateway: z.boolean().optional(),
  /** `down`: a check of the proxy or of its node is critical. `detached`: its checks pass, but it gets no configuration from a server. */
  state: z.enum(['up', 'down', 'detached']),
  /** True if a server refuses the proxy's ACL token. Such a proxy is listed even after its node was removed. */
  isRefused: z.boolean().default(false),
  /** Set if the proxy is refused for its release, and not for its token. */
  isTooOld: z.boolean().optional(),
  /** True if the agent of the proxy's node does not respond. The proxy may still serve, with the last rules that it received. */
  isAgentLost: z.boolean().default(false),
  /** Set together with `isAgentLost` for an agentless proxy: the proxy itself has exited or does not respond. */
  isOwnNode: z.boolean().optional(),
  /** True if the proxy is connected, but does not answer the servers. Its port may still pass a TCP check. */
  isSilent: z.boolean().optional(),
  /** True if a check of the sidecar's app is critical, so that it gets no calls. Maintenance mode does not count. */
  isAppDown: z.boolean().default(false),
  /** NAMESPACE/NAME of the sidecar's pod, if Kubernetes says that it is not ready. */
  unreadyPod: z.string().optional(),
  /** Why the cached rules of the proxy can be neither updated nor deleted. */
  staleCache: z.string().optional(),
  /** The number of processes that report. It is also 0 if the proxy or its agent runs a release without traffic reports. */
  workers: z.number(),
  certificateSeconds: z.number().nullable(),
})
export type ProxyCondition = z.infer<typeof ProxyCondition>

export const PeerCondition = z.object({
  peer: z.string(),
  state: z.enum(peeringStates),
  /** True for a guest, a partner that calls with client certificates. A guest has no peer stream and no gateways, and is never called. */
  isGuest: z.boolean().optional(),
  /** Seconds since the peer's last message, or since its last heartbeat if the peering is not ACTIVE; null if this server has received none. */
  silentSeconds: z.number().nullable(),
  /** Round-trip time of the peer stream, while the peering is ACTIVE. */
  rttMs: z.number().optional(),
  freshness: Freshness.nullable(),
  /** The number of the peer's mesh gateways, as the peer last reported them. */
  gateways: z.number(),
  gatewaysUp: z.number(),
  /** The rates of calls from this cluster's services to the peer. */
  ...Rates.shape,
  /** The rates of calls from the peer to this cluster's services; absent if there are none. */
  inbound: UsageRates.optional(),
  history: History.optional(),
})
export type PeerCondition = z.infer<typeof PeerCondition>

/** Thresholds for clock skew. A skew below `warning` may be only the delay of a report. Calls fail at a skew of 30 minutes or more. */
export const skewLimitsMs = { warning: 10_000, critical: 600_000 } as const

export const Problem = z.object({
  /** One of `problemKinds`; later releases may add more. */
  kind: z.string(),
  severity: z.enum(['critical', 'warning']),
  /** The local service and the peer that the problem concerns; either may be empty. */
  service: z.string(),
  peer: z.string(),
  /**
   * For a problem with calls, both ends in the syntax of `isthmus why`: SERVICE, SERVICE@PEER or PARTITION/default/SERVICE. Otherwise empty.
   */
  source: z.string(),
  destination: z.string(),
  /** What is wrong, in one sentence. */
  text: z.string(),
  /** Identical in the problems of one peer that have the same cause, such as a lost agent. */
  cause: z.string().optional(),
  /** True if the last calls have failed, but so long ago that the present state is unknown. */
  isUnknown: z.boolean().optional(),
  /** What to do or to look at next. */
  advice: z.string(),
  /** The words of the commands in `advice` (lib/text/advice.ts). */
  commands: z.array(z.array(z.string())).optional(),
})
export type Problem = z.infer<typeof Problem>

export const TrafficSummary = z.object({
  datacenter: z.string(),
  /** The admin partition; absent for `default`. */
  partition: z.string().optional(),
  /** The time of the summary, in RFC 3339 format. */
  time: z.string(),
  windowSeconds: z.number(),
  /**
   * Proxies send traffic reports only while some client requests the summary. This field is false until all proxies have had time to start
   * reporting, and the client should retry until then.
   */
  complete: z.boolean(),
  /** True in the response to `?causes`. */
  isCauses: z.boolean().optional(),
  /** The current problems, critical ones first. */
  problems: z.array(Problem),
  /** Services with problems come first, then the busiest. */
  services: z.array(ServiceTraffic),
  /** Mesh gateways, and sidecars that are not `up` or whose certificate expires soon. With `?name=`, all proxies of the named services. */
  proxies: z.array(ProxyCondition),
  peers: z.array(PeerCondition),
  /** The number of rows left out of each list because of `?limit=`. */
  omitted: z.object({ problems: z.number(), services: z.number(), proxies: z.number() }),
})
export type TrafficSummary = z.infer<typeof TrafficSummary>

/** Formats a duration with a single unit: `0.4ms`, `1.2s`, `5m`, `71h`, `30d`. */
export function shortTime(ms: number): string {
  if (ms < 9.95) return `${ms.toFixed(1)}ms`
  if (ms < 999.5) return `${Math.round(ms)}ms`
  if (ms < 9950) return `${(ms / 1000).toFixed(1)}s`
  if (ms < 120_000) return `${Math.round(ms / 1000)}s`
  if (ms < 7_200_000) return `${Math.floor(ms / 60_000)}m`
  return ms < 360_000_000 ? `${Math.floor(ms / 3_600_000)}h` : `${Math.floor(ms / 86_400_000)}d`
}
