/**
 * Forwards one request and its response. The object is reused for all requests of a connection. The upstream stream is released for reuse
 * only if both messages ended completely and nothing followed them. The client gets exactly one final response, or its connection is
 * aborted so that an incomplete response cannot look complete. A stream that has carried connection-based authentication (NTLM, Negotiate)
 * is never released: it stays private to this client, and ends with its connection.
 */
import { isEventStream } from '../../mesh/match/http-facts.ts'
import type { ByteStream } from '../io/byte-stream.ts'
import { BodyReader } from './body.ts'
import type { AttemptEnd } from '../../mesh/balance/request-attempts.ts'
import { limitFields, retriesHeader } from '../../mesh/config/header-names.ts'
import {
  internalErrorFailure,
  internalErrorRefusal,
  type ConnectFailure,
  type Opened,
  type Outcome,
  type Refused,
  type RequestHandler,
  type UpstreamStream,
} from './request-handler.ts'
import { RequestHead, type ResponseHead } from './head.ts'
import type { Http1Limits } from './limits.ts'
import { StreamListeners, type UpstreamOwner } from './stream-listeners.ts'
import { refusalOf } from './refusals.ts'
import { ReplayBuffer } from './replay-buffer.ts'
import { ResponseRelay, type ResponseReceiver } from './response-relay.ts'
import { isAppUnreached, unreachedFields, unreachedHeader } from './app-unreached.ts'
import { sliceForWrite, localReply, resetText, writeHead } from './writer.ts'

/** The client connection that an exchange belongs to. */
export interface ExchangeOwner {
  readonly stream: ByteStream
  readonly draining: boolean
  nowMs(): number
  /** Called whenever data was transferred. */
  bytesMoved(): void
  /** Sets when `timeout` is called, by the clock of `nowMs`; 0 means never. */
  setDeadline(atMs: number): void
  /** Stops and resumes reading from the client, because of backpressure from the upstream. */
  pauseClient(): void
  resumeClient(): void
  /** Parses the current request again once the promise has resolved. */
  holdUntil(prepared: Promise<unknown>): void
  /** Passes the request data that the connection has buffered to the exchange. */
  sendHeldData(): void
  /** The response was written. `keepAlive`: the connection may be used for another request. */
  exchangeDone(keepAlive: boolean): void
  /** Connects the two streams after a 101 response; `rest` are the bytes received after it. */
  startTunnel(upstream: UpstreamStream, listeners: StreamListeners, rest: Buffer): void
  /** Closes the connection. `hard`: with a reset, because an ordinary end would look like the end of the message. */
  abort(hard: boolean): void
}

const nothing = Buffer.alloc(0)
const closeLine = 'connection: close\r\n'
const probeAtOnceMs = 20

export class Exchange implements UpstreamOwner, ResponseReceiver {
  readonly request: RequestHead
  /** Wall-clock time at which the request or its tunnel has to be authorized again. */
  allowedUntilMs = Infinity
  private readonly requestBody: BodyReader
  private readonly relay: ResponseRelay
  private readonly owner: ExchangeOwner
  private readonly handler: RequestHandler
  private readonly limits: Http1Limits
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
  private active = false
  /** Incremented for each attempt, to ignore a `connect` that completes too late. */
  private generation = 0
  private startedAt = 0
  private opened: Opened | undefined
  private upstream: UpstreamStream | undefined
  private listeners: StreamListeners | undefined
  /** The client has used connection-based authentication on the upstream stream of this attempt, in this request or an earlier one. */
  private isPrivate = false
  /** The upstream stream that this client has authenticated on, held between two of its requests. */
  private privateStream: UpstreamStream | undefined
  private sent = false
  /** An app may have received an earlier attempt. */
  private mayHaveRun = false
  private readonly replay: ReplayBuffer
  private closesConnection = false

  constructor(owner: ExchangeOwner, handler: RequestHandler, limits: Http1Limits) {
    this.owner = owner
    this.handler = handler
    this.limits = limits
    this.request = new RequestHead(limits)
    this.requestBody = new BodyReader(limits)
    this.replay = new ReplayBuffer(limits)
    this.relay = new ResponseRelay(this.request, owner.stream, this, limits)
  }

