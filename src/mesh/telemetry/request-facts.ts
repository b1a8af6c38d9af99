/**
 * The facts about one finished request or TCP connection, from which access logs, spans, `tap` and the proxy's own log are built. Methods,
 * paths and header values have one character for each byte, and contain no secrets.
 */
import type { FailureMark } from '../failures/failure-marks.ts'
import type { FailureReason } from '../failures/failure-reasons.ts'

/** The reason for a failure or denial; empty if the app answered an allowed call. */
export type Reason = FailureReason | ''

export type Door = 'inbound' | 'outbound' | 'gateway'

/** Facts that many requests have in common. A string is empty if the fact is unknown. */
export interface CallFacts {
  readonly door: Door
  /** The service of the proxy. */
  readonly service: string
  /** The proxy's admin partition; absent for `default`. */
  readonly partition?: string
  /** The calling service. Like `destination`, it is written as `web` or `api@west`. */
  readonly caller: string
  readonly destination: string
  /** The target that routing selected, such as `v2.api` or `api@west`. */
  readonly target: string
  readonly route: string
  /** The Envoy cluster name of the target. */
  readonly cluster: string
  readonly endpoint: string
  /** The HTTP version. Like `method`, it is empty for TCP. */
  readonly protocol: string
  readonly method: string
  /** The HTTP status, or 0 if there was no response. */
  readonly status: number
  /** The gRPC status, or -1 if there is none. */
  readonly grpcStatus: number
  readonly decision: 'allow' | 'deny' | 'audit' | ''
  readonly intention: string
  readonly reason: Reason
  /** More about the reason, such as `ECONNREFUSED`. */
  readonly detail: string
  readonly mark?: FailureMark | undefined
  /** The response came from the next hop, not from this proxy. */
  readonly isForwarded: boolean
  readonly retried: boolean
  readonly localAddress: string
  readonly serverName: string
  readonly peerUri: string
  readonly localUri: string
}

/** Facts that differ from one request to the next. */
export interface RequestFacts {
  /** The start time on the wall clock. */
  readonly startMs: number
  readonly durationMs: number
  /** Time from the start of the request to the response headers; -1 if there was no response. */
  readonly responseMs: number
  readonly requestBytes: number
  readonly responseBytes: number
  readonly remoteAddress: string
  readonly authority: string
  /** The path as it was received. `forwardedPath` is the path that was sent on. */
  readonly path: string
  readonly forwardedPath: string
  readonly traceId: string
  /** These three methods can return secrets, so check the name with `Secrets.has` first. Pass header names in lower case. */
  requestHeader(name: string): string | undefined
  responseHeader(name: string): string | undefined
  queryParameter(name: string): string | undefined
}

/** Splits an address into host and port. The port of a unix socket is empty. */
export function addressParts(address: string): [host: string, port: string] {
  const [, host = address, port = ''] = /^\[?(.*?)\]?:(\d+)$/.exec(address) ?? []
  return [host, port]
}
