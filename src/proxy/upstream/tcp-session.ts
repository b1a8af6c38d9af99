/**
 * A multiplexed session whose streams each carry one TCP connection, so that a new connection needs no handshake. The server may have vanished
 * since the last stream. Where a round trip is cheap, a stream therefore sends nothing before it is accepted, and can go to any other instance.
 * Over a healthy WAN link it sends at once, and moves only if its server confirms that it never got the stream (io/fence.ts).
 */
import type { Socket } from 'node:net'
import { ChurnSet } from '../../lib/collections/churn.ts'
import { timerDelay } from '../../lib/duration.ts'
import type { ConnectionFacts } from './pooled-connection.ts'
import type { Endpoint } from '../../mesh/snapshot/snapshot.ts'
import type { TimerWheel } from '../io/timer-wheel.ts'
import { defaultMuxLimits } from '../mux/limits.ts'
import type { MuxStream } from '../mux/stream.ts'
import { PooledSession } from './mux-connection.ts'
import type { SiblingConnections } from './sibling-connections.ts'

/** Limits that decide when a new stream through a gateway waits for its server's acceptance. They apply to services with several instances. */
export const acceptanceLimits = {
  /** Up to this round-trip time, each new stream waits for its acceptance. */
  nearMs: 5,
  /** On longer links, a new stream waits only if an earlier one has had no reply for this many round trips. */
  lateRtts: 2,
}

/**
 * A TCP connection that moves `bytes` between two checks is a transfer. New connections avoid its session for `lastsMs`. On a short link,
 * the session must also have carried `frameBytes` at once. A sender that waits for its window does that, because its bytes accumulate
 * meanwhile. Connections that exchange smaller messages are cheaper on one session, where they share TLS records.
 */
export const transferLimits = { bytes: 32 * 1024, frameBytes: 16 * 1024, lastsMs: 2000 } as const

interface OtherPaths {
  siblings: SiblingConnections
  hasOtherInstances(): boolean
}

export interface TcpLease {
  readonly ok: true
  readonly stream: MuxStream
  /** `endpoint` and `connection` change when the stream moves to another session. */
  endpoint: Endpoint
  connection: TcpSession
  /** The bytes that the stream had moved at the last check. */
  checkedBytes: number
}

export class TcpSession extends PooledSession<TcpLease> {
  readonly carriesFences = true
  private readonly paths: OtherPaths | undefined
  private readonly leases = new ChurnSet<TcpLease>()
  private hadOtherInstances = false
  private transferAtMs = -Infinity
  private openedStreamAtMs = -Infinity
  /** When the first stream was opened since `link.received` reached this value. */
  private unanswered = { received: -1, sinceMs: 0 }

  /** `paths` is set for an upstream behind gateways. */
  constructor(socket: Socket, facts: ConnectionFacts, timers: TimerWheel, paths: OtherPaths | undefined) {
    super(socket, facts, timers)
    this.paths = paths
  }

  /** True if a stream was opened recently. Established TCP connections do not count: they may be idle for days, and cannot be moved anyway. */
  protected get isAwaited(): boolean {
    return this.facts.group.nowMs() - this.openedStreamAtMs < this.facts.limits.link.unusedPingMs
  }

  protected override get mayFailOver(): boolean {
    return this.state !== 'DRAINING' && this.paths?.hasOtherInstances() === true
  }

  /** A session can be congested without streams of its own, because it may share a reverse session with another session's transfer. */
  override get isCongested(): boolean {
    return this.link.isCongested
  }

  /** A session with a transfer is used only if all have one. */
  override get load(): number {
    return this.requests + (this.hasTransfer ? defaultMuxLimits.maxStreams : 0)
  }

  override get hasMovableCalls(): boolean {
    return [...this.leases].some(({ stream }) => stream.isMovable)
  }

