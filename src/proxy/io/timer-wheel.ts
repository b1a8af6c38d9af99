/**
 * One timer for many connections. Each connection stores its own deadlines, and every tick checks all connections. Requests therefore
 * create and cancel no timers, but time out up to one tick late.
 */
import { ChurnSet } from '../../lib/collections/churn.ts'
import { systemClock, type Clock } from '../../lib/clock.ts'

export interface Watched {
  check(nowMs: number): void
}

export class TimerWheel {
  readonly clock: Clock
  private readonly tickMs: number
  private readonly watched = new ChurnSet<Watched>()
  private isScheduled = false

  constructor(clock: Clock = systemClock, tickMs = 500) {
    this.clock = clock
    this.tickMs = tickMs
  }

  add(entry: Watched): void {
    this.watched.add(entry)
    this.schedule()
  }

  delete(entry: Watched): void {
    this.watched.delete(entry)
  }

  private schedule(): void {
    if (!this.isScheduled) this.clock.after(this.tickMs, this.tick)
    this.isScheduled = true
  }

  private readonly tick = (): void => {
    this.isScheduled = false
    const now = this.clock.monotonicMs()
    for (const entry of this.watched) entry.check(now)
    if (this.watched.size > 0) this.schedule()
  }
}

/** The default timer wheel. It holds no timer while it has no entries. */
export const sharedTimers = new TimerWheel()
