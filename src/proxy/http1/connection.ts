/**
 * Serves an HTTP/1.1 connection of a client. Requests are parsed, authorized and answered one at a time, in order. While a request is in
 * progress the client is not read, and at most the rest of one read is buffered.
 */
import type { Socket } from 'node:net'
import { RawSocket } from '../../lib/node-internals/raw-socket.ts'
import type { ByteStream } from '../io/byte-stream.ts'
import { copyIfShared, type SharedBufferReader } from '../../lib/node-internals/read-buffer.ts'
import type { ServedConnection } from '../io/served-connection.ts'
import { resetStream } from '../io/reset-stream.ts'
import { CR, LF } from './chars.ts'
import { TimerWheel, sharedTimers, type Watched } from '../io/timer-wheel.ts'
import { denied, type Refused, type RequestHandler, type UpstreamStream } from './request-handler.ts'
import { Exchange, type ExchangeOwner } from './exchange.ts'
import type { Http1Limits } from './limits.ts'
import type { StreamListeners } from './stream-listeners.ts'
import { GrowingBuffer } from './growing-buffer.ts'
import { bad, refusalOf } from './refusals.ts'
import { UpgradeTunnel } from './upgrade-tunnel.ts'
import { localReply } from './writer.ts'

export type { ConnectFailure, RequestHandler, Opened, Outcome, Refused, UpstreamStream } from './request-handler.ts'
export type { RequestHead, ResponseHead } from './head.ts'
export { defaultHttp1Limits, type Http1Limits } from './limits.ts'
export { TimerWheel } from '../io/timer-wheel.ts'

/** A connection that is being served. It ends with its stream. `drain` makes the next response say `connection: close`. */
export interface HttpConnection extends ServedConnection {
  /** Closes the connection and aborts its request. */
  close(): void
}

/**
 * Serves `downstream` until it ends, and handles its errors. TLS must be established. Its socket and those of the upstreams should have
 * the option `allowHalfOpen`; otherwise a half-closed tunnel loses data.
 */
export function serveHttp1(
  downstream: ByteStream,
  handler: RequestHandler,
  limits: Http1Limits,
  timers: TimerWheel = sharedTimers,
): HttpConnection {
  return new Connection(downstream, handler, limits, timers)
}

/**
 * The phases of a connection. `exchanging`: a request is in progress. `tunnelling`: bytes are forwarded after an upgrade. `lingering`:
 * the last response was sent, and further data of the client is discarded.
 */
const idle = 0
const readingHead = 1
const exchanging = 2
const tunnelling = 3
const lingering = 4
const disconnected = 5

/** Most empty lines accepted before a request line (RFC 9112 2.2). */
const maxEmptyLines = 4
/**
 * A connection that has written fewer bytes than this may close without the `lingering` phase. So few bytes leave the send buffer at once,
 * so a TCP reset cannot discard them.
 */
const unlingeredBytes = 8 * 1024

class Connection implements HttpConnection, ExchangeOwner, Watched {
  readonly stream: ByteStream
  draining = false
  private readonly handler: RequestHandler
  private readonly limits: Http1Limits
  private readonly timers: TimerWheel
  private readonly exchange: Exchange
  private readonly pending = new GrowingBuffer()
  private phase = idle
  /** Client data that cannot be handled yet: the body of the current request while its upstream is being connected, or the next request. */
  private heldData: Buffer | undefined
  private clientPaused = false
  private consuming = false
  /** The next request waits for a promise of the handler. */
  private preparing = false
  private tunnel: UpgradeTunnel | undefined
  /** When the current phase times out; 0 means never. */
  private deadline: number
  private hasMoved = true
  private movedAt = 0
  private lingered = 0
  private lingerEndsMs = 0
  /** The client has half-closed the connection, and may still be waiting for its responses. */
  private halfClosed = false
  private closesWhenIdle = false
  /** Start of the head in `pending`, and the number of empty lines before it. */
  private headAt = 0
  private emptyLines = 0

  constructor(stream: ByteStream, handler: RequestHandler, limits: Http1Limits, timers: TimerWheel) {
    this.stream = stream
    this.handler = handler
    this.limits = limits
    this.timers = timers
    this.exchange = new Exchange(this, handler, limits)
    this.deadline = this.nowMs() + limits.idleTimeoutMs
    if (!stream.closed) timers.add(this)
    const reader: ByteStream & SharedBufferReader = stream
    reader.acceptsSharedBuffer = true
    stream.on('data', (chunk: Buffer) => this.data(chunk))
    stream.on('end', () => this.ended())
    stream.on('drain', () => this.drained())
    // Errors need no handling here, because a `close` event always follows.
    stream.on('error', () => {})
    stream.on('close', () => this.closed())
  }

