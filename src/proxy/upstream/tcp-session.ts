/** A multiplexed session whose streams each carry one TCP connection, so that a new connection needs no handshake across the WAN. */
import type { Endpoint } from '../../mesh/snapshot.ts'
import type { MuxStream } from '../mux/stream.ts'
import { PooledSession } from './mux-connection.ts'

export interface TcpLease {
  stream: MuxStream
  endpoint: Endpoint
}

export class TcpSession extends PooledSession<TcpLease> {
  private openedStreamAtMs = -Infinity

  /** Only new connections count: established ones may be idle for days, and cannot be moved anyway. */
  protected get isAwaited(): boolean {
    return this.facts.group.nowMs() - this.openedStreamAtMs < this.facts.limits.idlePingMs
  }

  open(): TcpLease | undefined {
    const stream = this.session.open()
    if (stream === undefined) return undefined
    stream.lingers = true
    // The server may be the first to speak.
    this.session.announce(stream)
    this.openedStreamAtMs = this.facts.group.nowMs()
    this.begin()
    stream.pause().once('close', () => this.end())
    return { stream, endpoint: this.endpoint }
  }
}