  /** Starts the exchange for the head in `request`, which was parsed from the bytes [base, at). Returns the position after the bytes used. */
  begin(buffer: Buffer, base: number, at: number, end: number): number {
    const { request, outcome } = this
    this.active = true
    this.generation++
    this.startedAt = this.owner.nowMs()
    this.requestBody.begin(request.framing, request.contentLength, true)
    this.sent = this.mayHaveRun = false
    this.replay.begin()
    this.relay.begin()
    outcome.status = outcome.requestBytes = outcome.responseBytes = 0
    outcome.source = 'app'
    outcome.reason = 'ok'
    outcome.retried = false
    this.closesConnection = !request.keepAlive
    const opened = this.authorize()
    if (!opened.ok) {
      if (opened.reopenAfter === undefined) return this.refuse(opened, buffer, at, end)
      this.active = false
      this.owner.holdUntil(opened.reopenAfter)
      return base
    }
    this.opened = opened
    this.allowedUntilMs = this.handler.allowedUntilMs?.() ?? Infinity
    if (this.requestBody.done) this.requestComplete(this.startedAt)
    const got = this.connect(false)
    if (!isPromise(got)) return this.sendRequest(got, buffer, base, at, end)
    this.awaitStream(got)
    return at
  }

  /**
   * Handles request data. Returns the position after the bytes used; the others belong to the next request, or have to wait for the
   * upstream.
   */
  requestData(buffer: Buffer, at: number, end: number): number {
    if (this.requestBody.done || !this.sent) return at
    return this.forwardRequest(buffer, at, end)
  }

  /** Ends the exchange because the client has disconnected or the connection is being closed. */
  abort(source: Outcome['source'], reason: string): void {
    if (!this.active) return
    this.outcome.source = source
    this.outcome.reason = reason
    this.outcome.responseBytes = this.relay.bytes
    this.dropUpstream()
    this.finish()
  }

  /** Closes the upstream stream that is private to this client. Call it when the client will send no more requests. */
  dropPrivateStream(): void {
    this.privateStream?.destroy()
    this.privateStream = undefined
  }

  timeout(): void {
    if (!this.active) return
    if (!this.requestBody.done && !this.relay.headDone) this.fail(408, 'request timeout', 'downstream', 'request-timeout')
    else if (!this.relay.hasData && this.opened!.attempts.hasTimeLeft(this.owner.nowMs()) && this.mayRetry('timeout')) this.retry()
    else this.fail(504, 'upstream request timeout', 'upstream', 'timeout')
  }

  deadlinePassed(): void {
    const later = this.active ? (this.opened?.attempts.extendWait(this.limits.requestTimeoutMs, this.owner.nowMs()) ?? 0) : 0
    if (later > 0) this.owner.setDeadline(later)
    else this.timeout()
  }

  /**
   * Retries the request elsewhere if its upstream connection has stalled and a retry is safe. Otherwise the request keeps waiting on that
   * connection.
   */
  retryIfStranded(): void {
    if (this.opened?.attempts.isStranded === true && !this.relay.hasData && this.mayRetry('broken', false)) this.retry()
  }

  /** Idle timeout of the exchange: how long it may go without transferring data. 0 means no limit. */
  get idleLimitMs(): number {
    const { opened, requestBody, relay, upstream, owner } = this
    if (opened === undefined) return 0
    const isUploading = !requestBody.done && !relay.headDone
    // A response without a length may be an event stream, which is silent between events.
    const isDownloading = relay.headDone && relay.head.framing === 'length'
    const stalls = isUploading || isDownloading || owner.stream.writableNeedDrain || upstream?.stream.writableNeedDrain === true
    return opened.attempts.idleLimitMs(this.limits.bodyIdleTimeoutMs, stalls)
  }

  get isResponseUnframed(): boolean {
    return this.relay.headDone && this.relay.endsWithConnection
  }

