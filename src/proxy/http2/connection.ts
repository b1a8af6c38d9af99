/**
 * Serves an HTTP/2 connection of a client after the TLS handshake. Limits how many streams the client may reset, and drains and closes the
 * connection. Every stream has one exchange, which stays in `exchanges` until the stream is closed; a client therefore cannot exceed the
 * limit on concurrent requests by resetting streams.
 */
import type { Socket } from 'node:net'
import { TLSSocket } from 'node:tls'
import { ChurnSet } from '../../lib/collections/churn.ts'
import { TokenBucket } from '../../lib/time/token-bucket.ts'
import type { HttpConnection } from '../http1/connection.ts'
import { sharedTimers, type TimerWheel, type Watched } from '../io/timer-wheel.ts'
import { allowFencing } from '../io/fence.ts'
import type { ProofChannel } from '../io/proof-channel.ts'
import { windowBudget } from '../link/stream-window.ts'
import { bad, refusalOf, tlsHandshakeRecord } from '../http1/refusals.ts'
import { localReply as http1LocalReply } from '../http1/writer.ts'
import type { Http2RequestHandler } from './request-handler.ts'
import { Exchange, type ExchangeOwner } from './exchange.ts'
import { RequestFields } from './fields.ts'
import type { Http2Limits } from './limits.ts'
import { isthmusHttp2 } from './alpn.ts'
import { localReply } from './replies.ts'
import { errorCode, preface } from './wire/frames.ts'
import { Http2Session, type Head, type SessionOwner } from './wire/session.ts'
import type { Http2Stream } from './wire/stream.ts'

/** The first line of an HTTP/1.1 request, or the start of one whose target is too long. */
const requestLine = /^[A-Z]+ [^ \r\n]+(?: HTTP\/1\.[01]\r\n|$)/

/** Serves `socket` until it ends. The caller has to handle its errors. */
export function serveHttp2(
  socket: Socket,
  handler: Http2RequestHandler,
  limits: Http2Limits,
  timers: TimerWheel = sharedTimers,
): HttpConnection {
  return new Connection(socket, handler, limits, timers)
}

class Connection implements HttpConnection, SessionOwner, ExchangeOwner, Watched {
  private readonly socket: Socket
  private readonly handler: Http2RequestHandler
  private readonly limits: Http2Limits
  private readonly timers: TimerWheel
  private readonly exchanges = new ChurnSet<Exchange>()
  private readonly resets: TokenBucket
  private session: Http2Session | undefined
  private head: Buffer | undefined
  /** Set if the client speaks HTTP/1.1. */
  private http1: HttpConnection | undefined
  /** When the last stream ended. */
  private idleSinceMs: number
  private hasServed = false
  private draining = false
  /** When a draining connection stops accepting streams; 0 if it is not draining. */
  private closesMs = 0

  constructor(socket: Socket, handler: Http2RequestHandler, limits: Http2Limits, timers: TimerWheel) {
    this.socket = socket
    this.handler = handler
    this.limits = limits
    this.timers = timers
    this.resets = new TokenBucket(limits.resetBurst, limits.resetsPerSecond)
    this.idleSinceMs = this.nowMs()
    if (socket.destroyed) return
    // A client that half-closes sends no more requests. Half-open connections are only needed for tunnels.
    socket.allowHalfOpen = false
    socket.once('close', () => this.closed())
    timers.add(this)
    const { alpnProtocol } = socket as TLSSocket
    if (alpnProtocol === 'h2' || alpnProtocol === isthmusHttp2) this.start()
    else socket.on('data', this.peek)
  }

  nowMs(): number {
    return this.timers.clock.monotonicMs()
  }

  get isUnframed(): boolean {
    return this.http1?.isUnframed === true
  }

  get proofs(): ProofChannel | undefined {
    return (this.socket as TLSSocket).alpnProtocol === isthmusHttp2 ? this.session?.proofs : undefined
  }

  get isIdle(): boolean {
    return this.http1?.isIdle ?? this.exchanges.size === 0
  }

  drain(): void {
    this.draining = true
    this.http1?.drain()
    if (this.exchanges.size > 0) this.startDrain()
    // An unused connection stays open for the request that its client is about to send.
    else if (this.hasServed) this.session!.close()
  }

  closeWhenIdle(): void {
    this.http1?.closeWhenIdle?.()
    if (this.http1 === undefined && this.session === undefined) this.socket.destroy()
    else if (!this.hasServed && this.exchanges.size === 0) this.session?.close()
  }

  close(): void {
    this.http1?.close()
    this.session?.destroy(errorCode.noError)
    this.socket.destroy()
  }

  reauthorize(): void {
    this.http1?.reauthorize()
    for (const exchange of this.exchanges) exchange.reauthorize()
  }

  /** Detects the protocol from the first bytes, because ALPN selected none. */
  private readonly peek = (chunk: Buffer): void => {
    const head = this.head === undefined ? chunk : Buffer.concat([this.head, chunk])
    const length = Math.min(head.length, preface.length)
    if (head.compare(preface, 0, length, 0, length) !== 0) {
      // The bytes may be the incomplete first line of an HTTP/1.1 request.
      if (!this.handler.expectsHttp1 && head[0] !== tlsHandshakeRecord && !head.includes(10) && head.length < this.limits.targetBytes + 64)
        this.head = head
      else this.serveHttp1OrClose(head)
      return
    }
    this.head = head
    if (length < preface.length) return
    this.socket.off('data', this.peek)
    this.head = undefined
    this.start().read(head)
  }