  open(): TcpLease | undefined {
    const stream = this.session.open()
    if (stream === undefined) return undefined
    stream.lingers = true
    if (this.paths) stream.keepUntilAccepted()
    this.link.wake()
    if (this.paths?.hasOtherInstances() && this.awaitsAcceptance()) stream.hold()
    // Announce the stream without waiting for data, because the server may be the first to send.
    this.session.announce(stream)
    const lease: TcpLease = { ok: true, stream, endpoint: this.endpoint, connection: this, checkedBytes: 0 }
    this.add(lease)
    stream.pause().once('close', () => lease.connection.remove(lease))
    return lease
  }

  override check(nowMs: number): void {
    this.findTransfer(nowMs)
    super.check(nowMs)
    // The catalog may drop the vanished instance before its streams have found another session.
    this.hadOtherInstances ||= this.paths?.hasOtherInstances() === true
    if (!this.isSilent || !this.hadOtherInstances) return
    for (const lease of this.leases) {
      if (!lease.stream.isUnsent) continue
      lease.stream.hold()
      this.move(lease)
    }
  }

  fenced(lastAcceptedId: number, via: TcpSession): void {
    this.drain()
    for (const lease of this.leases) {
      const { stream } = lease
      if (stream.id > lastAcceptedId && stream.isMovable && !this.move(lease, via)) stream.destroy()
    }
  }

  private findTransfer(nowMs: number): void {
    const { session } = this
    const mayQueue = session.tuner.isLongLink || session.longestDataBytes >= transferLimits.frameBytes
    session.longestDataBytes = 0
    for (const lease of this.leases) {
      const bytes = lease.stream.bytesRead + lease.stream.bytesWritten
      if (mayQueue && bytes - lease.checkedBytes >= transferLimits.bytes) this.transferAtMs = nowMs
      lease.checkedBytes = bytes
    }
    this.hasTransfer = nowMs - this.transferAtMs < transferLimits.lastsMs
  }

  private awaitsAcceptance(): boolean {
    const { received, rttMs, lagMs } = this.link
    if (received !== this.unanswered.received) this.unanswered = { received, sinceMs: this.nowMs() }
    if (this.facts.group.rttMs <= acceptanceLimits.nearMs) return true
    return rttMs > 0 && this.nowMs() - this.unanswered.sinceMs > acceptanceLimits.lateRtts * lagMs
  }

  /** Moves a stream to `preferred`, or else to the session that was heard last. Returns false if no session accepts it. */
  private move(lease: TcpLease, preferred?: TcpSession): boolean {
    const order = (each: TcpSession) => (each === preferred ? -1 : each.silentForMs)
    const usable = (this.paths!.siblings.usable as TcpSession[]).toSorted((a, b) => order(a) - order(b) || a.requests - b.requests)
    const target = usable.find(each => each.session.adopt(lease.stream))
    if (target === undefined) return false
    this.remove(lease)
    target.add(lease)
    return true
  }

  private add(lease: TcpLease): void {
    lease.connection = this
    lease.endpoint = this.endpoint
    this.leases.add(lease)
    this.openedStreamAtMs = this.facts.group.nowMs()
    this.begin()
  }

  private remove(lease: TcpLease): void {
    this.leases.delete(lease)
    this.end()
  }
}

/**
 * Waits until the server accepts a new stream. If it does not, the stream is closed, and the TCP connection can be retried safely, because
 * nothing was sent yet.
 */
export function acceptanceOf(stream: MuxStream, timeoutMs: number): Promise<'accepted' | 'closed' | 'timeout'> {
  return new Promise(resolve => {
    const timer = setTimeout(() => {
      resolve('timeout')
      stream.destroy()
    }, timerDelay(timeoutMs))
    const settle = (outcome: 'accepted' | 'closed') => {
      clearTimeout(timer)
      resolve(outcome)
    }
    stream.once('close', () => settle('closed')).onceAccepted(() => settle('accepted'))
  })
}
