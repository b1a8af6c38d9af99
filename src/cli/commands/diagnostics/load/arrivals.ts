/**
 * Due times of requests in an open loop. A separate thread (arrivals-thread.ts) sleeps until the next one, because Node's timers only have
 * whole milliseconds and a busy loop would take CPU time from the measured proxies.
 */
import { Worker } from 'node:worker_threads'

/** Milliseconds on a clock that all threads share. */
export function nowMs(): number {
  return Number(process.hrtime.bigint()) / 1e6
}

export const pacings = ['poisson', 'constant'] as const
export type Pacing = (typeof pacings)[number]

export interface Schedule {
  count: number
  durationMs: number
  pacing: Pacing
}

/**
 * Yields exactly `count` ascending times below `durationMs`. Those of a Poisson process with a known count are independent and uniformly
 * distributed, like the requests of many users, so each step draws the earliest of the remaining ones.
 */
export function* dueTimes({ count, durationMs, pacing }: Schedule, random = Math.random): Generator<number> {
  for (let i = 0, atMs = 0; i < count; i++) {
    if (pacing === 'constant') yield (i * durationMs) / count
    else yield (atMs -= (durationMs - atMs) * Math.expm1(Math.log1p(-random()) / (count - i)))
  }
}

/** Calls `due` at each arrival with its time. Ends after the last one, or when `signal` is aborted, and returns when the schedule began. */
export function arrivals(schedule: Schedule, due: (intendedMs: number) => void, signal?: AbortSignal): Promise<number> {
  return new Promise((resolve, reject) => {
    // For the bundled program, scripts/build-program.js puts this file beside the bundles.
    const thread = new Worker(new URL('./arrivals-thread.js', import.meta.url), { workerData: schedule })
    let startMs = nowMs()
    signal?.addEventListener('abort', () => void thread.terminate())
    thread.once('message', (ms: number) => {
      startMs = ms
      thread.on('message', due)
    })
    thread.once('error', reject)
    thread.once('exit', () => resolve(startMs))
  })
}
