// A clock that stops while this process is ready to run but gets no processor. Timeouts and bounds on CPU-bound work use it, so that other load on the
// machine does not make them fail.
import { readFileSync } from 'node:fs'

/** Time in ms during which the main thread was ready but did not run. Linux only; 0 elsewhere. */
function heldUpMs(): number {
  try {
    return Number(readFileSync('/proc/self/schedstat', 'latin1').split(' ')[1]) / 1e6
  } catch {
    return 0
  }
}

/** Like performance.now(). Only for upper bounds: measured by this clock, a timer may seem to fire early. */
export function ownNow(): number {
  return performance.now() - heldUpMs()
}
