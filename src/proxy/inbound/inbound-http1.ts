/** Handles the requests of one inbound HTTP/1.1 connection: authorizes them (inbound-authorizer.ts), counts them and sends them to the app. */
import { RequestAttempts } from '../../mesh/balance/request-attempts.ts'
import type { SidecarBinding } from '../control/binding.ts'
import type { RequestHandler, Opened, Outcome, Refused, UpstreamStream } from '../http1/request-handler.ts'
import type { RequestHead } from '../http1/head.ts'
import type { InboundAuthorizer, RequestAuthorization } from './inbound-authorizer.ts'
import type { FailureLog } from '../telemetry/failure-log.ts'
import { reportUnanswered } from './app-dialer.ts'
import type { AppPool } from './app-pools.ts'
import { asSent, type OutsideService } from './outside-service.ts'
import { recordRequest, type DecisionLabel, type RequestTallies } from '../telemetry/metrics.ts'
import { RequestRecord, type ReadableHead, type RecordedConnection } from '../telemetry/request-record.ts'

export interface InboundHttp1Options {
  authorizer: InboundAuthorizer
  binding: () => SidecarBinding
  /** Connections to the app. */
  pool: AppPool
  /** Takes the place of the app. */
  outside?: OutsideService | undefined
  /** The client is an isthmus proxy. */
  isIsthmusClient: boolean
  /** By decision; `none` for requests without one. */
  requests: Readonly<Record<DecisionLabel | 'none', RequestTallies>>
  failures: FailureLog
  connection: RecordedConnection
  internalError: (error: unknown) => void
}

export class InboundHttp1 implements RequestHandler {
  readonly #options: InboundHttp1Options
  readonly #attempts = new RequestAttempts()
  readonly #record: RequestRecord
  readonly #opened: Opened
  /** The current request, kept to authorize it again. The head is valid until `finished`. */
  readonly #request: RequestAuthorization = {
    head: { method: '', path: '', headers: [] },
    xfcc: undefined,
    tokens: undefined,
    decision: 'none',
  }

  constructor(options: InboundHttp1Options) {
    this.#options = options
    this.#record = this.#request.record = new RequestRecord(options.connection)
    const { pool, outside } = options
    const attempts = this.#attempts
    const connect: Opened['connect'] = outside ? fresh => outside.upstream.connect(fresh, attempts) : fresh => pool.acquire(attempts, fresh)
    const resume = (stream: UpstreamStream) =>
      outside ? outside.upstream.resume(stream, attempts) : pool.resume(stream.connection, attempts)
    this.#opened = { ok: true, connect, resume, attempts, reportUnreached: options.isIsthmusClient }
  }

  open(head: RequestHead, startedMs: number): Opened | Refused {
    this.#record.begin(head, startedMs)
    const refused = this.#options.authorizer.authorize(head, this.#request)
    this.#record.trace()
    if (refused) return refused
    this.#attempts.begin()
    const { self } = this.#options.binding().plan
    this.#attempts.timeoutMs = self.localRequestTimeoutMs
    this.#attempts.idleTimeoutMs = self.localIdleTimeoutMs
    const { outside } = this.#options
    return outside === undefined ? this.#opened : (this.#enter(outside, head) ?? this.#opened)
  }

  #enter(outside: OutsideService, head: RequestHead): Refused | undefined {
    const refused = outside.enter(this.#attempts, head, this.#record)
    if (outside.host === undefined) return refused
    this.#request.head = asSent(this.#request.head)
    head.set('host', outside.host)
    return refused
  }

  editResponse(head: ReadableHead): void {
    this.#record.responded(head)
  }

  malformed(status: number, reason: string): void {
    this.#options.connection.malformed(status, reason)
  }

  stillAllowed(): boolean {
    return this.#options.authorizer.stillAllows(this.#request)
  }

  allowedUntilMs(): number {
    return this.#options.authorizer.allowedUntilMs(this.#request)
  }

  internalError(error: unknown): void {
    this.#options.internalError(error)
  }

  finished(outcome: Outcome): void {
    const { outside } = this.#options
    if (outside === undefined) this.#record.end(outcome)
    else outside.leave(this.#attempts, this.#record, outcome)
    if (outcome.source === 'upstream')
      reportUnanswered(this.#options.binding().plan.self, this.#record, this.#attempts, this.#options.failures)
    this.#attempts.end(outcome)
    recordRequest(this.#options.requests[this.#request.decision], outcome)
    this.#request.decision = 'none'
  }
}
