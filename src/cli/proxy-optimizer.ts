/** Keeps V8's bursts of compilation out of a proxy's requests. They delay the main thread on a shared core, and use up a low CPU limit. */
import { mayTune, v8 } from './v8.ts'

/** The quick compiler Maglev optimizes code before TurboFan does. Without it, code that waits for TurboFan is slow. */
const hasMaglev = Boolean(Reflect.get(process.config.variables, 'v8_enable_maglev'))
/**
 * A proxy is busy once its event loop has been active for `excessSeconds` more than the fraction `fromUtilization` of the time. Time spent
 * throttled counts. One second counts up to `maxUtilization`, so that a short burst is not enough.
 */
const busy = { fromUtilization: 0.25, maxUtilization: 0.5, excessSeconds: 0.75 } as const

/** Call this after the code cache is written, because it changes V8's flags. */
export function tuneOptimizer(): void {
  // Loop peeling and Maglev's inlining lengthen the bursts, for code that is hardly faster.
  if (mayTune(/inlin|peeling/)) v8().setFlagsFromString('--no-turbo-loop-peeling --no-maglev-inlining')
  if (hasMaglev && mayTune(/turbofan|turbo.filter|maglev/)) postponeTurboFan()
}

/**
 * TurboFan only repays its compilation under lasting load. The filter `~` matches no function. `--no-turbofan` would not do, because code
 * that Maglev compiles under that flag is never optimized further.
 */
function postponeTurboFan(): void {
  v8().setFlagsFromString('--turbo-filter=~')
  let last = performance.eventLoopUtilization()
  let excessSeconds = 0
  const timer = setInterval(() => {
    const now = performance.eventLoopUtilization()
    const { utilization } = performance.eventLoopUtilization(now, last)
    excessSeconds = Math.max(0, excessSeconds + Math.min(utilization, busy.maxUtilization) - busy.fromUtilization)
    last = now
    if (excessSeconds < busy.excessSeconds) return
    clearInterval(timer)
    v8().setFlagsFromString('--turbo-filter=*')
  }, 1000).unref()
}
