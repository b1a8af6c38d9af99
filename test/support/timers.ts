// Control over timers for tests with real sockets, where a FakeClock would stop too much.
import type { Test } from 'tap'
import { systemClock, type Clock } from '../../src/lib/clock.ts'

/**
 * Timeouts of at least `fromMs` that are set from now on do not fire until the test ends or the returned function is called, so they cannot be the cause of
 * what happens meanwhile. Covers the global `setTimeout` and `systemClock`; not socket timeouts, or deadlines that a TimerWheel polls.
 */
export function holdTimers(t: Pick<Test, 'teardown'>, fromMs: number): () => void {
  const original = globalThis.setTimeout
  let isHolding = true
  const holding = (callback: (...args: unknown[]) => void, ms = 0, ...args: unknown[]) => {
    const timer: NodeJS.Timeout = original(() => (isHolding && ms >= fromMs ? void timer.refresh() : callback(...args)), ms)
    return timer
  }
  globalThis.setTimeout = holding as typeof setTimeout
  const release = () => {
    if (isHolding) globalThis.setTimeout = original
    isHolding = false
  }
  t.teardown(release)
  return release
}

/** A clock for a TimerWheel. It advances by one tick at each tick, so the time in which the process does not run is not counted. */
export function tickClock(): Clock {
  let passedMs = 1
  return {
    ...systemClock,
    monotonicMs: () => passedMs,
    after(ms, callback) {
      const dueMs = passedMs + ms
      return systemClock.after(ms, () => {
        passedMs = Math.max(passedMs, dueMs)
        callback()
      })
    },
  }
}

/** Pauses for at least `ms`, and for one turn of the event loop every 5 ms. For work within this process that no event or state shows. */
export async function pauseInTurns(ms: number): Promise<void> {
  for (let passedMs = 0; passedMs < ms; passedMs += 5) await new Promise(resolve => setTimeout(resolve, 5))
}
