/**
 * Simulated time. Due events run in order of time, then of scheduling, and everything that one causes settles before the next. A simulation
 * uses a single timeline, so that a seed always gives the same run.
 */
import type { Clock, Timer } from '../../../../../src/lib/clock.ts'

interface Pending {
  atMs: number
  run: () => void
}

/** Times are multiples of a power of two, so that sums and differences are exact. */
const stepsPerMs = 1024
/** More events at the same time mean that a timer reschedules itself endlessly. */
const maxAtOnce = 10_000
const epochMs = Date.UTC(2026, 0, 1)

export class Timeline implements Clock {
  #nowMs = 0
  /** Sorted; the next event is last. */
  readonly #pending: Pending[] = []
  /** Number of events that have run. */
  events = 0

  nowMs(): number {
    return epochMs + this.#nowMs
  }

  monotonicMs(): number {
    return this.#nowMs
  }

  after(ms: number, run: () => void): Timer {
    const pending = { atMs: Math.ceil((this.#nowMs + Math.max(0, ms)) * stepsPerMs) / stepsPerMs, run }
    let low = 0
    let high = this.#pending.length
    while (low < high) {
      const middle = (low + high) >> 1
      // Insert before events of the same time, so that they run first.
      if (this.#pending[middle]!.atMs > pending.atMs) low = middle + 1
      else high = middle
    }
    this.#pending.splice(low, 0, pending)
    return {
      cancel: () => {
        const at = this.#pending.lastIndexOf(pending)
        if (at >= 0) this.#pending.splice(at, 1)
      },
    }
  }

  wait(ms: number): Promise<void> {
    return new Promise(resolve => void this.after(ms, resolve))
  }

  /** Runs due events until `stop`, called after each event, returns true. Returns why it could not. */
  async run(stop: () => boolean): Promise<string | undefined> {
    let atOnce = 0
    await settled()
    for (;;) {
      const next = this.#pending.pop()
      if (!next) return 'nothing happens any more'
      atOnce = next.atMs === this.#nowMs ? atOnce + 1 : 0
      if (atOnce > maxAtOnce) return 'time stands still'
      this.#nowMs = next.atMs
      this.events += 1
      next.run()
      await settled()
      if (stop()) return undefined
    }
  }
}

/** Resolves when pending promises have continued and subscribers of the tables were called. */
async function settled(): Promise<void> {
  await new Promise(resolve => setImmediate(resolve))
  await new Promise(resolve => setImmediate(resolve))
}

/** The clock of one process: its timers end with it, and wait while it stands still. */
export class ProcessClock implements Clock {
  readonly #timeline: Timeline
  readonly #startMs: number
  #dead = false
  /** What has to happen once the process goes on; undefined while it runs. */
  #held: (() => void)[] | undefined

  constructor(timeline: Timeline) {
    this.#timeline = timeline
    this.#startMs = timeline.monotonicMs()
  }

  nowMs(): number {
    return this.#timeline.nowMs()
  }

  /** Counts from the start of the process, like a real monotonic clock. */
  monotonicMs(): number {
    return this.#timeline.monotonicMs() - this.#startMs
  }

  after(ms: number, run: () => void): Timer {
    let isCancelled = false
    const timer = this.#timeline.after(ms, () => this.run(() => !isCancelled && run()))
    return {
      cancel: () => {
        isCancelled = true
        timer.cancel()
      },
    }
  }

  /** Does something in this process: at once, after its pause, or never. */
  run(run: () => void): void {
    if (this.#dead) return
    if (this.#held) this.#held.push(run)
    else run()
  }

  get isPaused(): boolean {
    return this.#held !== undefined
  }

  /** Like SIGSTOP. Time goes on. */
  pause(): void {
    this.#held ??= []
  }

  resume(): void {
    const held = this.#held ?? []
    this.#held = undefined
    // One after another, with what each of them causes in between.
    for (const each of held) this.after(0, each)
  }

  die(): void {
    this.#dead = true
  }
}
