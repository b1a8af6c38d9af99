/**
 * A connection of a pool that speaks HTTP/2 and carries many requests, each on a stream of its own. It counts the streams that are reserved, and pings
 * a server that is silent while requests wait for it.
 */
import type { Duplex } from 'node:stream'
import { PooledConnection, type ConnectionFacts } from './pooled-connection.ts'
import type { LinkMonitor } from '../link/link-monitor.ts'
import type { Carrier, CarrierStream } from '../http2/carrier.ts'
import type { RequestFields } from '../http2/fields.ts'
import type { ChannelLimits, Http2Limits } from '../http2/limits.ts'
import { isthmusHttp2 } from '../http2/alpn.ts'
import { errorCode } from '../http2/wire/frames.ts'
import { Http2Session } from '../http2/wire/session.ts'
import type { StreamOwner } from '../http2/wire/stream.ts'

export class Channel extends PooledConnection<Channel> implements Carrier {
  readonly isMultiplexed = true
  readonly stream: Duplex
  readonly session: Http2Session
  override readonly link: LinkMonitor
  readonly own: boolean
  private readonly limits: ChannelLimits
  private emptySinceMs: number

  constructor(stream: Duplex, facts: ConnectionFacts, limits: ChannelLimits, http2: Http2Limits) {
    super(facts, Math.min(limits.maxStreams, facts.group.serverRequests))
    this.stream = stream
    this.own = (stream as Duplex & { alpnProtocol?: string }).alpnProtocol === isthmusHttp2
    this.limits = limits
    this.emptySinceMs = facts.openedAtMs
    this.session = new Http2Session(stream, 'client', http2, {
      allowed: maxStreams => {
        facts.group.allowed(maxStreams)
        this.allow(Math.min(limits.maxStreams, maxStreams))
      },
      leaving: () => this.drain(true),
      closed: () => this.ended(),
    })
    this.link = this.session.link
    this.link.profile = facts.limits.link
    if (limits.probe) this.session.measureLink()
    // The HTTP/2 session needs no half-open socket, because a server that closes its side sends no more responses.
    if ('allowHalfOpen' in stream) stream.allowHalfOpen = false
  }

  /**
   * Applies the stream limit that the server set on another connection, until its SETTINGS arrive on this one. Otherwise each new connection
   * would resend the requests that the server has just refused.
   */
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

  get carriesFences(): boolean {
    return this.own
  }

  fenced(lastAcceptedId: number): void {
    this.drain()
    this.session.refuseStreamsAfter(lastAcceptedId)
  }

  /** Releases a reserved stream. */
  release(): void {
    this.end()
  }

  /** Records that the server could not reach its app. Returns false if the server had already reported that within `avoidMs`. */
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
    if (this.limits.probe) this.link.ping()
  }

  override check(nowMs: number): void {
    const { limits, link } = this
    const { group, outageToleranceMs } = this.facts
    const hasStreams = this.requests > 0
    if (hasStreams) link.wake()
    const use = {
      hasStreams,
      hasInFlight: hasStreams,
      isAwaited: group.requests > 0 || group.hasLatePing,
      isIdle: link.isIdle,
      measuresRtt: this.own,
      outageToleranceMs: outageToleranceMs?.(),
    }
    const isDead = limits.probe && link.check(nowMs, use) === 'dead'
    super.check(nowMs)
    if (this.requests > 0 || this.state !== 'DRAINING') this.emptySinceMs = nowMs
    // The server received a GOAWAY and has not closed the connection.
    else if (nowMs - this.emptySinceMs >= limits.farewellMs) return this.destroy()
    if (isDead) this.destroy()
  }

  protected goAway(): void {
    this.session.close()
  }
}
