/**
 * What is known about one finished request or TCP connection. Access logs, spans, `tap` and the proxy's own log are all made from it.
 * Methods, paths and header values have one character for each byte, and contain no secrets (secrets.ts).
 */
import type { FailureReason } from './failure-reasons.ts'

/** Empty if the app has answered an allowed call. */
export type Reason = FailureReason | ''

export type Door = 'inbound' | 'outbound' | 'gateway'

/** Facts that many requests share. Text is empty where a fact is unknown. */
export interface CallFacts {
  readonly door: Door
  /** The service of the proxy. */
  readonly service: string
  /** That of the proxy; absent for `default`. */
  readonly partition?: string
  /** As `why` writes them: `web`, `api@west`. */
  readonly caller: string
  readonly destination: string
  /** Where routing led, such as `v2.api` or `api@west`. */
  readonly target: string
  readonly route: string
  /** Envoy's name of the target. */
  readonly cluster: string
  readonly endpoint: string
  /** Empty for TCP, like the method. */
  readonly protocol: string
  readonly method: string
  /** 0 without a response. */
  readonly status: number
  /** -1 without one. */
  readonly grpcStatus: number
  readonly decision: 'allow' | 'deny' | 'audit' | ''
  readonly intention: string
  readonly reason: Reason
  /** More about the reason, such as `ECONNREFUSED`. */
  readonly detail: string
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
  /** Wall clock. */
  readonly startMs: number
  readonly durationMs: number
  /** From the start to the head of the response; -1 without one. */
  readonly responseMs: number
  readonly requestBytes: number
  readonly responseBytes: number
  readonly remoteAddress: string
  readonly authority: string
  /** As it was received, and as it was forwarded. */
  readonly path: string
  readonly forwardedPath: string
  readonly traceId: string
  /** These three return secrets, too: ask `Secrets` first. Header names are in lower case. */
  requestHeader(name: string): string | undefined
  responseHeader(name: string): string | undefined
  queryParameter(name: string): string | undefined
}

/** Host and port of an address of the facts. The port of a unix socket is empty. */
export function addressParts(address: string): [host: string, port: string] {
  const [, host = address, port = ''] = /^\[?(.*?)\]?:(\d+)$/.exec(address) ?? []
  return [host, port]
}