  /**
   * True if the client could mistake a normal close for the end of the data. The phase `disconnected` counts because it includes a stream
   * that was handed over after CONNECT.
   */
  get isUnframed(): boolean {
    return this.phase === tunnelling || this.phase === disconnected || this.exchange.isResponseUnframed
  }

  get isIdle(): boolean {
    return this.phase <= readingHead && !this.preparing
  }

  get bufferedBytes(): number {
    return this.pending.length + (this.heldData?.length ?? 0)
  }

  drain(): void {
    this.draining = true
  }

  closeWhenIdle(): void {
    this.closesWhenIdle = true
    if (this.phase === idle && !this.preparing) this.expire()
  }

  close(): void {
    if (this.tunnel === undefined) this.exchange.abort('internal', 'closed')
    else this.tunnel.close('closed')
    this.abort(false)
  }

  reauthorize(): void {
    if (this.tunnel === undefined && this.phase !== exchanging) return
    // Read the expiry before authorizing, so that a token that expires in between is noticed.
    this.exchange.allowedUntilMs = this.handler.allowedUntilMs?.() ?? Infinity
    let refusal: Refused | undefined = denied
    try {
      refusal = this.handler.reauthorize?.()
    } catch (error) {
      this.handler.internalError?.(error)
    }
    if (refusal === undefined) return
    if (this.tunnel === undefined) this.exchange.deny(refusal)
    else this.tunnel.close('denied')
  }

  nowMs(): number {
    return this.timers.clock.monotonicMs()
  }

  bytesMoved(): void {
    this.hasMoved = true
  }

  setDeadline(atMs: number): void {
    this.deadline = atMs
  }

  pauseClient(): void {
    this.clientPaused = true
    this.stream.pause()
  }

  resumeClient(): void {
    if (!this.clientPaused) return
    this.clientPaused = false
    if (this.heldData === undefined) this.stream.resume()
  }

  sendHeldData(): void {
    const heldData = this.takeHeldData()
    if (heldData === undefined) return
    this.data(heldData)
    if (this.heldData === undefined && !this.clientPaused && this.stream.isPaused()) this.stream.resume()
  }

  private data(chunk: Buffer): void {
    switch (this.phase) {
      case idle:
        this.consume(chunk, 0)
        return
      case readingHead: {
        this.pending.append(chunk, 0, chunk.length)
        const bytes = this.pending.bytes()
        this.consume(bytes, 0)
        return
      }
      case exchanging: {
        const at = this.heldData === undefined ? this.exchange.requestData(chunk, 0, chunk.length) : 0
        if (at < chunk.length) this.consume(chunk, at)
        return
      }
      case tunnelling:
        this.tunnel!.clientData(chunk)
        return
      case lingering:
        this.hasMoved = true
        this.lingered += chunk.length
        if (this.lingered > this.limits.lingerBytes) this.stream.destroy()
        return
      default:
    }
  }

  /** Handles the requests in these bytes until one has to wait for its upstream. */
  private consume(buffer: Buffer, start: number): void {
    const end = buffer.length
    let at = start
    this.consuming = true
    // No further request is handled while the client does not read its responses.
    while (at < end && (this.phase === readingHead || (this.phase === idle && !this.preparing && !this.stream.writableNeedDrain))) {
      at = this.readHead(buffer, at, end)
    }
    this.consuming = false
    if (at >= end || this.phase >= tunnelling) {
      if (at < end && this.phase === tunnelling) this.tunnel!.clientData(buffer.subarray(at))
      else if (this.halfClosed && this.phase <= readingHead) this.linger()
      else if (this.phase <= exchanging && !this.clientPaused && this.heldData === undefined && this.stream.isPaused()) this.stream.resume()
      return
    }
    const rest = buffer.subarray(at)
    this.heldData = this.heldData === undefined ? copyIfShared(rest) : Buffer.concat([this.heldData, rest])
    this.stream.pause()
  }

  private takeHeldData(): Buffer | undefined {
    const { heldData } = this
    this.heldData = undefined
    return heldData
  }

