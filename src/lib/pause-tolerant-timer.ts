/**
 * A timeout for another process's silence. While this process is paused (a VM snapshot, SIGSTOP, swapping) it cannot receive anything, and afterwards
 * its timers fire before it reads what has arrived. So the time is counted in steps, and a step that ends late is repeated.
 */
import type { Clock, Timer } from './clock.ts'

const steps = 4
const lateMs = 1000

export function afterRunningFor(clock: Clock, ms: number, callback: () => void): Timer {
  let timer: Timer
  const wait = (leftMs: number) => {
    const [sinceMs, stepMs] = [clock.monotonicMs(), Math.min(leftMs, Math.ceil(ms / steps))]
    timer = clock.after(stepMs, () => {
      if (clock.monotonicMs() - sinceMs > stepMs + lateMs) wait(leftMs)
      else if (leftMs > stepMs) wait(leftMs - stepMs)
      else callback()
    })
  }
  wait(ms)
  return { cancel: () => timer.cancel() }
}
