/** A timeout for an answer. A pause of this process does not count: the answer may have arrived meanwhile, and is read only after the timers. */
import type { Clock, Timer } from '../../../lib/clock.ts'

/** A timer that is later than this has met a pause. */
const lateMs = 500
/** Then the answer has this time to be read. */
const graceMs = 1000

/** Calls `giveUp` unless it is cancelled within `ms`. */
export function patience(clock: Clock, ms: number, giveUp: () => void): Timer {
  const dueMs = clock.monotonicMs() + ms
  let timer = clock.after(ms, () => {
    if (clock.monotonicMs() - dueMs < lateMs) return giveUp()
    timer = clock.after(graceMs, giveUp)
  })
  return { cancel: () => timer.cancel() }
}