  /** Parses a request head at `start` and begins its exchange. Returns the position after the bytes used. */
  private readHead(buffer: Buffer, start: number, end: number): number {
    const { request } = this.exchange
    let at = this.phase === idle ? start : this.headAt
    if (this.phase === idle) request.begin()
    if (buffer[at] === CR) {
      at = this.skipEmptyLines(buffer, at, end)
      if (at < 0) return this.malformed(at, end)
    }
    const after = at < end && buffer[at] !== CR ? request.parse(buffer, at, end) : 0
    if (after > 0) {
      this.phase = exchanging
      this.deadline = this.emptyLines = 0
      this.hasMoved = true
      if (this.pending.length > 0) this.pending.clear()
      const prepared = this.handler.prepare?.(request)
      if (prepared === undefined) return this.exchange.begin(buffer, at, after, end)
      this.holdUntil(prepared)
      return at
    }
    if (after === bad.connect && this.handler.tunnel) return this.handOver(buffer, at, end)
    if (after < 0) return this.malformed(after, end)
    if (this.phase === idle) {
      if (at === end) return end
      this.phase = readingHead
      this.deadline = this.nowMs() + this.limits.headTimeoutMs
      this.pending.append(buffer, at, end)
      this.headAt = 0
    } else this.headAt = at
    return end
  }

  private handOver(buffer: Buffer, at: number, end: number): number {
    const { text, received } = this.exchange.request
    const { target, length } = received
    const stream = this.stream as (Socket | RawSocket) & SharedBufferReader
    this.closed()
    stream.acceptsSharedBuffer = false
    stream.pause()
    if (at + length < end) stream.unshift(copyIfShared(buffer.subarray(at + length)))
    this.handler.tunnel!(target, text)
    return end
  }

  holdUntil(prepared: Promise<unknown>): void {
    this.phase = idle
    this.preparing = true
    void prepared.then(() => {
      this.preparing = false
      this.drained()
    })
  }

  /** Answers a malformed request and closes the connection. */
  private malformed(code: number, end: number): number {
    const { status, reason } = refusalOf(code)
    this.handler.malformed?.(status, reason)
    this.stream.write(localReply(status, reason, 'connection: close\r\n', false), 'latin1')
    this.linger()
    return end
  }

  exchangeDone(keep: boolean): void {
    if (this.phase === disconnected) return
    if (!keep && this.needsNoLinger) {
      this.phase = lingering
      return void this.stream.destroy()
    }
    if (!keep || this.closesWhenIdle) return this.linger()
    this.phase = idle
    this.clientPaused = false
    this.deadline = this.nowMs() + this.limits.idleTimeoutMs
    if (this.consuming) return
    const heldData = this.takeHeldData()
    if (heldData !== undefined) this.consume(heldData, 0)
    else if (this.halfClosed) this.linger()
    else if (this.stream.isPaused()) this.stream.resume()
  }

  /**
   * True if the connection can close at once: the client has announced its last request and sent nothing after its head, and the whole
   * response was written to the kernel.
   */
  private get needsNoLinger(): boolean {
    const { stream } = this
    const { keepAlive, framing } = this.exchange.request
    const isSilent = !keepAlive && framing === 'none' && !this.consuming && this.heldData === undefined
    return isSilent && stream instanceof RawSocket && stream.writableLength === 0 && stream.bytesWritten < unlingeredBytes
  }

  startTunnel(upstream: UpstreamStream, listeners: StreamListeners, rest: Buffer): void {
    this.phase = tunnelling
    this.deadline = 0
    this.hasMoved = true
    const tunnel = new UpgradeTunnel(
      this.stream,
      upstream,
      listeners,
      () => this.bytesMoved(),
      reason => {
        this.exchange.tunnelClosed(tunnel.clientBytes, tunnel.upstreamBytes, reason)
        this.tunnel = undefined
        if (this.stream.closed) this.closed()
        else this.linger()
      },
    )
    this.tunnel = tunnel
    // The plan may have changed, or a token expired, since the upgrade was requested.
    this.reauthorize()
    if (this.tunnel === undefined) return
    if (rest.length > 0) tunnel.upstreamData(rest)
    const heldData = this.takeHeldData()
    if (heldData !== undefined) tunnel.clientData(heldData)
    if (this.halfClosed) tunnel.clientEnd()
    if (this.stream.isPaused() && !upstream.stream.writableNeedDrain) this.stream.resume()
  }

  abort(hard: boolean): void {
    if (hard) resetStream(this.stream)
    else this.stream.destroy()
  }

