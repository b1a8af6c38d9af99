/**
 * Forwards one request and its response. Nothing is sent to an upstream before the handler has allowed the request. The client gets
 * exactly one final response, or its stream is reset so that an incomplete response cannot look complete. Each side may send only as much
 * as the other one has read.
 */
import { RequestAttempts, type AttemptEnd } from '../../mesh/balance/request-attempts.ts'
import { limitFields, retriesHeader } from '../../mesh/config/header-names.ts'
import { ByteQueue } from '../io/byte-queue.ts'
import { RetryCopy } from '../io/retry-copy.ts'
import {
  denied,
  internalErrorFailure,
  internalErrorRefusal,
  type ConnectFailure,
  type Outcome,
  type Refused,
} from '../http1/request-handler.ts'
import { isAppUnreached, unreachedFields } from '../http1/app-unreached.ts'
import { InterimRate } from '../http1/interim-rate.ts'
import { resetText } from '../http1/writer.ts'
import { Attempt, type AttemptOwner } from './attempt.ts'
import type { Carrier } from './carrier.ts'
import type { HandledRequest, Http2RequestHandler } from './request-handler.ts'
import {
  editableResponse,
  outgoingResponse,
  readResponse,
  trailersOf,
  type EditableResponse,
  type RequestFields,
  type ResponseHead,
} from './fields.ts'
import type { Http2Limits } from './limits.ts'
import { grpcStatusFor, grpcStatusOf } from './grpc-status.ts'
import { localReply } from './replies.ts'
import { errorCode } from './wire/frames.ts'
import type { Head } from './wire/session.ts'
import type { EndedBy, Http2Stream, StreamOwner } from './wire/stream.ts'

/** The client connection that an exchange belongs to. */
export interface ExchangeOwner {
  nowMs(): number
  /** The client's stream has ended. `reset`: the client has reset it early or violated the protocol. */
  ended(exchange: Exchange, reset: boolean): void
}

const timeoutText = 'upstream request timeout'

/** Placeholder for a request that is not open yet. If its handler threw in `open`, it is answered 500. */
const internalErrorRequest: HandledRequest = {
  refused: internalErrorRefusal,
  attempts: new RequestAttempts(),
  connect: () => internalErrorFailure,
  reauthorize: () => undefined,
  finished: () => {},
}

export class Exchange implements StreamOwner, AttemptOwner {
  private readonly owner: ExchangeOwner
  private readonly handler: Http2RequestHandler
  private readonly limits: Http2Limits
  private readonly client: Http2Stream
  private fields: RequestFields
  private readonly hasBody: boolean
  private readonly startedAt: number
  private readonly outcome: Outcome = {
    status: 0,
    source: 'app',
    reason: 'ok',
    durationMs: 0,
    upgradeMs: 0,
    grpcStatus: -1,
    requestBytes: 0,
    responseBytes: 0,
    retried: false,
  }
  private request: HandledRequest = internalErrorRequest
  /** The current attempt. */
  private attempt: Attempt | undefined
  /** The attempt whose response is forwarded. Its stream may close before the client has read all of it. */
  private responder: Attempt | undefined
  /** When the exchange began to wait for a stream. */
  private connectingAt = 0
  /** Incremented for each attempt, to ignore a `connect` that completes too late. */
  private generation = 0
  /** The outcome was reported. Only queued data remains to be sent. */
  private isFinished = false
  private requestEnded: boolean
  private requestTrailers: string[] | undefined
  private requestSensitive: ReadonlySet<string> | undefined
  /** The final response head was sent: the app's or a local one. */
  private answered = false
  /** An app may have received an earlier attempt. */
  private mayHaveRun = false
  /** The response has a Content-Length. A response without one may be an event stream, which is silent between events. */
  private hasLength = false
  /** The upstream ended its response before the request ended. Whether it is complete is decided when the stream closes. */
  private responseEnded = false
  /** Body data that was not sent yet, or that is kept for a retry until the response begins or `replayBytes` is exceeded. */
  private readonly bufferedBody = new ByteQueue()
  private readonly copy = new RetryCopy()
  private canReplay = true
  /** Body bytes for which the client's window was reopened. */
  private grantedBytes = 0
  private interims: InterimRate | undefined
  /** When the response times out; 0 means never. */
  private deadline = 0
  /** Wall-clock time at which the request has to be authorized again. */
  private allowedUntilMs = Infinity
  private hasMoved = true
  private movedAt = 0

