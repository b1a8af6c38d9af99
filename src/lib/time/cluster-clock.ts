/**
 * Estimates, on any host of a cluster, the current time of the cluster's servers. Shares and tokens expire by this estimate, so a host with
 * a skewed clock expires them neither early nor late. While no server answers, the estimate never goes back, whatever the host's clock
 * does. A server can set the estimate back only as far as this host's wall clock or monotonic clock agrees. So setting back a single clock
 * revives nothing that has expired.
 */
import * as z from 'zod'
import type { Clock } from '../clock.ts'

/** A smaller difference between the servers' clock and the host's is ignored, because it may be the delay of a message. */
export const negligibleSkewMs = 2000
/** A larger difference between the servers' clock and the host's means that one of them is wrong. The later time is then used. */
const maxSkewMs = 3_600_000
/** Lowest assumed rate of the servers' clock relative to this host's. The clocks of two hosts may run at slightly different rates. */
const slowestRate = 0.999

export const SavedClock = z.object({ nowMs: z.number(), offsetMs: z.number() })
export type SavedClock = z.infer<typeof SavedClock>

export class ClusterClock {
  readonly #host: Clock
  /** The estimate minus the monotonic clock. */
  #baseMs = -Infinity
  /** The servers' clock minus the wall clock of the host. */
  #offsetMs = 0
  #reading: { ms: number; monotonicMs: number } | undefined
  /** `earliestMs` minus the monotonic clock. */
  #earliestBaseMs = -Infinity

  constructor(host: Clock) {
    this.#host = host
  }

  /**
   * Returns the estimated time of the servers. It follows the wall clock forwards, because the monotonic clock stops while the host is
   * suspended.
   */
  nowMs(): number {
    const monotonicMs = this.#host.monotonicMs()
    this.#baseMs = Math.max(this.#baseMs, this.#host.nowMs() + this.#offsetMs - monotonicMs)
    return Math.floor(this.#baseMs + monotonicMs)
  }

  /**
   * Returns a lower bound for the current time: both the servers' clock and this host's have passed it, even if the host's was set back
   * since. One clock that is ahead does not raise it.
   */
  earliestMs(): number {
    return this.#earliestBaseMs + this.#host.monotonicMs()
  }

  /** Sets the servers' time. Call it with each message of a server. The default is the host's time. */
  set(serverMs = this.#host.nowMs()): void {
    const [hostMs, monotonicMs] = [this.#host.nowMs(), this.#host.monotonicMs()]
    const last = this.#reading
    const countedMs = last ? last.ms + (monotonicMs - last.monotonicMs) * slowestRate : -Infinity
    const ms = Math.max(serverMs, Math.min(hostMs, countedMs))
    const skewMs = Math.abs(ms - hostMs)
    this.#reading = { ms, monotonicMs }
    this.#earliestBaseMs = Math.min(serverMs, Math.max(hostMs, this.earliestMs())) - monotonicMs
    this.#offsetMs = skewMs < negligibleSkewMs || skewMs > maxSkewMs ? 0 : Math.round(ms - hostMs)
    this.#baseMs = (skewMs < negligibleSkewMs ? hostMs : ms) - monotonicMs
  }

  /**
   * Applies the time estimate of another process that cannot reach a server either. Once a time has been set, this only moves the estimate
   * forwards.
   */
  advance(estimateMs: number): void {
    if (this.#reading === undefined) this.set(estimateMs)
    else this.#baseMs = Math.max(this.#baseMs, estimateMs - this.#host.monotonicMs())
  }

  save(): SavedClock {
    return { nowMs: this.nowMs(), offsetMs: this.#offsetMs }
  }

  restore({ nowMs, offsetMs }: SavedClock): void {
    this.set(this.#host.nowMs() + offsetMs)
    this.#earliestBaseMs = -Infinity
    this.advance(nowMs)
  }
}
