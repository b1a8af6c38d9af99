/**
 * A multiplexed session whose streams each carry one TCP connection, so that a new connection needs no handshake. The server may have vanished
 * since the last stream. Through a gateway, a stream sends at once, and moves to another session if the server confirms that it never got the
 * stream (mux/fence.ts). Without a gateway a round trip is cheap, so a stream sends nothing before it is accepted (`acceptanceOf`).
 */
import type { TLSSocket } from 'node:tls'
import { timerDelay } from '../../lib/duration.ts'
import type { ConnectionFacts } from '../../mesh/balance/pooled-connection.ts'
import type { Endpoint } from '../../mesh/snapshot/snapshot.ts'
import type { TimerWheel } from '../io/timer-wheel.ts'
import { sessionKeyOf, type SessionKey } from '../mux/fence.ts'
import type { MuxStream } from '../mux/stream.ts'
import { PooledSession } from './mux-connection.ts'

export interface TcpLease {
  readonly ok: true
  readonly stream: MuxStream
  /** `endpoint` and `connection` change when the stream moves to another session. */
  endpoint: Endpoint
  connection: TcpSession
}

export class TcpSession extends PooledSession<TcpLease> {
  private readonly sessionKey: SessionKey
  private readonly siblings: Set<TcpSession>
  private readonly movesStreams: boolean
  private readonly leases = new Set<TcpLease>()
  /**
   * The other sessions over which the server was asked to fence this one: to accept no more streams on it, and to report the last stream
   * that it accepted.
   */
  private readonly asked = new WeakSet<TcpSession>()
  private openedStreamAtMs = -Infinity

  /** `siblings` is shared by all sessions of an upstream behind gateways. */
  constructor(socket: TLSSocket, facts: ConnectionFacts, timers: TimerWheel, siblings: Set<TcpSession> | undefined) {
    super(socket, facts, timers)
    this.sessionKey = sessionKeyOf(socket)
    this.movesStreams = siblings !== undefined
    this.siblings = (siblings ?? new Set()).add(this)
    socket.once('close', () => this.siblings.delete(this))
    this.session.onFence = (key, lastAcceptedId) => {
      for (const each of this.siblings) if (each.sessionKey[0] === key) each.fenced(lastAcceptedId, this)
    }
  }

  /** True if a stream was opened recently. Established TCP connections do not count: they may be idle for days, and cannot be moved anyway. */
  protected get isAwaited(): boolean {
    return this.facts.group.nowMs() - this.openedStreamAtMs < this.facts.limits.idlePingMs
  }

  /** A session can be congested without streams of its own, because it may share a reverse session with another session's transfer. */
  override get isCongested(): boolean {
    return this.link.isCongested
  }

  private get isUsable(): boolean {
    return this.state === 'READY' && !this.isSilent
  }

  open(): TcpLease | undefined {
    const stream = this.session.open()
    if (stream === undefined) return undefined
    stream.lingers = true
    if (this.movesStreams) stream.keepUntilAccepted()
    // Announce the stream without waiting for data, because the server may be the first to send.
    this.session.announce(stream)
    const lease: TcpLease = { ok: true, stream, endpoint: this.endpoint, connection: this }
    this.add(lease)
    stream.pause().once('close', () => lease.connection.remove(lease))
    return lease
  }

  override check(nowMs: number): void {
    super.check(nowMs)
    if (!this.isSilent || ![...this.leases].some(({ stream }) => stream.isMovable)) return
    // This session is silent, so ask its server which streams it has accepted (mux/fence.ts). Ask over every other usable session, because
    // it is not known which of them lead to the same instance.
    for (const other of this.siblings) {
      if (!other.isUsable || this.asked.has(other)) continue
      this.asked.add(other)
      other.session.sendFence(...this.sessionKey)
    }
  }

  private fenced(lastAcceptedId: number, via: TcpSession): void {
    this.drain()
    for (const lease of this.leases) {
      const { stream } = lease
      if (stream.id <= lastAcceptedId || !stream.isMovable) continue
      const target = [via, ...this.siblings].find(each => each.isUsable && each.session.adopt(stream))
      if (target === undefined) stream.destroy()
      else {
        this.remove(lease)
        target.add(lease)
      }
    }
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