  get isSendingEvents(): boolean {
    return this.active && this.relay.headDone && isEventStream(this.relay.head)
  }

  get hasWholeRequest(): boolean {
    return this.requestBody.done
  }

  /**
   * True if the request has waited so long that a client which half-closes now has probably given up. This decides only how soon the client
   * is probed, never whether it gets its response.
   */
  get hasWaited(): boolean {
    return this.owner.nowMs() - this.startedAt > probeAtOnceMs
  }

  /**
   * Tests whether a half-closed client is still connected, by writing to it. Its stream is no longer read, so only a write reveals a reset.
   * If the client is gone, the stream fails.
   */
  probeClient(): void {
    const { stream } = this.owner
    this.relay.probeClient()
    if (stream.writable && stream.writableLength === 0) stream.write(nothing)
  }

  /** Fails the request because its permission was revoked. */
  deny({ status, body, reason, headers }: Refused): void {
    if (this.active) this.fail(status, body, 'internal', reason, headers)
  }

  clientDrain(): void {
    this.upstream?.stream.resume()
  }

  /** Asks the handler to authorize and route the request. If the handler throws, the request is answered 500 and not forwarded. */
  private authorize(): Opened | Refused {
    try {
      return this.handler.open(this.request, this.startedAt)
    } catch (error) {
      this.handler.internalError?.(error)
      return internalErrorRefusal
    }
  }

  private connect(fresh: boolean): UpstreamStream | ConnectFailure | Promise<UpstreamStream | ConnectFailure> {
    this.isPrivate = this.request.hasConnectionLogin
    try {
      return this.resumePrivateStream() ?? this.opened!.connect(fresh)
    } catch (error) {
      this.handler.internalError?.(error)
      return internalErrorFailure
    }
  }

  /**
   * Returns the upstream stream on which this client has authenticated, if it can carry this request. Otherwise closes that stream, and the
   * app will ask the client to authenticate again.
   */
  private resumePrivateStream(): UpstreamStream | undefined {
    const { privateStream } = this
    if (privateStream === undefined) return undefined
    if (!privateStream.stream.writable || this.opened!.resume?.(privateStream) !== true) {
      this.dropPrivateStream()
      return undefined
    }
    this.privateStream = undefined
    this.isPrivate = true
    return privateStream
  }

  private awaitStream(got: Promise<UpstreamStream | ConnectFailure>): void {
    const generation = this.generation
    const connected = (result: UpstreamStream | ConnectFailure): void => {
      if (this.active && this.generation === generation) {
        this.sendRequest(result, nothing, 0, 0, 0)
        if (this.active && this.sent && !this.requestBody.done) this.owner.sendHeldData()
      } else if ('stream' in result) result.destroy()
    }
    got.then(connected, (error: unknown) => {
      this.handler.internalError?.(error)
      connected(internalErrorFailure)
    })
  }

  /** Sends the head to the upstream together with the body bytes received so far. */
  private sendRequest(got: UpstreamStream | ConnectFailure, buffer: Buffer, base: number, at: number, end: number): number {
    if (!('stream' in got)) {
      const after = this.discardBody(buffer, at, end)
      if (this.active) this.connectFailed(got.status ?? 503, got.body ?? resetText(got.reset), got.reset)
      return after
    }
    const { request, requestBody } = this
    this.upstream = got
    this.listeners = StreamListeners.of(got.stream)
    this.listeners.owner = this
    if (got.stream.destroyed || !got.stream.writable || this.listeners.ended) {
      this.connectionLost()
      return at
    }
    if (!this.replay.isEmpty) {
      this.resend(got)
      return at
    }
    let position = at
    if (!requestBody.done && at < end) {
      position = requestBody.read(buffer, at, end)
      if (position < 0) return this.badBody(position, end)
    }
    const { from, to } = requestBody
    const size = position === at ? 0 : to - from
    this.outcome.requestBytes = size
    this.sent = true
    let more: boolean
    if (request.verbatim && at > base) more = got.stream.write(sliceForWrite(got.stream, buffer, base, at + size))
    else more = writeHead(got.stream, request.forwarded(), buffer, at, at + size, this.limits.coalesceBytes)
    if (!more) this.owner.pauseClient()
    if (request.framing === 'none') return position
    this.keepForReplay(buffer, at, at + size)
    return this.forwardRequest(buffer, position, end)
  }

