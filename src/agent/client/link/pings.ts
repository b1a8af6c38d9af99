/**
 * Sends HTTP/2 PINGs on a client agent's connection to its server, because a host that vanishes does not close its connections. A
 * connection that makes progress counts as alive, however late its PING ACKs are.
 */
import type { Http2Session } from 'node:http2'
import type { Socket } from 'node:net'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { responseTimeout } from './response-timeout.ts'
import { progressProbe } from '../../../lib/node-internals/socket-progress.ts'

export const pingEveryMs = 2000
const pingTimeoutMs = 5000

export interface LinkPingsOptions {
  /** The socket under the session. It is destroyed when the server is silent, because a session does not close while a write is blocked. */
  socket: Socket
  clock: Clock
  /** How long connecting took. A server that is slow to connect is busy and not gone, so it gets more time to answer the first pings. */
  connectMs: number
  onAck: (count: number) => void
  onSilence: () => void
}

export class LinkPings {
  readonly #session: Http2Session
  readonly #options: LinkPingsOptions
  readonly #hasProgress: () => boolean
  #timeoutMs: number
  #next: Timer
  /** The running timeout, which starts with the first PING after the last ACK. */
  #waiting: { sinceMs: number; timer: Timer } | undefined
  #acks = 0
  #delayMs = 0

  constructor(session: Http2Session, options: LinkPingsOptions) {
    this.#session = session
    this.#options = options
    this.#hasProgress = progressProbe(options.socket)
    this.#timeoutMs = Math.max(pingTimeoutMs, 4 * options.connectMs)
    this.#next = options.clock.after(pingEveryMs, () => this.#ping())
    session.once('close', () => {
      this.#next.cancel()
      this.#waiting?.timer.cancel()
    })
  }

  /** The round-trip time, including queueing. It does not grow while the server is silent. */
  delayMs(): number {
    this.#checkProgress()
    return this.#delayMs
  }

  /** Sends a PING without waiting for the previous ACK, because during a download PINGs may be all that the server receives. */
  #ping(): void {
    const { socket, clock, onAck } = this.#options
    if (this.#session.destroyed) return void socket.destroy()
    const sentMs = clock.monotonicMs()
    this.#next = clock.after(pingEveryMs, () => this.#ping())
    this.#checkProgress()
    this.#waiting ??= { sinceMs: sentMs, timer: this.#startTimeout() }
    this.#session.ping(error => {
      if (error || this.#session.destroyed) return
      this.#waiting?.timer.cancel()
      this.#waiting = undefined
      this.#delayMs = clock.monotonicMs() - sentMs
      this.#timeoutMs = Math.max(pingTimeoutMs, this.#timeoutMs * 0.9)
      onAck((this.#acks += 1))
    })
  }

  #startTimeout(): Timer {
    const { socket, clock, onSilence } = this.#options
    return responseTimeout(clock, this.#timeoutMs, () => {
      if (this.#checkProgress()) return
      onSilence()
      socket.destroy()
    })
  }

  /** Restarts the timeout and returns true if there was progress while an ACK is awaited. */
  #checkProgress(): boolean {
    if (this.#session.destroyed || !this.#hasProgress() || !this.#waiting) return false
    this.#waiting.timer.cancel()
    this.#waiting.timer = this.#startTimeout()
    this.#delayMs = Math.max(this.#delayMs, this.#options.clock.monotonicMs() - this.#waiting.sinceMs)
    return true
  }
}
