/**
 * Helps failure detectors to tolerate pauses of their own process (a VM snapshot, SIGSTOP, swapping). A paused process receives nothing,
 * and afterwards its timers fire before it reads what has arrived. So a late timer proves no failure of another process.
 */
import type { Clock, Timer } from '../clock.ts'

/** How long other processes get to reconnect after a start, a failover or a pause of a server. */
export const reconnectGraceMs = 30_000

/** True if a timer fired so late that input may still be unread. Its callback must then not declare a failure. */
export const isStall = (lateMs: number) => lateMs > 1000

/** True if a timer fired so late that other processes may have given up their connections. The caller must then start a grace period. */
export const isPause = (lateMs: number) => lateMs > 2500

const steps = 4

/**
 * Calls back after this process has been running for `ms`. The time is counted in steps, and a step during which the process stalled is
 * repeated.
 */
export function afterRunningFor(clock: Clock, ms: number, callback: () => void): Timer {
  let timer: Timer
  const wait = (leftMs: number) => {
    const [sinceMs, stepMs] = [clock.monotonicMs(), Math.min(leftMs, Math.ceil(ms / steps))]
    timer = clock.after(stepMs, () => {
      if (isStall(clock.monotonicMs() - sinceMs - stepMs)) wait(leftMs)
      else if (leftMs > stepMs) wait(leftMs - stepMs)
      else callback()
    })
  }
  wait(ms)
  return { cancel: () => timer.cancel() }
}