  /** Repeats the request at another server. */
  private resend(upstream: UpstreamStream): void {
    const { stream } = upstream
    const { replay, requestBody } = this
    this.sent = true
    stream.write(this.request.forwarded(), 'latin1')
    let more = replay.send(stream)
    if (!this.mayRepeatBody) replay.forget()
    if (requestBody.done && requestBody.trailerToSend !== '') more = stream.write(requestBody.trailerToSend, 'latin1')
    // The client may have been paused because the previous server stopped reading.
    if (more) this.owner.resumeClient()
    else this.owner.pauseClient()
  }

  /** Only isthmus servers report that no app was reached. For others, a body is buffered only if the route retries it. */
  private get mayRepeatBody(): boolean {
    return this.upstream!.appUnreached !== undefined || this.opened!.attempts.hasConditions
  }

  /** Buffers a part of the body in case the request has to be repeated. */
  private keepForReplay(buffer: Buffer, from: number, to: number): void {
    const { replay, upstream, request } = this
    if (!this.mayRepeatBody) replay.forget()
    else replay.append(buffer, from, to, request.contentLength, this.opened!.attempts, upstream!.stream.account)
  }

  private forwardRequest(buffer: Buffer, start: number, end: number): number {
    const body = this.requestBody
    const { writer } = this.listeners!
    let at = start
    while (at < end && !body.done) {
      at = body.read(buffer, at, end)
      if (at < 0) return this.badBody(at, end)
      const size = body.to - body.from
      if (size === 0) continue
      this.outcome.requestBytes += size
      this.keepForReplay(buffer, body.from, body.to)
      if (!writer.write(buffer.subarray(body.from, body.to))) this.owner.pauseClient()
    }
    this.owner.bytesMoved()
    if (body.done) {
      if (body.trailerToSend !== '') this.upstream!.stream.write(body.trailerToSend, 'latin1')
      this.requestComplete(this.owner.nowMs())
    }
    return at
  }

  /** Starts the response timeout, once the whole request was received. */
  private requestComplete(nowMs: number): void {
    const { attempts } = this.opened!
    const deadline = attempts.startTimeout(this.limits.requestTimeoutMs, nowMs)
    this.owner.setDeadline(this.relay.headDone ? attempts.responseEndsMs() : deadline)
  }

  /** The client violated the framing of its body, so nothing after it can be trusted. */
  private badBody(code: number, end: number): number {
    const { reason } = refusalOf(code)
    this.fail(400, reason, 'downstream', reason)
    return end
  }

  /** Answers a refused request. The connection stays open if the whole body was received. */
  private refuse(refused: Refused, buffer: Buffer, start: number, end: number): number {
    const at = this.discardBody(buffer, start, end)
    if (this.active) this.sendLocalReply(refused.status, refused.body, 'internal', refused.reason, refused.headers)
    return at
  }

  /** Reads and discards the body bytes received so far. */
  private discardBody(buffer: Buffer, start: number, end: number): number {
    let at = start
    while (at < end && !this.requestBody.done) {
      at = this.requestBody.read(buffer, at, end)
      if (at < 0) return this.badBody(at, end)
    }
    return at
  }

  private sendLocalReply(status: number, body: string, source: Outcome['source'], reason: string, headers?: readonly string[]): void {
    const { outcome, owner } = this
    if (!this.requestBody.done || owner.draining) this.closesConnection = true
    outcome.status = status
    outcome.source = source
    outcome.reason = reason
    outcome.responseBytes = this.request.method === 'HEAD' ? 0 : body.length
    owner.stream.write(
      this.relay.unsent(localReply(status, body, this.connectionLine(), this.request.method === 'HEAD', headers)),
      'latin1',
    )
    this.finish()
    owner.exchangeDone(!this.closesConnection)
  }

