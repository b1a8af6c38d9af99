/**
 * Spreads out the work of V8's optimizing compiler in a proxy whose CPU limit is below one processor. Most functions of the request path
 * get hot together. Their compilation then uses up the quota, and the kernel stops the process for the rest of the period. Less inlining
 * shortens the jobs, and a higher threshold leaves gaps between them. Both cost CPU, so they do not pay without such a limit.
 *
 * After a change, measure for minutes and on each Node: a higher threshold may only postpone a burst.
 */
import { cpuQuota } from './process/processors.ts'
import { hasUserFlag, v8 } from './v8.ts'

const shorterJobs = '--max-inlined-bytecode-size-cumulative=200 --no-turbo-loop-peeling'
const usualJobs = '--max-inlined-bytecode-size-cumulative=920 --turbo-loop-peeling'
const slowdown = 6
/** Above this event loop utilization, the proxy needs the faster code at once. */
const busyUtilization = 0.4
/** The request path is compiled by the time the event loop has been active for this long. */
const compiledAfterMs = 60_000

/** The flag that sets the threshold, with its default. An unknown V8 is left alone, because it prints an error for a flag that it lacks. */
function thresholdOf(nodeMajor: number): { flag: string; usual: number } | undefined {
  if (nodeMajor === 20) return { flag: 'interrupt-budget', usual: 67_584 }
  return nodeMajor >= 22 && nodeMajor <= 26 ? { flag: 'invocation-count-for-turbofan', usual: 3000 } : undefined
}

/** Call this only after the program has loaded and its code cache is written. */
export function paceOptimizer(): void {
  const threshold = thresholdOf(parseInt(process.versions.node))
  if (!threshold || hasUserFlag(/interrupt.budget|invocation.count|inlin|peeling/) || cpuQuota() >= 1) return
  v8().setFlagsFromString('--no-maglev-inlining')
  const pace = (isPaced: boolean) =>
    v8().setFlagsFromString(`${isPaced ? shorterJobs : usualJobs} --${threshold.flag}=${threshold.usual * (isPaced ? slowdown : 1)}`)
  let before = performance.eventLoopUtilization()
  const timer = setInterval(() => {
    const isBusy = performance.eventLoopUtilization(before).utilization > busyUtilization
    before = performance.eventLoopUtilization()
    const isCompiled = before.active > compiledAfterMs
    pace(!isBusy && !isCompiled)
    if (isCompiled) clearInterval(timer)
  }, 1000).unref()
  pace(true)
}