  constructor(
    owner: ExchangeOwner,
    handler: Http2RequestHandler,
    limits: Http2Limits,
    client: Http2Stream,
    fields: RequestFields,
    hasBody: boolean,
  ) {
    this.owner = owner
    this.handler = handler
    this.limits = limits
    this.client = client
    this.fields = fields
    this.hasBody = hasBody
    this.requestEnded = !hasBody
    this.startedAt = this.connectingAt = this.movedAt = owner.nowMs()
  }

  /** Body bytes that wait for a stream to the upstream. */
  get waitingBytes(): number {
    return this.attempt === undefined ? this.bufferedBody.length : 0
  }

  /** Authorizes the request and forwards it. */
  begin(): void {
    try {
      this.request = this.handler.open(this.fields, this.startedAt)
    } catch (error) {
      this.handler.internalError(error)
    }
    const { refused } = this.request
    if (refused?.reopenAfter) {
      this.request = internalErrorRequest
      this.fields = this.fields.unedited(this.limits)
      return void refused.reopenAfter.then(() => this.isFinished || this.begin())
    }
    this.allowedUntilMs = this.request.allowedUntilMs?.() ?? Infinity
    if (refused) {
      this.sendLocalReply(refused.status, refused.body, 'internal', refused.reason, refused.headers)
      return
    }
    if (this.requestEnded) this.requestComplete()
    this.connect(false)
  }

  /** Called when the plan has changed or a token has expired. Ends the request if it is no longer allowed. */
  reauthorize(): void {
    if (this.isFinished) return
    // Read the expiry before authorizing, so that a token that expires in between is noticed.
    this.allowedUntilMs = this.request.allowedUntilMs?.() ?? Infinity
    let refusal: Refused | undefined = denied
    try {
      refusal = this.request.reauthorize()
    } catch (error) {
      this.handler.internalError(error)
    }
    if (refusal === undefined) return
    // gRPC clients report INADEQUATE_SECURITY as PERMISSION_DENIED.
    const code = this.fields.grpc ? errorCode.inadequateSecurity : errorCode.cancel
    this.fail(refusal.status, refusal.body, 'internal', refusal.reason, code, refusal.headers)
  }

  /** Called periodically to check timeouts, with the monotonic and the wall clock. */
  check(nowMs: number, wallMs: number): void {
    if (this.hasMoved) {
      this.hasMoved = false
      this.movedAt = nowMs
    }
    if (!this.isFinished && wallMs >= this.allowedUntilMs) this.reauthorize()
    if (this.isFinished) {
      if (nowMs - this.movedAt >= this.limits.bodyIdleTimeoutMs) this.client.reset(errorCode.cancel)
    } else if (this.attempt === undefined && nowMs - this.connectingAt >= this.limits.connectionWaitMs) {
      this.fail(503, resetText('overflow'), 'upstream', 'overflow', errorCode.cancel, limitFields)
    } else if (this.isOverdue(nowMs) || this.isIdle(nowMs)) {
      this.attempt?.channel.suspect()
      if (this.requestEnded && !this.answered && this.request.attempts.hasTimeLeft(nowMs) && this.mayRetry('timeout'))
        return this.retry(true)
      if (!this.requestEnded && !this.answered) this.fail(408, 'request timeout', 'downstream', 'request-timeout', errorCode.cancel)
      else if (this.answered && this.fields.grpc && !this.client.isBlocked) this.endGrpc('timeout', timeoutText)
      else this.fail(504, timeoutText, 'upstream', 'timeout', errorCode.cancel)
    } else if (!this.answered && this.request.attempts.isStranded && this.mayRetry('broken', false)) this.retry(true)
  }