  private connectionLine(): string {
    if (this.closesConnection) return closeLine
    return this.request.version === 1 ? '' : 'connection: keep-alive\r\n'
  }

  /** Answers a request that got no upstream connection. If the client is an isthmus proxy, the response reports that no app was reached. */
  private connectFailed(status: number, body: string, reason: string): void {
    const told = this.opened!.reportUnreached === true && isAppUnreached(status, reason)
    if (told && this.mayHaveRun) this.breakOff()
    else this.fail(status, body, 'upstream', reason, told ? unreachedFields : reason === 'overflow' ? limitFields : undefined)
  }

  /**
   * Aborts the client's connection instead of reporting that no app was reached, because an earlier attempt may have reached one
   * (app-unreached.ts).
   */
  private breakOff(): void {
    this.outcome.status = 503
    this.abort('upstream', 'upstream-reset')
    this.owner.abort(true)
  }

  /** Answers the client with an error if nothing was sent yet. Otherwise, aborts its connection. */
  private fail(status: number, body: string, source: Outcome['source'], reason: string, headers?: readonly string[]): void {
    this.dropUpstream()
    const resets = this.opened?.resetsOnFailure === true
    if (!this.relay.headDone && !resets) {
      this.sendLocalReply(status, body, source, reason, [...(headers ?? []), ...this.retriesFields])
      return
    }
    this.abort(source, reason)
    this.owner.abort(resets || this.relay.endsWithConnection)
  }

  /** The fields that tell an isthmus client how often a failed request was retried. */
  private get retriesFields(): string[] {
    const repeats = this.opened?.reportUnreached === true ? this.opened.attempts.repeats : 0
    return repeats > 0 ? [retriesHeader, String(repeats)] : []
  }

  private dropUpstream(): void {
    const { upstream, listeners } = this
    if (listeners !== undefined) listeners.owner = undefined
    this.upstream = this.listeners = undefined
    upstream?.destroy()
  }

  /** The upstream connection ended before the response. */
  private connectionLost(): void {
    const wasRefused = this.upstream?.stream.wasRefused === true && !this.relay.hasData
    if (wasRefused && this.opened!.attempts.retryAfter('draining', true, this.replay.isWhole)) return this.retry(false)
    // Retry even if the stream was new and not reused, because a gateway on the path may just have failed.
    if (!this.relay.hasData && this.mayRetry('broken')) return this.retry()
    const { unansweredBody = resetText('connection termination'), reportUnreached, attempts } = this.opened!
    // A gateway tells the calling sidecar that the next proxy has refused the request.
    const isRefusal = reportUnreached === true && attempts.connection?.resetsToRefuse === true
    this.fail(503, unansweredBody, 'upstream', 'upstream-reset', isRefusal ? limitFields : undefined)
  }

  /** `hasEnded` is false if the server may still be processing the request. No condition of a route covers that. */
  private mayRetry(end: AttemptEnd, hasEnded = true): boolean {
    const { request, sent } = this
    const isSafe = !sent || (request.framing === 'none' && request.idempotent)
    this.mayHaveRun ||= sent
    return this.opened!.attempts.retryAfter(end, isSafe, isSafe || (hasEnded && this.replay.isWhole))
  }

  /** Starts another attempt. `fresh`: do not reuse a pooled stream, which may have broken together with the last one. */
  private retry(fresh = true): void {
    this.dropUpstream()
    this.outcome.retried = true
    this.generation++
    this.sent = false
    this.relay.begin()
    if (this.requestBody.done) this.owner.setDeadline(this.opened!.attempts.attemptEndsMs(this.owner.nowMs()))
    const got = this.connect(fresh)
    this.awaitStream(isPromise(got) ? got : Promise.resolve(got))
  }

