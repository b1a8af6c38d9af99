/**
 * Keep-alive, round-trip time and receive window of one gRPC connection. grpc-js has no window option for servers, reports no RTT, and closes a connection
 * whose PING waits behind data. Only HTTP/2 frames are used, so this works with any gRPC peer.
 */
import type { Http2Session } from 'node:http2'
import type { Socket } from 'node:net'
import type { Clock, Timer } from '../../lib/clock.ts'
import { progressProbe } from '../../lib/node-internals/socket-progress.ts'

export const receiveWindow = { initialBytes: 1024 * 1024, maxBytes: 8 * 1024 * 1024 } as const

/** Time is counted in steps, so that a pause of this process is not mistaken for silence. */
const stepMs = 1000
/** Consul disconnects a client at its third PING that comes within 15 s of the previous one. */
const pingEveryMs = 20_000
/** While only heartbeats arrive, a PING merely refreshes the RTT, and waits this much longer. */
const idleDelayMs = 100_000
/** Delay of the second PING. It comes early, because the first RTT sample includes the work of connecting. */
const secondPingMs = 2000
const rttSamples = 3
/**
 * The window doubles only if the link can deliver the doubled window within this many steps, because other implementations let a PING queue
 * for only 10 s.
 */
const windowSteps = 4
/** Receiving more bytes than this in one step means data, not only control frames. */
const controlBytes = 1024
/** Long enough to survive an outage of 20 s, TCP's retransmission backoff after it, and the idle time before it. */
const defaultTimeoutMs = 50_000

export interface MonitorOptions {
  clock: Clock
  /** The connection is closed after this time without progress. */
  timeoutMs?: number | undefined
}

export class SessionMonitor {
  readonly #session: Http2Session
  readonly #socket: Socket
  readonly #options: MonitorOptions
  readonly #hasProgress: () => boolean
  #timer: Timer
  #rtts: number[] = []
  #untilPingMs = Infinity
  #silentMs = 0
  #bytesRead: number
  #windowBytes = 0
  /** The caller sets this once the other side is authenticated. */
  mayGrowWindow = false
  /** Time since data last arrived, including parts of an incomplete message. */
  sinceDataMs = Infinity

  constructor(session: Http2Session, socket: Socket, options: MonitorOptions) {
    this.#session = session
    this.#socket = socket
    this.#options = options
    this.#hasProgress = progressProbe(socket)
    this.#bytesRead = socket.bytesRead
    this.#timer = options.clock.after(stepMs, () => this.#step())
    session.once('close', () => this.#timer.cancel())
    this.#setWindow(receiveWindow.initialBytes)
    this.#ping(secondPingMs)
  }

  /** The round-trip time: the lowest of the last samples, which excludes queueing and retransmissions. */
  get rttMs(): number | undefined {
    return this.#rtts.length === 0 ? undefined : Math.round(Math.min(...this.#rtts) * 100) / 100
  }

  #step(): void {
    // A destroyed session does not close while a write is blocked.
    if (this.#session.destroyed) return void this.#socket.destroy()
    const { clock, timeoutMs = defaultTimeoutMs } = this.#options
    this.#timer = clock.after(stepMs, () => this.#step())
    this.#silentMs = this.#hasProgress() ? 0 : this.#silentMs + stepMs
    if (this.#silentMs >= timeoutMs) return this.#session.destroy(new Error(`nothing received for ${timeoutMs / 1000} s`))
    const received = this.#socket.bytesRead - this.#bytesRead
    this.#bytesRead += received
    this.sinceDataMs = received > controlBytes ? 0 : this.sinceDataMs + stepMs
    const doubled = this.#windowBytes * 2
    if (this.mayGrowWindow && doubled <= Math.min(received * windowSteps, receiveWindow.maxBytes)) this.#setWindow(doubled)
    this.#untilPingMs -= stepMs
    const isIdle = this.#rtts.length === rttSamples && this.#silentMs < pingEveryMs && this.sinceDataMs >= pingEveryMs
    if (this.#untilPingMs + (isIdle ? idleDelayMs : 0) <= 0) this.#ping(pingEveryMs)
  }

  #ping(nextMs: number): void {
    const { clock } = this.#options
    const sentMs = clock.monotonicMs()
    this.#untilPingMs = Infinity
    this.#session.ping(error => {
      this.#untilPingMs = nextMs
      if (!error) this.#rtts = [...this.#rtts, clock.monotonicMs() - sentMs].slice(-rttSamples)
    })
  }

  #setWindow(bytes: number): void {
    this.#windowBytes = bytes
    this.#session.settings({ initialWindowSize: bytes })
    this.#session.setLocalWindowSize(bytes)
  }
}