  private isOverdue(nowMs: number): boolean {
    if (this.deadline === 0 || nowMs < this.deadline) return false
    this.deadline = this.request.attempts.extendWait(this.limits.requestTimeoutMs, nowMs) || this.deadline
    return nowMs >= this.deadline
  }

  /** No data was transferred for longer than allowed. */
  private isIdle(nowMs: number): boolean {
    const isUploading = !this.requestEnded && !this.answered
    const stalls = isUploading || this.hasLength || this.client.isBlocked || this.attempt?.stream!.isBlocked === true
    const limitMs = this.request.attempts.idleLimitMs(this.limits.bodyIdleTimeoutMs, stalls)
    return limitMs > 0 && nowMs - this.movedAt >= limitMs
  }

  // Called by the client's stream.

  data(bytes: Buffer, end: boolean): void {
    this.hasMoved = true
    if (this.isFinished) {
      this.client.consumed(bytes.length)
      return
    }
    this.outcome.requestBytes += bytes.length
    if (this.canReplay && this.attempt !== undefined) this.limitBuffer()
    if (this.canReplay || this.attempt === undefined) this.bufferedBody.push(bytes)
    this.attempt?.send(bytes, end)
    if (end) this.requestEnd()
  }

  /** Handles the trailers of the request. */
  headers(head: Head): void {
    this.hasMoved = true
    if (this.isFinished) return
    this.requestTrailers = trailersOf(head)
    this.requestSensitive = head.sensitive
    if (this.requestTrailers === undefined) {
      this.client.fault(errorCode.protocolError)
      return
    }
    this.attempt?.stream!.sendTrailers(this.requestTrailers, this.requestSensitive)
    this.requestEnd()
  }

  /** Called when response bytes were sent to the client. */
  sent(length: number): void {
    this.hasMoved = true
    this.attempt?.stream!.consumed(length)
  }

  closed(code: number, by: EndedBy): void {
    if (!this.isFinished && by !== 'both') {
      this.outcome.source = 'downstream'
      this.outcome.reason = 'client-abort'
      this.finish()
    }
    // If the client did not read the whole response, the upstream stream is no longer needed.
    this.dropUpstream(isForwardable(code) ? code : errorCode.cancel)
    this.responder?.stream!.window?.close()
    const isEarlyReset = by === 'peer' && !this.answered && this.owner.nowMs() - this.startedAt < this.limits.earlyResetMs
    this.owner.ended(this, isEarlyReset || by === 'fault')
  }

  // Called by the upstream's stream.

  responseHeaders(attempt: Attempt, head: Head, end: boolean): void {
    if (this.attempt !== attempt || this.isFinished) return
    this.hasMoved = true
    try {
      if (this.answered) this.trailers(head, end)
      else this.head(attempt, head, end)
    } catch (error) {
      this.internalErrorIn(error)
    }
  }

  responseData(attempt: Attempt, bytes: Buffer, end: boolean): void {
    const { length } = bytes
    if (this.attempt !== attempt || this.isFinished) return attempt.stream!.consumed(length)
    if (!this.answered) return this.protocolError('body before its response')
    this.hasMoved = true
    this.outcome.responseBytes += length
    // Some servers, such as Node's, end a stream right before they reset it. Wait to see whether the end is real.
    const isEnd = end && this.requestEnded
    if (isEnd) this.finish()
    attempt.stream!.consumed(this.client.sendData(bytes, isEnd))
    if (!end || isEnd) return
    this.responseEnded = true
    setImmediate(() => this.attempt === attempt && this.endResponse())
  }

  requestDataSent(attempt: Attempt): void {
    if (this.attempt !== attempt) return
    this.hasMoved = true
    this.grantWindow(attempt.sentBytes)
  }

