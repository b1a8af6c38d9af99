/**
 * Measures the round-trip time (RTT) of a multiplexed or HTTP/2 connection with pings, and detects that it has stopped making progress. Any
 * received byte is progress, and so is a blocked write that completes. At most one ping is outstanding.
 */
import type { Clock } from '../../lib/clock.ts'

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

export const linkLimits = {
  /** A ping is overdue after `overdueMs` plus `overdueRtts` round trips, which allows for one retransmission. */
  overdueMs: 150,
  overdueRtts: 3,
  /** Bounds for the RTT in that deadline: the value assumed before the first measurement, and the most that queueing may raise it to. */
  assumedRttMs: 300,
  maxQueuedRttMs: 1000,
  /** A connection is stalled when a ping has been overdue for this time. */
  stalledAfterMs: 2500,
  /**
   * A connection is congested if a ping takes `congestedMs` longer than the RTT. The state lasts for `congestedForMs`, because a transfer
   * refills the queue in bursts.
   */
  congestedMs: 1000,
  congestedForMs: 10_000,
  /** The default for the longest network outage that in-flight requests survive. */
  outageToleranceMs: 30_000,
  /**
   * The default outage tolerance for TCP connections within a cluster, such as database sessions. They survive as long as they would under
   * TCP keep-alive (lib/dial/keep-alive.ts).
   */
  localTcpToleranceMs: 75_000,
  /**
   * A connection without calls or data for `quietMs` is quiet. It is then pinged only after `quietPingMs`, which is below the idle timeouts
   * of common load balancers and NATs.
   */
  quietMs: 60_000,
  quietPingMs: 25_000,
  /** The longest wait for a peer to replace a quiet reverse session that was lost. */
  redialWaitMs: 30_000,
  /** The RTT is measured this often while there is little traffic. */
  measureEveryMs: 10_000,
  /** If this many bytes were transferred around a ping, its measurement may include the connection's own queue. */
  busyBytes: 64 * 1024,
  /**
   * Received data is acknowledged after `acknowledgeBytes`, and at most once per RTT. That interval is clamped between `acknowledgeMs` and
   * `maxAcknowledgeMs`.
   */
  acknowledgeBytes: 16 * 1024,
  acknowledgeMs: 150,
  maxAcknowledgeMs: 300,
  /**
   * Most time that one gap between two checks counts as silence. A longer gap means that this process was paused, and could not have
   * received anything.
   */
  maxCheckGapMs: 1000,
}

export class LinkMonitor {
  readonly clock: Clock
  /** The RTT without the connection's own queue, and the last measurement; 0 before the first one. */
  rttMs = 0
  sampleMs = 0
  /** When `rttMs` was last measured without a queue. */
  confirmedAtMs: number
  received = 0
  /** Bytes that were transferred during the last measurement. */
  sampleBytes = 0
  /** Time without calls or data. The owner of the connection resets it. */
  idleMs = 0
  /** The connection has been quiet, so its path may be gone. It gets no call until it has answered the ping of `wake`. */
  isUnconfirmed = false
  onConfirmed: (() => void) | undefined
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

  constructor(transport: LinkTransport, clock: Clock) {
    this.transport = transport
    this.clock = clock
    this.checkedAtMs = this.pingedAtMs = this.confirmedAtMs = this.acknowledgedAtMs = clock.monotonicMs()
  }

  get transferred(): number {
    return this.received + this.transport.writer.written
  }

  get silentForMs(): number {
    return this.hasProgress ? 0 : this.silentMs
  }

  /** How long a ping has been overdue without any progress; negative if none is. */
  get overdueMs(): number {
    if (this.hasProgress || this.unansweredMs === 0) return -1
    const { overdueMs, overdueRtts, assumedRttMs, maxQueuedRttMs } = linkLimits
    const rttMs = this.rttMs === 0 ? assumedRttMs : Math.min(this.sampleMs, maxQueuedRttMs)
    return this.unansweredMs - overdueMs - overdueRtts * rttMs
  }

  get isSilent(): boolean {
    return this.overdueMs >= 0
  }

  get isQuiet(): boolean {
    return this.idleMs >= linkLimits.quietMs
  }

  get isStalled(): boolean {
    return this.overdueMs >= linkLimits.stalledAfterMs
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

  /**
   * The connection has been silent for longer than an outage of `toleranceMs` explains. TCP doubles the interval between its
   * retransmissions, so it may resume only after twice the duration of the outage.
   */
  isDead(toleranceMs = linkLimits.outageToleranceMs): boolean {
    return this.overdueMs >= 2 * toleranceMs + linkLimits.stalledAfterMs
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
    if (this.isUnconfirmed) this.ping()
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
    this.sampleBytes = this.transferred - this.bytesAtPing
    if (!this.isBusy) this.confirm(Math.min(this.sampleMs, this.unloadedSampleMs))
    else if (this.rttMs === 0 || this.sampleMs < this.rttMs) this.rttMs = this.sampleMs
    this.transport.measured()
    if (this.isUnconfirmed && !this.isQuiet) {
      this.isUnconfirmed = false
      this.onConfirmed?.()
    }
    return true
  }

  /** Sets the RTT from a measurement that met no queue. Only such a measurement may raise the RTT. */
  confirm(rttMs = this.sampleMs): void {
    this.rttMs = rttMs
    this.unloadedSampleMs = this.sampleMs
    this.confirmedAtMs = this.pingedAtMs
  }

  /**
   * Called periodically. Sends a ping after `pingAfterMs` of silence. If `measures` is true, an active connection is pinged too, to keep
   * its RTT current.
   */
  check(nowMs: number, pingAfterMs: number, measures: boolean): void {
    const { written, pending } = this.transport.writer
    const hasProgress = this.hasProgress || written > this.blockedAt
    const gapMs = Math.min(nowMs - this.checkedAtMs, linkLimits.maxCheckGapMs)
    const sincePingMs = nowMs - this.pingedAtMs
    this.silentMs = hasProgress ? 0 : this.silentMs + gapMs
    this.unansweredMs = hasProgress || !this.isPinging ? 0 : this.unansweredMs + Math.min(gapMs, sincePingMs)
    this.blockedAt = pending > linkLimits.busyBytes ? written : Infinity
    this.checkedAtMs = nowMs
    this.idleMs += gapMs
    this.isUnconfirmed ||= this.isQuiet
    this.hasProgress = false
    if (this.pendingMs - this.rttMs > linkLimits.congestedMs) this.congestedUntilMs = nowMs + linkLimits.congestedForMs
    const isOutdated = sincePingMs >= linkLimits.measureEveryMs || this.transferred - this.bytesAtPing >= linkLimits.busyBytes
    // Measure a second time without waiting, because the first measurement often includes the work of setting up the connection.
    const isDue = isOutdated || this.previousSampleMs === 0
    if (this.silentMs >= pingAfterMs || (measures && hasProgress && isDue)) this.ping()
  }
}
