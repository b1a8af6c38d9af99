/**
 * A multiplexed session to an isthmus proxy, and its streams. A stream is used like an HTTP/1.1 connection, for one request after another.
 * Idle streams are kept for the next requests.
 */
import type { Socket } from 'node:net'
import { PooledConnection, type ConnectionFacts } from './pooled-connection.ts'
import type { UpstreamStream } from '../http1/request-handler.ts'
import type { TimerWheel } from '../io/timer-wheel.ts'
import type { LinkMonitor } from '../link/link-monitor.ts'
import { flag } from '../mux/frames.ts'
import { defaultMuxLimits } from '../mux/limits.ts'
import { MuxSession } from '../mux/session.ts'
import type { MuxStream } from '../mux/stream.ts'

/** Base class of the pooled sessions for HTTP/1.1 requests and for TCP connections. */
export abstract class PooledSession<Lease> extends PooledConnection<Lease> {
  readonly isMultiplexed = true
  readonly own = true
  override readonly link: LinkMonitor
  readonly session: MuxSession

  constructor(socket: Socket, facts: ConnectionFacts, timers: TimerWheel) {
    super(facts, defaultMuxLimits.maxStreams)
    this.session = new MuxSession(socket, {
      role: 'client',
      timers,
      profile: facts.limits.link,
      outageToleranceMs: facts.outageToleranceMs,
      onGoAway: () => this.drain(true),
      onClose: () => {
        if (this.session.fault === 'silent') this.stall()
        this.ended()
      },
      use: () => ({ isAwaited: this.isAwaited || facts.group.hasLatePing, mayFailOver: this.mayFailOver }),
    })
    this.link = this.session.link
    this.link.ping()
  }

  /** A response from the address is expected, so a silent session is pinged sooner. */
  protected abstract get isAwaited(): boolean

  protected get mayFailOver(): boolean {
    return false
  }

  destroy(): void {
    this.drain()
    this.session.destroy()
  }

  protected goAway(): void {
    this.session.goAway()
  }
}

export class MuxConnection extends PooledSession<UpstreamStream> {
  /** Idle streams, with the most recently used one at the end. */
  private readonly idle: PooledStream[] = []

  /** Always 0, so that sessions take turns. An instance that fails at once has fewer in-flight requests, and must not attract more. */
  override get load(): number {
    return 0
  }

  protected get isAwaited(): boolean {
    return this.facts.group.requests > 0
  }

  /** A sidecar answers the failures of its app with a response, so it resets a stream of a working session only to refuse it. */
  override get resetsToRefuse(): boolean {
    return !this.session.isClosed
  }

  override get idleStreams(): number {
    return this.idle.length
  }

  open(fresh: boolean): UpstreamStream | undefined {
    let pooled = fresh ? undefined : this.idle.pop()
    if (pooled === undefined) {
      const stream = this.session.open()
      pooled = stream === undefined ? this.idle.pop() : new PooledStream(this, stream)
      if (pooled === undefined) return undefined
    }
    if (this.isFenceable) pooled.stream.firstFlags |= flag.request
    pooled.isBusy = true
    pooled.isLastResort = this.isAvoided
    this.begin()
    return pooled
  }

  override check(nowMs: number): void {
    if (this.requests > 0) this.link.wake()
    super.check(nowMs)
    const { idle } = this
    for (const stream of idle) if (stream.idleSinceMs === 0) stream.idleSinceMs = nowMs
    while (idle.length > 0 && nowMs - idle[0]!.idleSinceMs > this.facts.limits.idleMs) idle.shift()!.stream.destroy()
  }

  get carriesFences(): boolean {
    return this.session.fencesRequests
  }

  fenced(lastAccepted: number): void {
    // Draining comes first, because it also numbers the requests that have a stream but have sent nothing yet.
    this.drain()
    this.session.refuseRequestsAfter(lastAccepted)
  }

  /** Records that the server could not reach its app. Returns false if the server had already reported that within `avoidMs`. */
  appUnreached(): boolean {
    return this.avoid()
  }

  protected override goAway(): void {
    for (const { stream } of this.idle.splice(0)) stream.destroy()
    super.goAway()
  }

  /** Keeps a stream for the next request. */
  keep(pooled: PooledStream): void {
    if (this.state === 'DRAINING' || !pooled.stream.writable || pooled.stream.readableLength > 0) pooled.stream.destroy()
    else {
      pooled.idleSinceMs = 0
      this.idle.push(pooled)
    }
    this.end()
  }

  /** Destroys a stream that broke, or whose request was aborted. */
  drop(pooled: PooledStream): void {
    pooled.stream.destroy()
    this.end()
  }

  /** Removes an idle stream that has closed. */
  forget(pooled: PooledStream): void {
    const at = this.idle.indexOf(pooled)
    if (at >= 0) this.idle.splice(at, 1)
  }
}

/** A stream of the session as the HTTP/1.1 code sees it. The same object serves all requests on the stream. */
class PooledStream implements UpstreamStream {
  readonly stream: MuxStream
  reusable = false
  isBusy = false
  /** The stream's connection had recently reported an unreachable app, and was chosen because there was no better one. */
  isLastResort = false
  /** Time of the first check after the stream's last request ended; 0 until that check. */
  idleSinceMs = 0
  readonly connection: MuxConnection

  constructor(connection: MuxConnection, stream: MuxStream) {
    this.connection = connection
    this.stream = stream
    stream.once('close', () => {
      if (!this.isBusy) connection.forget(this)
    })
  }

  appUnreached(): boolean {
    return this.connection.appUnreached() || this.isLastResort
  }

  release(): void {
    if (!this.isBusy) return
    this.isBusy = false
    this.reusable = true
    this.connection.keep(this)
  }

  destroy(): void {
    if (!this.isBusy) return
    this.isBusy = false
    this.connection.drop(this)
  }
}
