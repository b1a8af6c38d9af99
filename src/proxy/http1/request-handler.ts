/**
 * The interface between the HTTP/1.1 code and the handlers that authorize and route requests (inbound, outbound). A handler serves one
 * client connection. Its requests are handled one after another, so calls of `open` and `finished` alternate, and a handler may reuse its
 * objects.
 */
import type { AttemptConnection, RequestAttempts } from '../../mesh/balance/request-attempts.ts'
import type { FailureReason } from '../../mesh/failures/failure-reasons.ts'
import type { ByteStream } from '../io/byte-stream.ts'
import type { RequestHead, ResponseHead } from './head.ts'

export interface RequestHandler {
  /**
   * Called before `open`. If it returns a promise, the request waits for the promise, and `prepare` is then called again. The promise must
   * not reject.
   */
  prepare?(head: RequestHead): Promise<unknown> | undefined
  /**
   * Authorizes and routes a request with the current plan. `head` contains exactly what will be forwarded, without hop-by-hop fields. It
   * may be edited (`remove`, `append`, `set`) and is valid until `finished`.
   */
  open(head: RequestHead, startedMs: number): Opened | Refused
  /** Called before the final response head is forwarded. May edit it. */
  editResponse?(head: ResponseHead): void
  /** Returns the refusal if the current request or its tunnel is no longer allowed. Called when the plan has changed. */
  reauthorize?(): Refused | undefined
  /** Returns the wall-clock time at which `reauthorize` must be called even if the plan has not changed. */
  allowedUntilMs?(): number
  /** Called once for every `open`, also for refused requests. `outcome` is reused and must not be stored. */
  finished(outcome: Outcome): void
  /**
   * Takes over the stream after a CONNECT request. The stream is paused, and the bytes after the head were put back. Without this method,
   * CONNECT is refused.
   */
  tunnel?(authority: string, head: string): void
  /** Called for a message that could not be parsed. */
  malformed?(status: number, reason: string): void
  /** Called when `open`, `connect` or `reauthorize` has thrown. The request fails. */
  internalError?(error: unknown): void
}

export interface Opened {
  ok: true
  /**
   * Returns a stream for the next attempt; synchronously if one is available. `fresh`: the previous attempt failed, so a stream must be
   * returned on which nothing was sent yet. If it throws or rejects, the request is answered 500.
   */
  connect(fresh: boolean): UpstreamStream | ConnectFailure | Promise<UpstreamStream | ConnectFailure>
  /**
   * Called instead of `connect` if the client has authenticated on an upstream stream (NTLM, Negotiate). Returns false if the request has
   * to go elsewhere.
   */
  resume?(stream: UpstreamStream): boolean
  /** Decides about retries and timeouts. */
  attempts: RequestAttempts
  /** The client is an isthmus proxy. Responses report to it that no app was reached (app-unreached.ts). */
  reportUnreached?: boolean | undefined
  /** Replaces the body of the 503 for a connection that closes without a response. */
  unansweredBody?: string | undefined
  /**
   * If true, a failure resets the client's connection instead of sending an error response. A client that does not know of the proxy would
   * attribute such a response to the server.
   */
  resetsOnFailure?: boolean | undefined
}

export interface Refused {
  ok: false
  status: number
  /** Response body. It is text/plain, unless `headers` begins with `content-type`. */
  body: string
  /** The reason as a log states it, if that differs from the body. */
  text?: string
  /** Reason for the outcome; `ok` for a redirect. */
  reason: FailureReason | 'ok' | typeof noWebSocketsText
  /** Further response fields: names and values in turn. */
  headers?: string[]
  /**
   * Set if the refusal may be due to an update that is about to arrive. The codec then sends no response and does not call `finished`. It
   * opens the request again, as it was received, when this promise resolves. The handler must bound the total wait.
   */
  reopenAfter?: Promise<unknown> | undefined
}

/** A failed connection attempt. Without `status` and `body`, the client gets Envoy's 503 with `reset` as the reason. */
export interface ConnectFailure {
  /** The reset reason in Envoy's words: `remote connection failure`, `connection timeout`, `overflow`, … */
  reset: string
  status?: number
  body?: string
  /** See `Refused.text`. */
  text?: string
}

/**
 * A byte stream to an upstream. For each one, either `release` or `destroy` is called, once. The HTTP code keeps its listeners on a
 * released stream and destroys it if it receives data while idle, so a pool must not read from it; `close` tells that it is gone.
 */
export interface UpstreamStream {
  /** Set while the stream carries an upgrade tunnel, so that the pool resets the stream when the pool closes. */
  isUpgraded?: boolean
  stream: ByteStream
  /** The pooled connection that carries the stream. Absent if the stream carries only one request. */
  readonly connection?: AttemptConnection
  /** The stream was used before, so it may have been closed in the meantime. */
  reusable: boolean
  /**
   * Records that the server could not reach its app, and returns true unless this connection had already reported that recently. Present
   * only if the server is an isthmus proxy.
   */
  appUnreached?(): boolean
  /** Returns the stream for reuse after a complete request and response. `keepAliveSeconds`: how long the server keeps it, if known. */
  release(keepAliveSeconds?: number): void
  /** Destroys the stream. Call it whenever `release` does not apply. */
  destroy(): void
}

/**
 * How a request ended. `source` says where the response or failure came from: `app` from the upstream; `upstream` because it could not be
 * reached or failed; `internal` from this proxy, which refused the request; `downstream` because the client disconnected or violated the
 * protocol.
 */
export interface Outcome {
  /** The status that was sent, or 0. */
  status: number
  source: 'downstream' | 'upstream' | 'internal' | 'app'
  /** A constant: 'ok', 'timeout', 'client-abort', 'upstream-reset', the reason of a refusal, … */
  reason: string
  durationMs: number
  /** With the status 101: the time until that response. `durationMs` includes the tunnel after it. */
  upgradeMs: number
  /** The gRPC status of the response, or -1. */
  grpcStatus: number
  /** Body bytes on the wire. */
  requestBytes: number
  responseBytes: number
  /** There was more than one attempt. */
  retried: boolean
}

/** The response to a request that is not authorized. Its body is the same as Envoy's. */
export const denied: Refused = { ok: false, status: 403, body: 'RBAC: access denied', reason: 'denied' }

/** Answers a request whose handler has thrown, in `open` or in `connect`. */
export const internalErrorRefusal: Refused = { ok: false, status: 500, body: 'internal error', reason: 'internal-error' }
export const internalErrorFailure: ConnectFailure = { reset: 'internal error', status: 500, body: 'internal error' }

const noWebSocketsText = 'WebSockets need a service with the protocol http or tcp'
/** Answers a WebSocket to a service that speaks HTTP/2. */
export const noWebSockets: Refused = { ok: false, status: 501, body: noWebSocketsText, reason: noWebSocketsText }
