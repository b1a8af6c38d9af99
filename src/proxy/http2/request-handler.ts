/**
 * The interface between the HTTP/2 code and the handlers that authorize and route requests (inbound, outbound). A handler serves one
 * client connection. Its requests overlap, so each has its own object. Refusals, connect failures and outcomes are the same as for
 * HTTP/1.1.
 */
import type { Socket } from 'node:net'
import type { RequestAttempts } from '../../mesh/balance/request-attempts.ts'
import type { HttpConnection } from '../http1/connection.ts'
import type { ConnectFailure, Outcome, Refused } from '../http1/request-handler.ts'
import type { Carrier } from './carrier.ts'
import type { EditableResponse, RequestFields } from './fields.ts'

export interface Http2RequestHandler {
  /** The client is an isthmus proxy. Responses report to it that no app was reached (http1/app-unreached.ts). */
  readonly reportUnreached?: boolean
  /** Authorizes and routes a request with the current plan. `fields` may be edited (`remove`, `append`). */
  open(fields: RequestFields, startedMs: number): HandledRequest
  /** Called for a request that could not be parsed. The status is 0 if its stream is reset. */
  malformed?(status: number, reason: string): void
  /** Serves a client that turns out to speak HTTP/1.1. Without this method it is answered 505. */
  serveHttp1?(socket: Socket): HttpConnection
  /**
   * If true, every connection that does not start with the HTTP/2 preface goes to `serveHttp1`, so that a malformed first request is
   * answered like a later one.
   */
  readonly expectsHttp1?: boolean
  /** Called when the connection is closed because the client exceeded a limit on what it may do. */
  flooded?(): void
  /** Called when `open`, `connect` or `reauthorize` has thrown. The request is answered 500. */
  internalError(error: unknown): void
}

export interface HandledRequest {
  /** Enables the handler's `reportUnreached` for this request alone. */
  readonly reportUnreached?: boolean
  /** The refusal, if the request is not forwarded. */
  readonly refused: Refused | undefined
  /**
   * Decides about retries and timeouts. As with Envoy's route timeout, a configured timeout covers the whole response, also a stream, once
   * the request has ended. A `grpc-timeout` is between client and app, and is only forwarded.
   */
  readonly attempts: RequestAttempts
  /**
   * Returns a connection with a reserved stream for the next attempt. `fresh`: the previous attempt broke, or got a response that is
   * retried.
   */
  connect(fresh: boolean): Carrier | ConnectFailure | Promise<Carrier | ConnectFailure>
  /** Called before the final response head is forwarded. May edit it. */
  editResponse?(head: EditableResponse): void
  /** Returns the refusal if the request is no longer allowed. Called when the plan has changed. */
  reauthorize(): Refused | undefined
  /** Returns the wall-clock time at which `reauthorize` must be called even if the plan has not changed. */
  allowedUntilMs?(): number
  /** Called once. `outcome` may be stored. */
  finished(outcome: Outcome): void
}
