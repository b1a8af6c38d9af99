/**
 * Resizes the receive windows of a connection's streams once per round trip, and paces their updates. It keeps a ping outstanding for as long as
 * any of them is being read. On a short link the initial windows cover the bandwidth-delay product, and it does nothing: larger
 * ones would save some CPU, but small calls would wait behind more bytes of a transfer.
 */
import type { Timer } from '../../lib/clock.ts'
import type { LinkMonitor } from './link-monitor.ts'
import type { StreamWindow } from './stream-window.ts'
import { linkLimits } from './timing.ts'

/** From this RTT on, a link counts as long and its windows are tuned. At this RTT, an initial window carries about 1 Gbit/s. */
const longLinkMs = 2
/** A new stream starts with the window size that another stream reached within this time. */
const recentMs = 5000
/**
 * During a transfer, a route that has become longer cannot be told from a queue. If measurements exceed the known RTT times `factor` plus
 * `marginMs`, window updates pause for one round trip. That empties the queue, so the next measurement shows the route alone. `staleFactor`
 * replaces `factor` once the RTT is `everyMs` old.
 */
const drain = { everyMs: 60_000, marginMs: 20, factor: 16, staleFactor: 2 } as const
/**
 * The updates of all streams are sent together, about this often per round trip. More frequent updates would harm uploads. The TCP
 * acknowledgements of the updates queue behind the download, and once nine of them are delayed in a round trip, CUBIC (HyStart) ends this
 * side's slow start at about 20 packets. A later upload then takes seconds to fill the link.
 */
const updatesPerRtt = 4

export class WindowTuner {
  readonly link: LinkMonitor
  /** Bytes of the process-wide window budget that the windows of this connection use. */
  grownBytes = 0
  /** Has the sum of `grownBytes` over all connections of the same partner. */
  readonly partner: { grownBytes: number } | undefined
  isLongLink = false
  isProbingRtt = false
  private wasDrained = false
  private drainedAtMs = -Infinity
  private readonly windows = new Set<StreamWindow>()
  private lastTarget = 0
  private lastTargetAtMs = 0
  /** Batches of window updates sent since the last measurement. */
  private updates = 0
  private updatedAtMs = -Infinity
  /**
   * When `link.received` reaches this value, the next update is sent regardless of pacing. A larger update would release a burst that
   * overflows the link's queue.
   */
  private dueAtBytes = 0
  private updateTimer: Timer | undefined
  private readonly sendUpdate: (streamId: number, increment: number) => void

  constructor(link: LinkMonitor, sendUpdate: (streamId: number, increment: number) => void, partner?: { grownBytes: number }) {
    this.partner = partner
    this.link = link
    this.sendUpdate = sendUpdate
  }

  get recentTarget(): number {
    return this.link.clock.monotonicMs() - this.lastTargetAtMs < recentMs ? this.lastTarget : 0
  }

  get watchedCount(): number {
    return this.windows.size
  }

  /** Starts to measure a window. Returns false if it is already measured, or if the link needs no tuning. */
  watch(window: StreamWindow): boolean {
    if (!(this.isLongLink || this.isProbingRtt) || this.windows.has(window)) return false
    this.windows.add(window)
    this.dueAtBytes += window.updateBytes
    this.link.ping()
    return true
  }

  unwatch(window: StreamWindow): void {
    this.windows.delete(window)
  }

  announce(streamId: number, increment: number): void {
    this.link.postponeAcknowledgement()
    this.sendUpdate(streamId, increment)
  }

  /** Updates all measured windows as soon as pacing allows. */
  requestUpdate(nowMs: number): void {
    // While the pong is late, the interval doubles: the queue has grown, and the round trip with it.
    const extraUpdates = Math.max(0, this.updates - updatesPerRtt)
    const intervalMs = this.link.sampleMs * Math.min(1, 2 ** extraUpdates / updatesPerRtt)
    const waitMs = this.updatedAtMs + intervalMs - nowMs
    if (waitMs <= 0 || this.link.received >= this.dueAtBytes) this.updateAll()
    else this.updateTimer ??= this.link.clock.after(Math.ceil(waitMs), () => this.updateAll())
  }

  /** Called with each measurement of the link. */
  measured(): void {
    const { link } = this
    const nowMs = link.clock.monotonicMs()
    if (this.wasDrained && link.sampleBytes < linkLimits.busyBytes) link.confirm()
    this.wasDrained = this.isProbingRtt
    this.isProbingRtt = this.needsDrain(nowMs)
    if (this.isProbingRtt) this.drainedAtMs = nowMs
    this.isLongLink = link.rttMs >= longLinkMs
    // Ping before sending the updates, so that the pong is not queued behind the data that they release.
    if (this.windows.size > 0 || this.isProbingRtt) link.ping()
    this.updates = 0
    this.countUpdate()
    if (this.isProbingRtt) return
    for (const window of this.windows) {
      const target = window.measure(nowMs)
      this.update(window)
      if (target === 0 || !this.isLongLink) this.windows.delete(window)
      else [this.lastTarget, this.lastTargetAtMs] = [target, nowMs]
    }
  }

  private updateAll(): void {
    this.countUpdate()
    for (const window of this.windows) this.update(window)
  }

  private update(window: StreamWindow): void {
    window.update()
    this.dueAtBytes += window.updateBytes
  }

  private countUpdate(): void {
    this.updates += 1
    this.dueAtBytes = this.link.received
    this.updatedAtMs = this.link.clock.monotonicMs()
    this.updateTimer?.cancel()
    this.updateTimer = undefined
  }

  private needsDrain(nowMs: number): boolean {
    const { rttMs, lagMs, sampleBytes, confirmedAtMs } = this.link
    if (sampleBytes < linkLimits.busyBytes || nowMs - this.drainedAtMs < drain.everyMs) return false
    return lagMs > rttMs * (nowMs - confirmedAtMs < drain.everyMs ? drain.factor : drain.staleFactor) + drain.marginMs
  }
}
