/** Keeps V8's bursts of compilation out of a proxy's requests. They delay the main thread on a shared core, and use up a low CPU limit. */
import { mayTune, v8 } from './v8.ts'

/** The quick compiler Maglev optimizes code before TurboFan does. Without it, code that waits for TurboFan is slow. */
const hasMaglev = Boolean(Reflect.get(process.config.variables, 'v8_enable_maglev'))
/** A proxy is busy if its event loop is active for this fraction of each of several seconds in a row. Time spent throttled counts. */
const busy = { utilization: 0.5, seconds: 3 } as const

/** Call this after the code cache is written, because it changes V8's flags. */
export function tuneOptimizer(): void {
  // Loop peeling and Maglev's inlining lengthen the bursts, for code that is hardly faster.
  if (mayTune(/inlin|peeling/)) v8().setFlagsFromString('--no-turbo-loop-peeling --no-maglev-inlining')
  if (hasMaglev && mayTune(/turbofan|turbo.filter|maglev/)) postponeTurboFan()
}

/**
 * TurboFan only repays its compilation under heavy load. The filter `~` matches no function. `--no-turbofan` would not do, because code
 * that Maglev compiles under that flag is never optimized further.
 */
function postponeTurboFan(): void {
  v8().setFlagsFromString('--turbo-filter=~')
  let last = performance.eventLoopUtilization()
  let busySeconds = 0
  const timer = setInterval(() => {
    const now = performance.eventLoopUtilization()
    busySeconds = performance.eventLoopUtilization(now, last).utilization >= busy.utilization ? busySeconds + 1 : 0
    last = now
    if (busySeconds < busy.seconds) return
    clearInterval(timer)
    v8().setFlagsFromString('--turbo-filter=*')
  }, 1000).unref()
}
