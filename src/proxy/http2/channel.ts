/**
 * A connection of a pool that speaks HTTP/2 and carries many requests, each on a stream of its own. It counts the streams that are reserved, and pings
 * a server that is silent while requests wait for it.
 */
import type { Duplex } from 'node:stream'
import { PooledConnection, type ConnectionFacts } from '../../mesh/balance/pooled-connection.ts'
import type { Carrier, CarrierStream } from './carrier.ts'
import type { RequestFields } from './fields.ts'
import type { ChannelLimits, Http2Limits } from './limits.ts'
import { isthmusHttp2 } from './alpn.ts'
import { errorCode } from './wire/frames.ts'
import { Http2Session } from './wire/session.ts'
import type { StreamOwner } from './wire/stream.ts'

/** Longer gaps between two checks are pauses of this process, in which it read nothing either. */
const longestGapMs = 1000

export class Channel extends PooledConnection<Channel> implements Carrier {
  readonly isMultiplexed = true
  readonly stream: Duplex
  readonly session: Http2Session
  /** The server is a proxy of this program, so its reports that it could not reach the app are used. */
  readonly own: boolean
  private readonly limits: ChannelLimits
  private bytesRead = -1
  private checkedAtMs: number
  /** How long nothing had arrived at the last check, and when a PING was sent; -1 while none is unanswered. */
  private silentMs = 0
  private pingedAtMs = -1
  private isPingLate = false
  private emptySinceMs: number

  constructor(stream: Duplex, facts: ConnectionFacts, limits: ChannelLimits, http2: Http2Limits) {
    super(facts, Math.min(limits.maxStreams, facts.group.serverRequests))
    this.stream = stream
    this.own = (stream as Duplex & { alpnProtocol?: string }).alpnProtocol === isthmusHttp2
    this.limits = limits
    this.checkedAtMs = this.emptySinceMs = facts.openedAtMs
    this.session = new Http2Session(stream, 'client', http2, {
      allowed: maxStreams => {
        facts.group.allowed(maxStreams)
        this.allow(Math.min(limits.maxStreams, maxStreams))
      },
      leaving: () => this.drain(true),
      closed: () => this.ended(),
    })
    // From here on the session reads. It needs no half-open socket: a server that closes its side sends no more responses.
    if ('allowHalfOpen' in stream) stream.allowHalfOpen = false
  }

  override get isSilent(): boolean {
    return this.isPingLate
  }

  override get silentForMs(): number {
    return this.session.isClosed ? Infinity : this.silentMs
  }

  /** Holds until the server's own SETTINGS arrive. Otherwise each new connection would send again what the server has just refused. */
  override expectLimit(maxRequests: number): void {
    if (!this.session.started) this.allow(Math.min(this.limits.maxStreams, maxRequests))
  }

  /** Reserves a stream. */
  open(): Channel {
    this.begin()
    return this
  }

  get isClosing(): boolean {
    return this.session.closing
  }

  request(fields: RequestFields, end: boolean, owner: StreamOwner): CarrierStream | undefined {
    return this.session.request(fields.outgoing(), fields.sensitive, end, owner)
  }

  /** Gives a reserved stream back. */
  release(): void {
    this.end()
  }

  /** Records a report of the server that it could not reach the app. Returns false if there was one within `avoidMs`. */
  appUnreached(): boolean {
    return this.avoid()
  }

  destroy(): void {
    this.drain()
    this.session.destroy(errorCode.cancel)
    this.stream.destroy()
  }

  /** A request on the connection timed out: pings the server now instead of at a later check. */
  suspect(): void {
    if (this.limits.probe && this.pingedAtMs < 0) this.ping()
  }

  override check(nowMs: number): void {
    super.check(nowMs)
    const { limits, stream } = this
    if (this.requests > 0 || this.state !== 'DRAINING') this.emptySinceMs = nowMs
    // The server received a GOAWAY and has not closed the connection.
    else if (nowMs - this.emptySinceMs >= limits.farewellMs) return this.destroy()
    const { bytesRead = 0 } = stream as Duplex & { bytesRead?: number }
    if (bytesRead === this.bytesRead) this.silentMs += Math.min(nowMs - this.checkedAtMs, longestGapMs)
    else this.heard()
    this.bytesRead = bytesRead
    this.checkedAtMs = nowMs
    this.isPingLate = this.pingedAtMs >= 0
    if (this.isPingLate) {
      const patienceMs = stream.writableLength > 0 ? limits.slowPongWithinMs : limits.pongWithinMs
      if (this.silentMs - this.pingedAtMs < patienceMs) return
      this.silentMs = Infinity
      this.facts.group.silent(this)
      this.destroy()
    } else if (limits.probe && this.facts.group.requests > 0 && this.silentMs >= limits.pingAfterMs) this.ping()
  }

  protected goAway(): void {
    this.session.close()
  }

  private heard(): void {
    this.silentMs = 0
    this.pingedAtMs = -1
    this.isPingLate = false
  }

  private ping(): void {
    if (this.session.isClosed) return
    this.pingedAtMs = this.silentMs
    this.session.ping(() => this.heard())
  }
}
