/** The thread of arrivals.ts: sleeps until each arrival and reports when it was due. */
import { parentPort, workerData } from 'node:worker_threads'
import { exponentialGapMs, nowMs, type ArrivalsWish } from './arrivals.ts'

const { rate, durationMs } = workerData as ArrivalsWish
const never = new Int32Array(new SharedArrayBuffer(4))
const startMs = nowMs()
for (
  let nextMs = startMs + exponentialGapMs(rate, Math.random());
  nextMs <= startMs + durationMs;
  nextMs += exponentialGapMs(rate, Math.random())
) {
  const waitMs = nextMs - nowMs()
  // Nothing wakes this: it is a sleep with a resolution below a millisecond.
  if (waitMs > 0) Atomics.wait(never, 0, 0, waitMs)
  // oxlint-disable-next-line unicorn/require-post-message-target-origin -- a port of a thread, not a window
  parentPort!.postMessage(nextMs)
}