  attemptClosed(attempt: Attempt, code: number, connectionLost: boolean): void {
    if (this.attempt !== attempt) return
    this.attempt = undefined
    if (this.isFinished) return
    // A node:http2 session that is over its memory limit resets every stream with ENHANCE_YOUR_CALM but stays open, so drain the
    // connection.
    if (code === errorCode.enhanceYourCalm && !this.answered && !attempt.channel.own) attempt.channel.drain?.()
    if (this.responseEnded && code === errorCode.noError) this.endResponse()
    else if (!this.answered)
      this.attemptLost(code !== errorCode.refusedStream ? 'broken' : attempt.channel.isClosing ? 'draining' : 'refused')
    else if (connectionLost && this.fields.grpc) this.endGrpc('upstream-reset', 'the connection to the server ended')
    else
      this.fail(
        502,
        '',
        'upstream',
        'upstream-reset',
        isForwardable(code) && code !== errorCode.refusedStream ? code : errorCode.internalError,
      )
  }

  private requestComplete(): void {
    const { attempts } = this.request
    const deadline = attempts.startTimeout(this.limits.requestTimeoutMs, this.owner.nowMs())
    this.deadline = this.answered ? attempts.responseEndsMs() : deadline
  }

  private connect(fresh: boolean): void {
    const generation = ++this.generation
    let got: ReturnType<HandledRequest['connect']>
    try {
      got = this.request.connect(fresh)
    } catch (error) {
      this.handler.internalError(error)
      got = internalErrorFailure
    }
    if (!(got instanceof Promise)) {
      this.sendRequest(got)
      return
    }
    this.connectingAt = this.owner.nowMs()
    void got.then(made => {
      if (!this.isFinished && this.generation === generation) this.sendRequest(made)
      else if ('stream' in made) made.release()
    })
  }

  /** Sends the request on a reserved stream. */
  private sendRequest(got: Carrier | ConnectFailure): void {
    if (!('stream' in got)) {
      this.connectFailed(got)
      return
    }
    const attempt = new Attempt(this, got, this.fields, !this.hasBody)
    // The connection ended after it was chosen. Nothing was sent.
    if (attempt.stream === undefined) return this.attemptLost('draining')
    this.attempt = attempt
    if (this.hasBody) this.sendBufferedBody(attempt)
  }

  /** Starts another attempt. `fresh`: avoid the connection on which the last attempt failed. */
  private retry(fresh: boolean): void {
    this.outcome.retried = true
    this.dropUpstream(errorCode.cancel)
    this.interims = undefined
    if (this.requestEnded) this.deadline = this.request.attempts.attemptEndsMs(this.owner.nowMs())
    this.connect(fresh)
  }

  /** `hasEnded` is false if the server may still be processing the request. No condition of a route covers that. */
  private mayRetry(end: AttemptEnd, hasEnded = true): boolean {
    const isSafe = !this.hasBody && this.fields.idempotent
    this.mayHaveRun ||= end !== 'refused' && end !== 'draining'
    return this.request.attempts.retryAfter(end, isSafe, isSafe || (hasEnded && this.canReplay))
  }

  /** The fields that tell an isthmus client how often a failed request was retried. */
  private get retriesFields(): string[] {
    const repeats = this.handler.reportUnreached === true ? this.request.attempts.repeats : 0
    return repeats > 0 ? [retriesHeader, String(repeats)] : []
  }

  private sendBufferedBody(attempt: Attempt): void {
    for (const piece of this.bufferedBody.pieces()) attempt.send(piece, false)
    this.limitBuffer()
    if (!this.requestEnded) return
    if (this.requestTrailers !== undefined) attempt.stream!.sendTrailers(this.requestTrailers, this.requestSensitive)
    else attempt.stream!.end()
  }

  private requestEnd(): void {
    this.requestEnded = true
    this.requestComplete()
  }

  /** Reopens the client's window for bytes that the upstream has accepted. */
  private grantWindow(sentBytes: number): void {
    if (sentBytes <= this.grantedBytes) return
    this.client.consumed(sentBytes - this.grantedBytes)
    this.grantedBytes = sentBytes
  }

