/** A clock that tests advance. Timers run in order; a timer that is set by another one runs in the same call if it is due. */
import type { Store } from '../../src/agent/state/store/store.ts'
import type { Clock, Timer } from '../../src/lib/clock.ts'

interface Pending {
  at: number
  order: number
  callback: () => void
}

export class FakeClock implements Clock {
  #now: number
  #monotonic = 0
  #order = 0
  readonly #pending = new Set<Pending>()

  constructor(nowMs = Date.UTC(2026, 0, 1)) {
    this.#now = nowMs
  }

  nowMs(): number {
    return this.#now
  }

  monotonicMs(): number {
    return this.#monotonic
  }

  after(ms: number, callback: () => void): Timer {
    const pending = { at: this.#monotonic + Math.max(0, ms), order: this.#order++, callback }
    this.#pending.add(pending)
    return { cancel: () => void this.#pending.delete(pending) }
  }

  /** Number of pending timers. */
  get timers(): number {
    return this.#pending.size
  }

  /** Advances the time and runs due timers. Promises settle after each timer. */
  async advance(ms: number): Promise<void> {
    const end = this.#monotonic + ms
    for (;;) {
      const next = this.#next(end)
      if (!next) break
      this.#pending.delete(next)
      this.#moveTo(Math.max(next.at, this.#monotonic))
      next.callback()
      await settle()
    }
    this.#moveTo(end)
    await settle()
  }

  /** Time passes as for a paused process: the timers that became due run only at its end. */
  pause(ms: number): Promise<void> {
    this.#moveTo(this.#monotonic + ms)
    return this.advance(0)
  }

  /** Sets only the wall clock, as an operator or NTP would. */
  setWallClock(nowMs: number): void {
    this.#now = nowMs
  }

  #next(end: number): Pending | undefined {
    let best: Pending | undefined
    for (const each of this.#pending) {
      if (each.at > end) continue
      if (!best || each.at < best.at || (each.at === best.at && each.order < best.order)) best = each
    }
    return best
  }

  #moveTo(at: number): void {
    this.#now += at - this.#monotonic
    this.#monotonic = at
  }
}

/** Lets time pass in steps of a second, so that a store that writes to a real disk can keep up with it. */
export async function passTime(clock: FakeClock, store: Pick<Store, 'txn'>, ms: number): Promise<void> {
  for (let leftMs = ms; leftMs > 0; leftMs -= 1000) {
    await clock.advance(Math.min(1000, leftMs))
    // It writes in order, so what was begun before is done as well.
    await store.txn({ ops: [{ op: 'delete', key: 'nothing' }] })
    await settle()
  }
}

/** Runs all queued microtasks and immediates. */
export async function settle(): Promise<void> {
  for (let i = 0; i < 3; i += 1) await new Promise(resolve => setImmediate(resolve))
}
