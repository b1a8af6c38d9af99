/**
 * The calls between a proxy and an agent that Consul does not have: the snapshot stream, signing a certificate, and reporting that the
 * proxy serves. All need a token that may write the proxy's service. They are about a proxy on the agent's own node, or on the node that the
 * query names.
 */
import * as z from 'zod'
import { peerWays } from '../../mesh/peering/peer-way.ts'
import { withMeta } from '../../lib/shape.ts'

/** Query parameter with the node of the proxy. */
export const proxyNode = 'proxy-node'

/**
 * Header in a snapshot request, with the revision of the snapshot in use. A server that is behind that revision must catch up first, or it
 * would undo restrictions.
 */
export const heldRevisionHeader = 'x-isthmus-held-revision'

/** Header in the snapshot request of a proxy that answers `asks.confirm`. Its value identifies the proxy's process. */
export const confirmsHeader = 'x-isthmus-confirms'
/** Suffix of a confirmation's `ask`: the change is in force, but a restart may bring back older rules from a cache. */
export const staleCacheSuffix = '.stale'
/** A client agent that relays a snapshot request sends this value in `confirmsHeader`, instead of a process ID. */
export const relayedProcess = '1'

/** Header that a client agent sets in the snapshot request of a proxy that runs on another host. */
export const remoteProxyHeader = 'x-isthmus-remote-proxy'

/**
 * Header that a client agent adds to a proxy's snapshot and certificate requests. It holds the ACL token with which the proxy was
 * registered.
 */
export const registrationTokenHeader = 'x-isthmus-registration-token'

export const internalApi = {
  /** GET -> the lowest data format among the servers. Needs no token. */
  dataFormat: '/v1/internal/isthmus/data-format',
  /**
   * GET, chunked application/x-ndjson, one SnapshotLine a line: first all resources and a `sync`, then changes, each group ended by a
   * `sync`. 404 until the proxy is registered.
   */
  snapshot: (proxyId: string) => `/v1/internal/isthmus/snapshot/${encodeURIComponent(proxyId)}`,
  /** PUT NameChange (name-subscriptions.ts) -> {}. The resources arrive in the snapshot stream. 409 if no stream accepts the change. */
  names: (proxyId: string) => `/v1/internal/isthmus/names/${encodeURIComponent(proxyId)}`,
  /** PUT SignRequest -> SignResponse. 400 if the CSR is not for the proxy's own identity. */
  sign: (proxyId: string) => `/v1/internal/isthmus/sign/${encodeURIComponent(proxyId)}`,
  /** PUT {} -> {}. The proxy accepts connections: run its checks now instead of at their next interval. */
  serving: (proxyId: string) => `/v1/internal/isthmus/serving/${encodeURIComponent(proxyId)}`,
  /** PUT {} -> {}. The proxy is stopping, but still accepts calls. It repeats this report (mesh/routing/drain.ts). */
  stopping: (proxyId: string) => `/v1/internal/isthmus/stopping/${encodeURIComponent(proxyId)}`,
  /** PUT {} -> {}. The process has applied everything up to the `sync` line whose `asks.confirm` is `ask`. */
  confirm: (ask: string, process: string, proxyId: string) =>
    `/v1/internal/isthmus/confirm/${[ask, process, proxyId].map(each => encodeURIComponent(each)).join('/')}`,
  /** PUT DefaultCall -> {}. Reports a caller that no intention matches. A proxy sends it only if `self.reportsDefaultCalls` is set. */
  defaultCall: (proxyId: string) => `/v1/internal/isthmus/default-call/${encodeURIComponent(proxyId)}`,
  /** PUT FoundWay -> {}. A gateway reports whether it reaches a peer directly or over reverse sessions. */
  way: (proxyId: string) => `/v1/internal/isthmus/way/${encodeURIComponent(proxyId)}`,
  /** PUT MetricsPortReport -> {}. The proxy has taken a free port for its metrics. */
  metricsPort: (proxyId: string) => `/v1/internal/isthmus/metrics-port/${encodeURIComponent(proxyId)}`,
  /** PUT TapReport (mesh/telemetry/tap.ts) -> {}. 404 once the tap is closed. */
  tap: (proxyId: string) => `/v1/internal/isthmus/tap/${encodeURIComponent(proxyId)}`,
  /** PUT ProxyNodeReport (proxy-node-report.ts) -> {}. 409 if another proxy or an agent has the node. */
  proxyNode: (node: string) => `/v1/internal/isthmus/proxy-node/${encodeURIComponent(node)}`,
} as const

/** Interval at which an agentless proxy repeats its node report. */
export const proxyReportMs = 5000

/**
 * Header of the node report, with the proxy's wall clock in ms. It is not in the body, because the server skips parsing an unchanged body.
 */
export const clockHeader = 'x-isthmus-clock'

/** A node whose name has this prefix belongs to the service, so the service's token may register it. */
export function ownNodePrefix(service: string): string {
  return `${service}--`
}

/** A `sync` line is sent at least this often. */
export const snapshotHeartbeatMs = 2000

/**
 * Returns the delay until the next heartbeat. It is early, so that a busy event loop does not exceed the promised interval. Heartbeats are
 * aligned to 200 ms slots, because a process with many streams handles them much faster together.
 */
export function nextHeartbeatMs(nowMs: number): number {
  return snapshotHeartbeatMs * 0.6 - (nowMs % 200)
}

/** A call that no intention matches. `caller` is the caller's SPIFFE id. */
export const DefaultCall = z.object({
  caller: z.string().max(2048),
  /** Set by a terminating gateway: the linked service that was called. */
  service: z.string().max(1024).optional(),
})

export const FoundWay = z.object({ peer: z.string().max(64), way: z.enum(peerWays) })

export const MetricsPortReport = z.object({ port: z.number().int().min(1).max(65_535) })

export const SignRequest = z.object({
  csr: withMeta(z.string().max(16_384), { wire: 'CSR' }),
  /**
   * Set by a terminating gateway: the linked service whose identity it requests. The gateway's token must be allowed to write that service,
   * too.
   */
  service: z.string().max(1024).optional(),
  /**
   * The proxy's partition, required outside the default one. A proxy that does not send it would mistake callers from `default` for local
   * ones.
   */
  partition: z.string().max(64).optional(),
})
export const SignResponse = z.object({
  /** Leaf, then intermediates, in PEM. */
  certPem: withMeta(z.string(), { wire: 'CertPEM' }),
  spiffeId: withMeta(z.string(), { wire: 'SpiffeID' }),
  /** Milliseconds since the epoch. */
  validAfterMs: z.number(),
  validBeforeMs: z.number(),
})
export type SignResponse = z.infer<typeof SignResponse>

/** The highest generation that a proxy has seen, as `TRUST_DOMAIN GENERATION`. From it, a server learns that it was replaced. */
export const heldGenerationHeader = 'x-isthmus-held-generation'