  private head(attempt: Attempt, head: Head, end: boolean): void {
    const response = readResponse(head)
    if (response === undefined || (response.status < 200 && end)) return this.protocolError('malformed response')
    if (response.status < 200) this.interim(response)
    else this.response(attempt, response, end)
  }

  private interim(head: ResponseHead): void {
    const verdict = (this.interims ??= new InterimRate()).add(this.limits, this.client.session.sending.room <= 0, this.owner.nowMs())
    if (verdict === 'flood') this.protocolError('too many interim responses')
    // HTTP/2 has no upgrades (RFC 9113 8.6).
    else if (head.status === 101) this.protocolError('unasked-for upgrade')
    else if (verdict === 'forward') this.client.sendHeaders(outgoingResponse(head), head.sensitive, false)
  }

  private response(attempt: Attempt, head: ResponseHead, end: boolean): void {
    const { status } = head
    const unreached = attempt.channel.own && head.unreached
    const editable = editableResponse(head)
    if (this.retriesInstead(attempt, editable, unreached)) return
    // A gRPC call that fails before its first message has its status in this header list, and no trailers.
    if (this.fields.grpc && end) this.outcome.grpcStatus = grpcStatusOf(head.fields)
    const bodiless = this.fields.method === 'HEAD' || status === 204 || status === 304
    if (!bodiless && head.length >= 0) {
      if (end && head.length > 0) return this.protocolError('malformed response')
      attempt.stream!.expect(head.length)
    }
    this.discardBuffer()
    this.outcome.status = status
    this.request.editResponse?.(editable)
    const fields = outgoingResponse(head)
    if (status >= 400 || this.outcome.grpcStatus > 0) fields.push(...this.retriesFields)
    if (unreached && this.handler.reportUnreached === true) fields.push(...unreachedFields)
    this.answered = true
    this.responder = attempt
    this.hasLength = head.length > 0
    // From here on, only a configured timeout of the whole request applies.
    if (this.requestEnded) this.deadline = this.request.attempts.responseEndsMs()
    const complete = bodiless || end
    if (complete) this.finish()
    this.client.sendHeaders(fields, head.sensitive, complete)
    if (complete) this.stopRequest()
  }

  private trailers(head: Head, end: boolean): void {
    const fields = end ? trailersOf(head) : undefined
    if (fields === undefined) return this.protocolError('malformed trailers')
    if (this.fields.grpc) this.outcome.grpcStatus = grpcStatusOf(fields)
    this.finish()
    this.client.sendTrailers(fields, head.sensitive)
    this.stopRequest()
  }

  /** Ends a gRPC call whose response has already begun. It sends the status UNAVAILABLE, which makes clients reconnect. */
  private endGrpc(reason: string, message: string): void {
    this.outcome.source = 'upstream'
    this.outcome.reason = reason
    this.outcome.grpcStatus = 14
    this.finish()
    this.dropUpstream(errorCode.cancel)
    this.client.sendTrailers(['grpc-status', '14', 'grpc-message', message], undefined)
    this.stopRequest()
  }

  private endResponse(): void {
    if (this.isFinished) return
    this.finish()
    this.client.end()
    this.stopRequest()
  }

  /** Tells the client to stop sending the request, once the response is complete (RFC 9113 8.1). */
  private stopRequest(): void {
    if (this.requestEnded) return
    this.dropUpstream(errorCode.cancel)
    this.client.stop()
  }

  private internalErrorIn(error: unknown): void {
    this.handler.internalError(error)
    this.fail(internalErrorRefusal.status, internalErrorRefusal.body, 'internal', internalErrorRefusal.reason, errorCode.internalError)
  }

  /** Handles an attempt that ended without a response: retries the request if that is safe. */
  private attemptLost(end: AttemptEnd): void {
    if (this.mayRetry(end)) this.retry(end === 'broken')
    else this.fail(503, resetText('connection termination'), 'upstream', 'upstream-reset', errorCode.internalError)
  }

