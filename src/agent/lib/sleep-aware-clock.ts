/**
 * A clock whose monotonic time includes sleep. On Linux, the monotonic clock stops while a host is suspended, so data would still look
 * fresh after days. The wall clock jumps ahead in that case, and such jumps are added here. Setting the wall clock ahead has the same
 * effect, so an age may be too long but never too short. Setting it back has none.
 */
import type { Clock } from '../../lib/clock.ts'

/** Smaller jumps are treated as corrections of the wall clock, not as sleep. */
const jumpMs = 10_000

export function sleepAware(clock: Clock): Clock {
  let sleptMs = 0
  let offsetMs = clock.nowMs() - clock.monotonicMs()
  return {
    nowMs: () => clock.nowMs(),
    monotonicMs: () => {
      const monotonicMs = clock.monotonicMs()
      const aheadMs = clock.nowMs() - monotonicMs - offsetMs
      if (Math.abs(aheadMs) >= jumpMs) {
        offsetMs += aheadMs
        sleptMs += Math.max(0, aheadMs)
      }
      return monotonicMs + sleptMs
    },
    after: (ms, callback) => clock.after(ms, callback),
  }
}
