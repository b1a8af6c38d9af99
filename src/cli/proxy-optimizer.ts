/**
 * Shortens the jobs of V8's optimizing compiler in a proxy whose CPU limit is below one processor. A long job uses up the quota, and the
 * kernel then stops the process for the rest of the period. Less inlining makes slightly slower code, so it does not pay without a limit.
 *
 * A higher threshold for optimization would avoid more stalls, but costs a third more CPU for minutes.
 */
import { cpuQuota } from './process/processors.ts'
import { hasUserFlag, v8 } from './v8.ts'

const shorterJobs = '--max-inlined-bytecode-size-cumulative=200 --no-turbo-loop-peeling --no-maglev-inlining'
/** A later V8 is left alone, because it prints an error for a flag that it lacks. */
const newestNodeWithFlags = 26

/** Call this only after the program has loaded and its code cache is written. */
export function shortenOptimizerJobs(): void {
  if (parseInt(process.versions.node) > newestNodeWithFlags || hasUserFlag(/inlin|peeling/) || cpuQuota() >= 1) return
  v8().setFlagsFromString(shorterJobs)
}
