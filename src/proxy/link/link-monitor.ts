/**
 * Measures a multiplexed or HTTP/2 connection with pings: its round-trip time (RTT), and how long it has made no progress. Any received
 * byte is progress, and so is a blocked write that completes. At most one ping is outstanding. health.ts decides what follows.
 */
import type { Clock } from '../../lib/clock.ts'
import { assess, isIdleAfter, overdueMsOf, stateOf, type LinkFacts, type LinkState, type LinkUse } from './health.ts'
import { linkLimits, type LinkProfile } from './timing.ts'

export interface LinkTransport {
  /** Byte counts of the connection: `written` were accepted by the socket, `pending` wait for it. */
  readonly writer: { readonly written: number; readonly pending: number }
  ping(): void
  /**
   * Sends a frame that needs no reply. The other side's ping may be queued behind its own data, and this frame shows it that the data is
   * arriving.
   */
  acknowledge(): void
  /** Called with each measurement. */
  measured(): void
}

export class LinkMonitor implements LinkFacts {
  readonly clock: Clock
  profile: LinkProfile
  /** The RTT without the connection's own queue, and the last measurement; 0 before the first one. */
  rttMs = 0
  sampleMs = 0
  /** The shortest measurement so far, which reflects the length of the path. */
  shortestSampleMs = Infinity
  /** When `rttMs` was last measured without a queue. */
  confirmedAtMs: number
  received = 0
  /** Bytes that were transferred during the last measurement. */
  sampleBytes = 0
  /** Time without calls or data. The owner of the connection resets it. */
  idleMs = 0
  /** The path of a quiet link may be gone. It gets no call until it has answered the ping of `wake`, which `onAwake` reports. */
  isQuiet = false
  onAwake: (() => void) | undefined
  private readonly transport: LinkTransport
  private previousSampleMs = 0
  private unloadedSampleMs = Infinity
  /** Time of the last ping, and the value of `transferred` at that ping and at the one before. */
  private pingedAtMs: number
  private bytesAtPing = 0
  private bytesAtPreviousPing = 0
  private isPinging = false
  private congestedUntilMs = 0
  /** Progress was made since the last check. The times below are as of that check. */
  private hasProgress = true
  private silentMs = 0
  private unansweredMs = 0
  private checkedAtMs: number
  /** The value of `written` at the last check if the socket was blocked then; otherwise Infinity. */
  private blockedAt = Infinity
  private acknowledged = 0
  private acknowledgedAtMs: number

  constructor(transport: LinkTransport, clock: Clock, profile: LinkProfile) {
    this.transport = transport
    this.profile = profile
    this.clock = clock
    this.checkedAtMs = this.pingedAtMs = this.confirmedAtMs = this.acknowledgedAtMs = clock.monotonicMs()
  }

  get transferred(): number {
    return this.received + this.transport.writer.written
  }

  get silentForMs(): number {
    return this.hasProgress ? 0 : this.silentMs
  }

  get overdueMs(): number {
    return this.hasProgress || this.unansweredMs === 0 ? -1 : overdueMsOf(this.unansweredMs, this.sampleMs)
  }

  /** True in the states `silent` and `stalled`. */
  get isSilent(): boolean {
    return this.overdueMs >= 0
  }

  get isIdle(): boolean {
    return isIdleAfter(this.idleMs)
  }

  get isStalled(): boolean {
    return stateOf(this, this.profile) === 'stalled'
  }

  /** The RTT including a standing queue. A single slow measurement does not count. */
  get lagMs(): number {
    return Math.max(this.rttMs, Math.min(this.sampleMs, Math.max(this.previousSampleMs, this.pendingMs)))
  }

  get isCongested(): boolean {
    return this.checkedAtMs < this.congestedUntilMs
  }

  /** True if the connection has transferred at least `busyBytes` since the ping before the last. */
  get isBusy(): boolean {
    return this.transferred - this.bytesAtPreviousPing >= linkLimits.busyBytes
  }

  private get pendingMs(): number {
    return this.isPinging ? this.checkedAtMs - this.pingedAtMs : 0
  }