  /**
   * Handles a client without HTTP/2 preface: serves it as HTTP/1.1 if the handler can, answers 505 if not, and closes the connection if
   * it is no HTTP at all.
   */
  private serveHttp1OrClose(head: Buffer): void {
    const { socket } = this
    socket.off('data', this.peek)
    this.timers.delete(this)
    const isHttp1 = this.handler.expectsHttp1 === true || requestLine.test(head.toString('latin1', 0, this.limits.targetBytes + 64))
    if (isHttp1 && this.handler.serveHttp1 !== undefined) {
      socket.allowHalfOpen = true
      this.http1 = this.handler.serveHttp1(socket)
      if (this.draining) this.http1.drain()
      socket.emit('data', head)
      return
    }
    if (isHttp1) {
      socket.write(http1LocalReply(505, 'this service speaks HTTP/2: use prior knowledge', 'connection: close\r\n', false), 'latin1')
    } else this.handler.malformed?.(0, refusalOf(head[0] === tlsHandshakeRecord ? bad.tls : bad.requestLine).reason)
    socket.resume()
    socket.destroySoon()
  }

  private start(): Http2Session {
    this.session = new Http2Session(this.socket, 'server', this.limits, this, this.timers.clock)
    if (this.socket instanceof TLSSocket) this.session.measureLink()
    if (this.socket instanceof TLSSocket && this.socket.alpnProtocol === isthmusHttp2) allowFencing(this.session, this.socket)
    return this.session
  }

  // Called by the session.

  request(stream: Http2Stream, head: Head, end: boolean): void {
    this.hasServed = true
    const { session, limits } = this
    // The limit also counts refused streams whose response the client has not read yet.
    if (session!.streams.size > limits.maxConcurrentStreams || session!.backlog > limits.heldBytes + windowBudget.used) {
      stream.reset(errorCode.refusedStream)
      this.countReset()
      return
    }
    const fields = new RequestFields()
    const code = fields.read(head, end, limits)
    if (code < 0) {
      this.refuse(stream, code, fields, end)
      return
    }
    if (fields.length >= 0) stream.expect(fields.length)
    const exchange = new Exchange(this, this.handler, limits, stream, fields, !end)
    stream.owner = exchange
    this.exchanges.add(exchange)
    if (this.draining) this.startDrain()
    exchange.begin()
  }

  get waitingBytes(): number {
    let bytes = 0
    for (const exchange of this.exchanges) bytes += exchange.waitingBytes
    return bytes
  }

  faulted(): void {
    this.countReset()
  }

  flooded(): void {
    this.handler.flooded?.()
  }

  closed(): void {
    this.timers.delete(this)
  }

  /** Answers a malformed request, or resets its stream. */
  private refuse(stream: Http2Stream, code: number, fields: RequestFields, end: boolean): void {
    const { status, reason } = refusalOf(code)
    this.handler.malformed?.(code === bad.malformed ? 0 : status, reason)
    if (code === bad.malformed) stream.fault(errorCode.protocolError)
    else {
      localReply(stream, fields, status, reason)
      if (!end) stream.stop()
    }
    this.countReset()
  }

  // Called by exchanges.

  ended(exchange: Exchange, reset: boolean): void {
    this.exchanges.delete(exchange)
    if (this.exchanges.size === 0) this.idleSinceMs = this.nowMs()
    if (reset) this.countReset()
  }

  /** Counts a stream that ended by a reset. Clients may cancel requests, but too many resets are an attack. */
  private countReset(): void {
    if (!this.resets.take(this.nowMs())) this.closeFlooded()
  }

  /**
   * Closes the connection of a client that reset too many streams. In-flight requests may finish, because a connection between proxies also
   * carries requests of clients that cancelled nothing.
   */
  private closeFlooded(): void {
    if (this.session === undefined || this.session.isClosed) return
    if (!this.session.closing) this.flooded()
    if (this.exchanges.size > 0) this.session.close()
    else this.session.destroy(errorCode.enhanceYourCalm)
  }

  /** Asks the client to open no more streams here. Those that are already on their way are still accepted. */
  private startDrain(): void {
    if (this.closesMs > 0 || this.session === undefined || this.session.isClosed) return
    this.closesMs = this.nowMs() + this.limits.goawayGraceMs + this.session.link.lagMs
    this.session.goaway()
  }

  check(nowMs: number): void {
    const { session, limits } = this
    if (session?.started !== true) {
      if (nowMs - this.idleSinceMs >= limits.prefaceTimeoutMs) this.socket.destroy()
      return
    }
    const isIsthmus = (this.socket as TLSSocket).alpnProtocol === isthmusHttp2
    session.link.check(nowMs, { hasStreams: true, hasInFlight: true, isIdle: false, measuresRtt: isIsthmus })
    const wallMs = this.timers.clock.nowMs()
    for (const exchange of this.exchanges) exchange.check(nowMs, wallMs)
    if (this.closesMs > 0 && nowMs >= this.closesMs) session.close()
    if (this.exchanges.size > 0) return
    const idleMs = nowMs - this.idleSinceMs
    if (session.closing) {
      // If the client may not have read all responses yet, wait for `bodyIdleTimeoutMs`, as for a stalled stream. Across a network, the
      // responses may still be in the socket's buffer, which a reset would discard.
      const mayHaveUnread = session.backlog > 0 || (this.hasServed && (isIsthmus || session.tuner.isLongLink))
      if (idleMs >= (mayHaveUnread ? limits.bodyIdleTimeoutMs : limits.lingerMs)) this.socket.destroy()
    } else if (idleMs >= limits.idleTimeoutMs) session.close()
  }
}