  discardsResponse(head: ResponseHead): boolean {
    const { upstream } = this
    const { attempts, reportUnreached } = this.opened!
    if (head.unreached && upstream!.appUnreached !== undefined) {
      if (attempts.failoverAfterUnreached(upstream!.appUnreached(), this.replay.isWhole)) {
        this.retry(false)
        return true
      }
      if (reportUnreached === true && this.mayHaveRun) {
        this.breakOff()
        return true
      }
      if (reportUnreached === true) head.append(unreachedHeader, '1')
    }
    if (attempts.responded(head) && this.mayRetry('status')) {
      this.retry()
      return true
    }
    const [name, count] = this.retriesFields
    if (name !== undefined) head.set(name, count!)
    return false
  }

  upstreamData(chunk: Buffer): void {
    this.owner.bytesMoved()
    this.relay.data(chunk, this.upstream!.stream)
  }

  beginResponse(head: ResponseHead): string {
    const { requestBody, owner, relay } = this
    if (!this.replay.isEmpty) this.replay.forget()
    // `discardsResponse` has reported the other statuses.
    if (head.status < 400) this.opened!.attempts.responded(head)
    this.handler.editResponse?.(head)
    // If the response ends before the request, the rest of the request is not read. Only this head can announce that the connection ends.
    if (!requestBody.done || relay.endsWithConnection || owner.draining) this.closesConnection = true
    this.outcome.status = head.status
    // From here on, only a configured timeout of the whole request applies.
    if (requestBody.done) this.owner.setDeadline(this.opened!.attempts.responseEndsMs())
    return this.connectionLine()
  }

  protocolSwitched(head: ResponseHead, rest: Buffer): void {
    const { upstream, listeners } = this
    if (this.request.upgrade === '' || head.upgrade === '' || !this.requestBody.done) {
      this.protocolError('unasked-for upgrade')
      return
    }
    this.opened!.attempts.responded(head)
    this.handler.editResponse?.(head)
    this.outcome.status = 101
    this.outcome.upgradeMs = this.owner.nowMs() - this.startedAt
    this.owner.stream.write(this.relay.unsent(head.forwarded(`connection: upgrade\r\nupgrade: ${head.upgrade}\r\n`)), 'latin1')
    this.upstream = this.listeners = undefined
    this.owner.startTunnel(upstream!, listeners!, rest)
  }

  protocolError(reason: string): void {
    this.fail(502, resetText('protocol error'), 'upstream', reason)
  }

  /** Records the outcome when the upgrade tunnel of this exchange has closed. */
  tunnelClosed(requestBytes: number, responseBytes: number, reason: string): void {
    this.outcome.requestBytes = requestBytes
    this.outcome.responseBytes = responseBytes
    this.outcome.reason = reason
    this.finish()
  }

  responseDone(clean: boolean): void {
    const { upstream, listeners } = this
    const { stream } = upstream!
    if (clean && this.requestBody.done && this.relay.head.keepAlive && !listeners!.ended && stream.writable) {
      listeners!.owner = undefined
      this.upstream = this.listeners = undefined
      if (stream.isPaused()) stream.resume()
      const { keepAliveSeconds } = this.relay.head
      if (!this.isPrivate) upstream!.release(keepAliveSeconds < 0 ? undefined : keepAliveSeconds)
      else if (upstream!.connection === undefined) upstream!.destroy()
      else this.privateStream = upstream
    } else this.dropUpstream()
    this.outcome.responseBytes = this.relay.bytes
    this.finish()
    this.owner.exchangeDone(!this.closesConnection)
  }

  upstreamEnd(): void {
    if (!this.relay.end()) this.upstreamClosed()
  }

  upstreamClosed(): void {
    if (this.relay.headDone) this.fail(502, '', 'upstream', 'upstream-reset')
    else this.connectionLost()
  }

  upstreamDrain(): void {
    this.owner.resumeClient()
  }

  private finish(): void {
    const { outcome } = this
    this.active = false
    this.opened = undefined
    if (!this.replay.isEmpty) this.replay.forget()
    outcome.durationMs = this.owner.nowMs() - this.startedAt
    this.handler.finished(outcome)
  }
}

function isPromise<T>(value: T | Promise<T>): value is Promise<T> {
  return typeof (value as { then?: unknown }).then === 'function'
}