  /**
   * Ends the connection after the last response. The client is still read for a short time, because a reset could destroy the response
   * before it is read (RFC 9112 9.6).
   */
  private linger(): void {
    if (this.phase === disconnected || this.phase === lingering) return
    this.phase = lingering
    this.exchange.dropPrivateStream()
    this.tunnel = undefined
    this.heldData = undefined
    this.pending.clear()
    this.deadline = this.nowMs() + this.limits.bodyIdleTimeoutMs
    this.stream.end(() => {
      const now = this.nowMs()
      this.deadline = now + this.limits.lingerMs
      this.lingerEndsMs = now + this.limits.lingerTotalMs
    })
    this.stream.resume()
  }

  private drained(): void {
    if (this.phase === tunnelling) this.tunnel!.clientDrain()
    else if (this.phase === exchanging) this.exchange.clientDrain()
    else if (this.phase <= readingHead) {
      const heldData = this.takeHeldData()
      if (heldData !== undefined) this.data(heldData)
    }
  }

  /**
   * Handles a half-close by the client. The client may still read (RFC 9112 9.6), so each complete request gets its response.
   * An open event stream is canceled instead: its clients leave that way, and it may never send the data that would reveal a closed socket.
   */
  private ended(): void {
    if (this.phase === tunnelling) return this.tunnel!.clientEnd()
    if (this.phase !== exchanging && this.heldData === undefined) return this.linger()
    this.halfClosed = this.hasMoved = true
    if (this.isAbandoned || this.exchange.isSendingEvents) this.stream.destroy()
    else if (this.phase === exchanging && this.exchange.hasWaited) this.exchange.probeClient()
  }

  /** True if a half-closed client is known to be gone, or if its request can never be completed. */
  private get isAbandoned(): boolean {
    return this.stream.isPeerClosed === true || (!this.exchange.hasWholeRequest && this.heldData === undefined)
  }

  private closed(): void {
    if (this.phase === disconnected) return
    const { tunnel } = this
    if (tunnel?.isEnding === true) {
      // The client's stream has closed because both directions have ended. Keep the tunnel until the upstream has accepted the last bytes.
      this.deadline = this.nowMs() + this.limits.lingerTotalMs
      return
    }
    this.phase = disconnected
    this.tunnel = undefined
    this.heldData = undefined
    this.timers.delete(this)
    this.exchange.dropPrivateStream()
    if (tunnel === undefined) this.exchange.abort('downstream', 'client-abort')
    else tunnel.close('client-abort')
  }

  check(nowMs: number): void {
    if (this.hasMoved) {
      this.hasMoved = false
      this.movedAt = nowMs
    }
    if (this.deadline > 0 && nowMs >= this.deadline) {
      this.expire()
      return
    }
    if (this.phase !== exchanging && this.phase !== tunnelling) return
    const idleMs = this.exchange.idleLimitMs
    const isIdle = idleMs > 0 && nowMs - this.movedAt >= idleMs
    if (this.timers.clock.nowMs() >= this.exchange.allowedUntilMs) this.reauthorize()
    else if (this.phase === tunnelling) {
      if (isIdle) this.tunnel?.close('timeout')
    } else if (isIdle) this.exchange.timeout()
    else if (this.halfClosed && this.isAbandoned) this.stream.destroy()
    else {
      // Probe a half-closed client only after a timer tick without traffic. The probe sends the first byte of the response early, and a
      // prompt response should arrive in one piece.
      if (this.halfClosed && nowMs > this.movedAt) this.exchange.probeClient()
      this.exchange.retryIfStranded()
    }
  }

  private expire(): void {
    const { lingerMs } = this.limits
    if (this.phase === lingering && this.lingerEndsMs > 0) {
      const endsMs = Math.min(this.movedAt + lingerMs, this.lingerEndsMs)
      // The client is still sending.
      if (this.nowMs() < endsMs) {
        this.deadline = endsMs
        return
      }
    }
    this.deadline = 0
    if (this.phase === exchanging) this.exchange.deadlinePassed()
    else if (this.phase === tunnelling) this.tunnel!.close('timeout')
    else if (this.phase === readingHead) {
      this.handler.malformed?.(408, 'head timeout')
      this.stream.write(localReply(408, 'request timeout', 'connection: close\r\n', false), 'latin1')
      this.linger()
    } else if (this.phase === idle) this.linger()
    else this.stream.destroy()
  }

  /** Skips empty lines before a request line. Stops at a CR that is the last byte. */
  private skipEmptyLines(buffer: Buffer, start: number, end: number): number {
    let at = start
    while (at < end && buffer[at] === CR) {
      if (at + 1 === end) return at
      if (buffer[at + 1] !== LF) return bad.bareCr
      if (++this.emptyLines > maxEmptyLines) return bad.requestLine
      at += 2
    }
    return at
  }
}