  /** Answers a request that got no upstream connection. If the client is an isthmus proxy, the response reports that no app was reached. */
  private connectFailed({ status = 503, reset, body = resetText(reset) }: ConnectFailure): void {
    const told = (this.handler.reportUnreached === true || this.request.reportUnreached === true) && isAppUnreached(status, reset)
    if (told && this.mayHaveRun) this.breakOff()
    else
      this.fail(status, body, 'upstream', reset, errorCode.cancel, told ? unreachedFields : reset === 'overflow' ? limitFields : undefined)
  }

  /**
   * Resets the client's stream instead of reporting that no app was reached, because an earlier attempt may have reached one
   * (http1/app-unreached.ts).
   */
  private breakOff(): void {
    this.outcome.status = 503
    this.reset('upstream', 'upstream-reset', errorCode.internalError)
  }

  /** Returns true if this response is not forwarded, because the request is retried or its stream is reset. */
  private retriesInstead(attempt: Attempt, head: EditableResponse, unreached: boolean): boolean {
    const { attempts } = this.request
    if (unreached) {
      const isFirstReport = attempt.channel.appUnreached() || attempt.isLastResort
      if (attempts.failoverAfterUnreached(isFirstReport, this.canReplay)) {
        this.retry(false)
        return true
      }
      if (this.handler.reportUnreached === true && this.mayHaveRun) {
        this.breakOff()
        return true
      }
    }
    if (!attempts.responded(head) || !this.mayRetry('status')) return false
    this.retry(true)
    return true
  }

  private protocolError(reason: string): void {
    this.fail(502, resetText('protocol error'), 'upstream', reason, errorCode.internalError)
  }

  /** Answers the client with an error if nothing was sent yet. Otherwise, resets its stream with `code`. */
  private fail(status: number, body: string, source: Outcome['source'], reason: string, code: number, headers?: readonly string[]): void {
    if (this.answered) this.reset(source, reason, code)
    else this.sendLocalReply(status, body, source, reason, [...(headers ?? []), ...this.retriesFields])
  }

  private reset(source: Outcome['source'], reason: string, code: number): void {
    this.outcome.source = source
    this.outcome.reason = reason
    this.finish()
    this.dropUpstream(errorCode.cancel)
    this.client.reset(code)
  }

  private sendLocalReply(status: number, body: string, source: Outcome['source'], reason: string, headers?: readonly string[]): void {
    const { outcome } = this
    outcome.source = source
    outcome.reason = reason
    outcome.responseBytes = this.fields.grpc ? 0 : body.length
    if (this.fields.grpc) outcome.grpcStatus = grpcStatusFor(status)
    this.answered = true
    outcome.status = localReply(this.client, this.fields, status, body, headers)
    this.finish()
    this.dropUpstream(errorCode.cancel)
    if (!this.requestEnded) this.client.stop()
  }

  private dropUpstream(code: number): void {
    const { attempt } = this
    this.attempt = undefined
    attempt?.cancel(code)
  }

  private limitBuffer(): void {
    const { requestBytes } = this.outcome
    const fits = this.copy.growTo(requestBytes, this.attempt?.stream!.session?.account) && requestBytes <= this.limits.replayBytes
    if (!fits && !this.request.attempts.keepsLargeBody()) this.discardBuffer()
  }

  /** Discards the buffered body. The request can no longer be repeated. */
  private discardBuffer(): void {
    this.canReplay = false
    this.bufferedBody.clear()
    this.copy.release()
  }

  private finish(): void {
    if (this.isFinished) return
    this.isFinished = true
    this.discardBuffer()
    this.outcome.durationMs = this.owner.nowMs() - this.startedAt
    this.request.finished(this.outcome)
    // The rest of the body is discarded, so the client's window is reopened.
    this.grantWindow(this.outcome.requestBytes)
  }
}

/** True for the error codes that are forwarded unchanged from one side to the other. */
function isForwardable(code: number): boolean {
  return code > errorCode.noError && code <= errorCode.http11Required
}
