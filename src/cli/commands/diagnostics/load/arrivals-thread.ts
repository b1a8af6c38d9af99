/** The thread of arrivals.ts: reports when the schedule begins, then sleeps until each arrival and reports when it was due. */
import { parentPort, workerData } from 'node:worker_threads'
import { dueTimes, nowMs, type Schedule } from './arrivals.ts'

// oxlint-disable-next-line unicorn/require-post-message-target-origin -- a port of a thread, not a window
const report = (ms: number) => parentPort!.postMessage(ms)
const never = new Int32Array(new SharedArrayBuffer(4))
const startMs = nowMs()
report(startMs)
for (const atMs of dueTimes(workerData as Schedule)) {
  const waitMs = startMs + atMs - nowMs()
  // Nothing wakes this: it is a sleep with a resolution below a millisecond.
  if (waitMs > 0) Atomics.wait(never, 0, 0, waitMs)
  report(startMs + atMs)
}