  read(bytes: number): void {
    this.hasProgress = true
    this.received += bytes
    if (this.received - this.acknowledged < linkLimits.acknowledgeBytes) return
    this.acknowledged = this.received
    const nowMs = this.clock.monotonicMs()
    if (nowMs - this.acknowledgedAtMs < Math.min(Math.max(this.rttMs, linkLimits.acknowledgeMs), linkLimits.maxAcknowledgeMs)) return
    this.acknowledgedAtMs = nowMs
    this.transport.acknowledge()
  }

  /** Restarts the acknowledgement interval. Call it after sending another frame that shows the sender that its data is arriving. */
  postponeAcknowledgement(): void {
    this.acknowledgedAtMs = this.clock.monotonicMs()
  }

  /** Watches the connection closely, because calls are in flight or about to be sent. */
  wake(): void {
    this.idleMs = 0
    if (this.isQuiet) this.ping()
  }

  /** Sends a ping, unless one is outstanding. */
  ping(): void {
    if (this.isPinging) return
    this.expectPong()
    this.transport.ping()
  }

  /** Starts a measurement. Call it directly to time a frame other than a ping that the other side answers at once. */
  expectPong(): void {
    this.isPinging = true
    this.pingedAtMs = this.clock.monotonicMs()
    this.bytesAtPreviousPing = this.bytesAtPing
    this.bytesAtPing = this.transferred
  }

  /** Completes the measurement when the answer arrives. Returns false if no ping was outstanding. */
  pong(): boolean {
    if (!this.isPinging) return false
    this.isPinging = false
    this.previousSampleMs = this.sampleMs
    this.sampleMs = Math.max(0.001, this.clock.monotonicMs() - this.pingedAtMs)
    this.shortestSampleMs = Math.min(this.shortestSampleMs, this.sampleMs)
    this.sampleBytes = this.transferred - this.bytesAtPing
    if (!this.isBusy) this.confirm(Math.min(this.sampleMs, this.unloadedSampleMs))
    else if (this.rttMs === 0 || this.sampleMs < this.rttMs) this.rttMs = this.sampleMs
    this.transport.measured()
    if (this.isQuiet && !this.isIdle) {
      this.isQuiet = false
      this.onAwake?.()
    }
    return true
  }

  /** Sets the RTT from a measurement that met no queue. Only such a measurement may raise the RTT. */
  confirm(rttMs = this.sampleMs): void {
    this.rttMs = rttMs
    this.unloadedSampleMs = this.sampleMs
    this.confirmedAtMs = this.pingedAtMs
  }

  /** Call this periodically. Sends a ping if one is due, and returns the state. */
  check(nowMs: number, use: LinkUse): LinkState {
    const { written, pending } = this.transport.writer
    const hasProgress = this.hasProgress || written > this.blockedAt
    const gapMs = Math.min(nowMs - this.checkedAtMs, linkLimits.maxCheckGapMs)
    const sincePingMs = nowMs - this.pingedAtMs
    this.silentMs = hasProgress ? 0 : this.silentMs + gapMs
    this.unansweredMs = hasProgress || !this.isPinging ? 0 : this.unansweredMs + Math.min(gapMs, sincePingMs)
    this.blockedAt = pending > linkLimits.busyBytes ? written : Infinity
    this.checkedAtMs = nowMs
    this.idleMs += gapMs
    this.isQuiet ||= this.isIdle
    this.hasProgress = false
    if (this.pendingMs - this.rttMs > linkLimits.congestedMs) this.congestedUntilMs = nowMs + linkLimits.congestedForMs
    const isOutdated = sincePingMs >= linkLimits.measureEveryMs || this.transferred - this.bytesAtPing >= linkLimits.busyBytes
    // Measure a second time without waiting, because the first measurement often includes the work of setting up the connection.
    const isDue = isOutdated || this.previousSampleMs === 0
    const { state, pingAfterMs } = assess(this, use, this.profile)
    if (this.silentMs >= pingAfterMs || (use.measuresRtt && !use.isIdle && hasProgress && isDue)) this.ping()
    return state
  }
}
