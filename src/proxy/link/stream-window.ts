/**
 * The receive window of one stream. It is reopened only for bytes that the reader has consumed, so it bounds what the stream can buffer. On
 * a long link (one with a high RTT) it follows the bandwidth-delay product (BDP): the rate at which the reader consumes, times the RTT. All
 * growth beyond the initial size comes out of one budget for the process.
 */
import type { Timer } from '../../lib/clock.ts'
import type { WindowTuner } from './window-tuner.ts'

export const windowLimits = {
  maxBytes: 32 * 1024 * 1024,
  budgetBytes: 128 * 1024 * 1024,
  /**
   * One stream may use this fraction of the budget that other streams have left, so that stalled readers leave some budget for later
   * streams.
   */
  budgetFraction: 1 / 4,
  /** Likewise, one partner may use this fraction of the budget that the others have left. */
  partnerFraction: 1 / 2,
  /** On a long link, a window update is due whenever this fraction of the window was consumed. */
  updateFraction: 1 / 4,
  /** On a long link, the clock is sampled whenever this many bytes were consumed. */
  sampleBytes: 16 * 1024,
  /** Added to the window for bytes that cannot be in flight: they wait for the next sample, or are too few for the sender's next read. */
  slackBytes: 36 * 1024,
}

/** Bytes of the budget that are in use. */
export const windowBudget = { used: 0 }

/**
 * The window is the BDP times a gain. A high gain keeps up with TCP's slow start and covers its loss recovery, but on a saturated link it only fills
 * a queue, in which other requests wait. So the gain falls in a round that shows saturation, and rises in any other.
 */
const gain = { min: 1.5, max: 4, fall: 0.6, rise: 1.4, recovery: 2.75 } as const
/**
 * A link is saturated if three conditions hold. Data queues: a ping takes more than `queued` RTTs. Data arrives without a pause of `gap`
 * RTTs, as would follow a packet loss. And the rate differs by at most the fraction `steady` from the median of the last `rounds` round
 * trips. If other traffic causes the queue, a smaller window lowers the rate, and the gain rises again.
 */
const saturation = { queued: 1.08, gap: 0.4, steady: 0.12, rounds: 5 } as const

interface Measurement {
  /** The current round trip: when it began, the bytes consumed in it, and the longest time between two samples. */
  sinceMs: number
  bytes: number
  gapMs: number
  sampledAtMs: number
  /** Bytes per millisecond in the last rounds. */
  rates: number[]
  bdpBytes: number
  gain: number
}

export class StreamWindow {
  /** Bytes that the other side may still send. */
  private available: number
  /** Current size of the window: `available`, plus the received bytes for which no update was sent. */
  private size: number
  private target: number
  /** Consumed bytes for which no update was sent. */
  private pending = 0
  private unsampled = 0
  private readonly initial: number
  private readonly tuner: WindowTuner
  private readonly streamId: number
  private isOpen = true
  /** Measurements of the stream. Undefined until the tuner first watches it. */
  private round: Measurement | undefined
  private gapTimer: Timer | undefined

  constructor(tuner: WindowTuner, streamId: number, initial: number) {
    this.tuner = tuner
    this.streamId = streamId
    this.initial = this.available = this.size = this.target = initial
  }

  get updateBytes(): number {
    return this.size * windowLimits.updateFraction
  }

  /** Counts received bytes. False if they exceed the window. */
  reserve(length: number): boolean {
    this.available -= length
    return this.available >= 0
  }

  consumed(length: number): void {
    this.pending += length
    if (this.round !== undefined) this.round.bytes += length
    const { tuner, size, pending } = this
    const isDue = pending >= size / 2 || (tuner.isLongLink && (this.unsampled += length) >= windowLimits.sampleBytes)
    if (!isDue || !this.isOpen) return
    this.unsampled = 0
    const nowMs = tuner.link.clock.monotonicMs()
    const { round } = this
    if (tuner.watch(this)) {
      if (round === undefined) this.target = Math.max(this.initial, tuner.recentTarget)
      this.round = { sinceMs: nowMs, bytes: 0, gapMs: 0, sampledAtMs: nowMs, rates: round?.rates ?? [], bdpBytes: 0, gain: gain.max }
    } else if (round !== undefined) {
      round.gapMs = Math.max(round.gapMs, nowMs - round.sampledAtMs)
      round.sampledAtMs = nowMs
    }
    if (tuner.isProbingRtt) return
    const isFirst = round === undefined
    // The first update of a lone stream bypasses the pacing, which would delay a body of little more than one window.
    if (!tuner.isLongLink || (isFirst && tuner.watchedCount === 1)) this.update()
    else if (isFirst || pending >= this.updateBytes) tuner.requestUpdate(nowMs)
  }

