/** A response timeout that tolerates a pause of this process. After a pause, timers fire before a response that arrived meanwhile is read. */
import type { Clock, Timer } from '../../../lib/clock.ts'

/** A timer that fires later than this indicates that the process was paused. */
const lateMs = 500
/** Extra time to read the response after a pause. */
const graceMs = 1000

/** Calls `giveUp` unless it is cancelled within `ms`. */
export function responseTimeout(clock: Clock, ms: number, giveUp: () => void): Timer {
  const dueMs = clock.monotonicMs() + ms
  let timer = clock.after(ms, () => {
    if (clock.monotonicMs() - dueMs < lateMs) return giveUp()
    timer = clock.after(graceMs, giveUp)
  })
  return { cancel: () => timer.cancel() }
}
