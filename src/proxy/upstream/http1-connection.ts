/**
 * A connection that carries one HTTP/1.1 request at a time, and the next one once both messages have ended cleanly. This class never reads
 * the stream. The HTTP code keeps its listeners on it, and destroys a stream that receives anything while idle, because such data belongs
 * to no request.
 */
import { PooledConnection, type ConnectionFacts } from './pooled-connection.ts'
import type { UpstreamStream } from '../http1/request-handler.ts'
import type { ByteStream } from '../io/byte-stream.ts'
import { cutConnection } from '../io/retire.ts'

/** Safety margin below the server's keep-alive time: two checks of the pool (500 ms each) plus 500 ms in flight. */
const keepAliveMarginMs = 1500

/** This class has no `appUnreached`: its server is the app or a proxy other than isthmus, whose reports of unreachable apps are ignored. */
export class Http1Connection extends PooledConnection<UpstreamStream> implements UpstreamStream {
  readonly isMultiplexed = false
  readonly own = false
  readonly stream: ByteStream
  reusable = false
  isUpgraded = false
  /** How long the server keeps an idle connection according to its response, less a margin. */
  private keepAliveMs = Infinity

  constructor(stream: ByteStream, facts: ConnectionFacts) {
    super(facts, 1)
    this.stream = stream
    stream.once('close', () => this.ended())
    // The request learns of an error by its own listener or by `close`. Without this listener, an error on an idle connection would be
    // thrown.
    stream.on('error', () => {})
  }

  get connection(): this {
    return this
  }

  open(): UpstreamStream | undefined {
    if (this.stream.destroyed || !this.stream.writable) return undefined
    this.begin()
    return this
  }

  release(keptSeconds = Infinity): void {
    if (this.requests === 0) return
    const { stream } = this
    this.keepAliveMs = Math.max(0, keptSeconds * 1000 - keepAliveMarginMs)
    this.reusable = true
    // Bytes that no request asked for would be taken for the response to the next one.
    if (stream.destroyed || !stream.writable || stream.readableLength > 0) this.drain()
    this.end()
    if (this.state === 'DRAINING') stream.destroy()
  }

  destroy(): void {
    if (this.isUpgraded) cutConnection(this.stream, true)
    this.drain()
    if (this.requests > 0) this.end()
    this.stream.destroy()
  }

  override get idleStreams(): number {
    return this.state === 'READY' ? 1 : 0
  }

  protected goAway(): void {
    if (this.requests === 0) this.stream.destroy()
  }

  protected override get idleLimitMs(): number {
    // Many servers close idle connections after a few seconds without announcing it. A POST that is sent at that moment cannot be retried.
    const observedMs = Math.max(0, this.facts.group.serverIdleMs - keepAliveMarginMs)
    return Math.min(super.idleLimitMs, this.keepAliveMs, observedMs)
  }
}
