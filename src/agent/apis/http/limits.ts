/** Limits of the HTTP server. Consul has no general limit for bodies. */
import { availableParallelism } from 'node:os'
import type { LocalAgent } from '../../nodes/local/local-agent.ts'
export const httpLimits = {
  /** Maximum size of one KV value (`limits.kv_max_value_size`). */
  kvValueBytes: 512 * 1024,
  /** Maximum size of one transaction (`limits.txn_max_req_len`), and its maximum number of operations. */
  txnBytes: 512 * 1024,
  txnOps: 128,
  /** Maximum size of any other request body. */
  bodyBytes: 1024 * 1024,
  /** Maximum size of the request line and headers together. */
  headerBytes: 64 * 1024,
  headerCount: 200,
  pathBytes: 8 * 1024,
  queryParams: 256,
  /** Maximum nesting depth of a JSON body. */
  jsonDepth: 64,
  /** A connection is closed if the headers, or the whole request, are not complete after this time. */
  headersTimeoutMs: 10_000,
  requestTimeoutMs: 30_000,
  keepAliveTimeoutMs: 65_000,
  /** A connection is closed if the client reads nothing of its response for this time. Streams have their own limit. */
  answerTimeoutMs: 30_000,
  /** Open connections of one client address (`limits.http_max_conns_per_client`); unix sockets are not counted. */
  connectionsPerClient: 200,
  /** A proxy's snapshot stream is closed when this many bytes are unread. The proxy reconnects and gets a full snapshot. */
  streamBufferBytes: 16 * 1024 * 1024,
  /** Responses of at least this size are compressed if the client accepts gzip. */
  gzipBytes: 1400,
  /** Default and maximum wait time of blocking queries. */
  defaultWaitMs: 5 * 60_000,
  maxWaitMs: 10 * 60_000,
} as const

/** The limits that configuration, or a test, can change. */
export type ChangeableLimits = {
  [K in 'kvValueBytes' | 'txnBytes' | 'connectionsPerClient' | 'headersTimeoutMs' | 'requestTimeoutMs' | 'answerTimeoutMs']: number
}

/**
 * Returns the extra connections allowed for a host's sidecars, which share one client address. Each sidecar has a stream and a request for
 * each worker, and twice that during a hot restart.
 */
export function proxyConnections(agent: Pick<LocalAgent, 'services'>): number {
  return [...agent.services().values()].filter(each => each.kind === 'connect-proxy').length * 4 * Math.max(4, availableParallelism())
}
