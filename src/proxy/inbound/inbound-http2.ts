/**
 * Handles the requests of one inbound HTTP/2 connection: authorizes them (inbound-authorizer.ts), counts them and sends them to the app,
 * which speaks HTTP/2 without TLS.
 */
import type { HttpFacts } from '../../mesh/authorize.ts'
import { RequestAttempts } from '../../mesh/balance/request-attempts.ts'
import type { SidecarBinding } from '../control/binding.ts'
import type { Outcome, Refused } from '../http1/request-handler.ts'
import type { HandledRequest, Http2RequestHandler } from '../http2/request-handler.ts'
import type { RequestFields } from '../http2/fields.ts'
import type { InboundAuthorizer, RequestAuthorization } from './inbound-authorizer.ts'
import type { Carried } from '../../wire/jwt-verifier.ts'
import type { FailureLog } from '../telemetry/failure-log.ts'
import { reportUnanswered } from './app-dialer.ts'
import type { AppHttp2Pool } from './app-pools.ts'
import { asSent, type OutsideService } from './outside-service.ts'
import { recordRequest, type DecisionLabel, type RequestTallies } from '../telemetry/metrics.ts'
import { RequestRecord, type ReadableHead, type RecordedConnection } from '../telemetry/request-record.ts'

export interface InboundHttp2Options {
  authorizer: InboundAuthorizer
  binding: () => SidecarBinding
  /** Connections to the app. */
  pool: AppHttp2Pool
  /** Takes the place of the app. */
  outside?: OutsideService | undefined
  /** The client is an isthmus proxy. */
  isIsthmusClient: boolean
  /** By decision; `none` for requests without one. */
  requests: Readonly<Record<DecisionLabel | 'none', RequestTallies>>
  failures: FailureLog
  connection: RecordedConnection
  flooded: () => void
  internalError: (error: unknown) => void
}

export class InboundHttp2 implements Http2RequestHandler {
  readonly #options: InboundHttp2Options

  constructor(options: InboundHttp2Options) {
    this.#options = options
  }

  get reportUnreached(): boolean {
    return this.#options.isIsthmusClient
  }

  open(fields: RequestFields, startedMs: number): HandledRequest {
    return new InboundRequest(fields, startedMs, this.#options)
  }

  malformed(status: number, reason: string): void {
    this.#options.connection.malformed(status, reason)
  }

  flooded(): void {
    this.#options.flooded()
  }

  internalError(error: unknown): void {
    this.#options.internalError(error)
  }
}

class InboundRequest implements HandledRequest, RequestAuthorization {
  readonly refused: Refused | undefined
  readonly attempts = new RequestAttempts()
  readonly record: RequestRecord
  head: HttpFacts
  xfcc: string | undefined
  tokens: Carried | undefined
  decision: DecisionLabel | 'none' = 'none'
  readonly #options: InboundHttp2Options

  constructor(fields: RequestFields, startedMs: number, options: InboundHttp2Options) {
    this.#options = options
    this.head = fields
    this.record = new RequestRecord(options.connection)
    this.record.begin(fields, startedMs)
    this.refused = options.authorizer.authorize(fields, this)
    this.record.trace()
    const { self } = options.binding().plan
    this.attempts.timeoutMs = self.localRequestTimeoutMs
    this.attempts.idleTimeoutMs = self.localIdleTimeoutMs
    const { outside } = options
    if (outside === undefined || this.refused !== undefined) return
    this.refused = outside.enter(this.attempts, fields, this.record)
    if (outside.host === undefined) return
    this.head = asSent(this.head)
    fields.authority = outside.host
  }

  connect(fresh: boolean): ReturnType<HandledRequest['connect']> {
    const { pool, outside } = this.#options
    return outside === undefined ? pool.acquire(this.attempts) : outside.upstream.connectHttp2(fresh, this.attempts)
  }

  editResponse(head: ReadableHead): void {
    this.record.responded(head)
  }

  stillAllowed(): boolean {
    return this.#options.authorizer.stillAllows(this)
  }

  allowedUntilMs(): number {
    return this.#options.authorizer.allowedUntilMs(this)
  }

  finished(outcome: Outcome): void {
    const { binding, failures, outside } = this.#options
    if (outside === undefined) this.record.end(outcome)
    else outside.leave(this.attempts, this.record, outcome)
    if (outcome.source === 'upstream') reportUnanswered(binding().plan.self, this.record, this.attempts, failures)
    this.attempts.end(outcome)
    recordRequest(this.#options.requests[this.decision], outcome)
  }
}