  /** Ends a round trip and sets the size for the next one. Returns that size, or 0 if the stream has become idle. */
  measure(nowMs: number): number {
    const round = this.round!
    const { rttMs, sampleMs } = this.tuner.link
    if (nowMs - round.sinceMs < rttMs) return this.target
    if (round.bytes === 0) return 0
    const rate = round.bytes / (nowMs - round.sinceMs)
    const usual = round.rates.toSorted((a, b) => a - b)[round.rates.length >> 1] ?? 0
    const isSteady = Math.abs(rate - usual) <= usual * saturation.steady && round.gapMs < rttMs * saturation.gap
    const isSaturated = isSteady && sampleMs > rttMs * saturation.queued
    round.bdpBytes = Math.max(rate, usual) * rttMs
    this.setGain(isSaturated ? Math.max(gain.min, round.gain * gain.fall) : Math.min(gain.max, round.gain * gain.rise))
    round.rates = [...round.rates, rate].slice(-saturation.rounds)
    round.sinceMs = nowMs
    round.bytes = round.gapMs = 0
    this.watchForGap()
    return this.target
  }

  /**
   * Reopens the window for the consumed bytes, and moves its size towards the target. Granted bytes cannot be revoked, so the window
   * shrinks by granting fewer bytes than were consumed.
   */
  update(): void {
    if (!this.isOpen) return
    const allowed = this.initial + Math.max(0, Math.floor(this.allowedGrowth))
    const change = Math.max(Math.min(this.target, allowed) - this.size, -this.pending)
    const increment = this.pending + change
    this.resize(change)
    this.pending = 0
    this.available += increment
    if (increment > 0) this.tuner.announce(this.streamId, increment)
  }

  /** Shrinks the window by `length` bytes that an idle sender has returned. False if the sender does not have that many to return. */
  giveBack(length: number): boolean {
    if (length > this.available || length > this.size - this.initial) return false
    this.available -= length
    this.resize(-length)
    this.target = this.initial
    this.gapTimer?.cancel()
    this.update()
    return true
  }

  /**
   * Stops sending window updates, and returns the window's growth to the process-wide budget. If `buffered` bytes exceed the initial
   * window, the excess stays charged. May be called again.
   */
  close(buffered = 0): void {
    this.isOpen = false
    if (this.round === undefined) return
    this.gapTimer?.cancel()
    this.tuner.unwatch(this)
    this.resize(Math.min(0, Math.max(buffered, this.initial) - this.size))
  }

  private get allowedGrowth(): number {
    const [free, own] = [windowLimits.budgetBytes - windowBudget.used, this.size - this.initial]
    const ofStream = (free + own) * windowLimits.budgetFraction
    const { partner } = this.tuner
    if (partner === undefined) return ofStream
    return Math.min(ofStream, (free + partner.grownBytes) * windowLimits.partnerFraction - (partner.grownBytes - own))
  }

  private setGain(value: number): void {
    const round = this.round!
    round.gain = value
    const wanted = Math.round(round.bdpBytes * value) + windowLimits.slackBytes
    this.target = Math.min(Math.max(wanted, this.initial), windowLimits.maxBytes)
  }

  /**
   * After a loss, nothing is read for a round trip. With a low gain, the sender would run out of window, send a burst when it reopens, and lose
   * packets again. So the gain rises as soon as a gap begins.
   */
  private watchForGap(): void {
    const round = this.round!
    const { clock, rttMs } = this.tuner.link
    this.gapTimer?.cancel()
    if (round.gain >= gain.recovery || this.tuner.isProbingRtt) return
    const waitMs = round.sampledAtMs + rttMs * saturation.gap - clock.monotonicMs()
    if (waitMs > 0) this.gapTimer = clock.after(Math.ceil(waitMs), () => this.watchForGap())
    else {
      this.setGain(gain.recovery)
      this.update()
    }
  }

  private resize(change: number): void {
    this.size += change
    this.tuner.grownBytes += change
    if (this.tuner.partner) this.tuner.partner.grownBytes += change
    windowBudget.used += change
  }
}
