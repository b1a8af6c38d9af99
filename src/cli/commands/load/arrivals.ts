/**
 * Due times of requests in an open loop: a Poisson process, like requests of many independent users. A separate thread (arrivals-thread.ts) sleeps until the next
 * one, because Node's timers only have whole milliseconds and a busy loop would take CPU time from the measured proxies.
 */
import { Worker } from 'node:worker_threads'

/** Milliseconds on a clock that all threads share. */
export function nowMs(): number {
  return Number(process.hrtime.bigint()) / 1e6
}

/** Time to the next arrival at `rate` per second, from a uniform random number in [0, 1). */
export function exponentialGapMs(rate: number, uniform: number): number {
  return (-Math.log1p(-uniform) / rate) * 1000
}

export interface ArrivalsWish {
  rate: number
  durationMs: number
  signal?: AbortSignal | undefined
}

/** Calls `due` at each arrival with its time. Ends after the last one, or when `signal` is aborted. */
export function arrivals({ signal, ...wish }: ArrivalsWish, due: (intendedMs: number) => void): Promise<void> {
  return new Promise((resolve, reject) => {
    // For the bundled program, scripts/build-program.js puts this file beside the bundles.
    const thread = new Worker(new URL('./arrivals-thread.js', import.meta.url), { workerData: wish })
    signal?.addEventListener('abort', () => void thread.terminate())
    thread.on('message', due)
    thread.once('error', reject)
    thread.once('exit', () => resolve())
  })
}
