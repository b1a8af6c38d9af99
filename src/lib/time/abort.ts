/** Timeouts for operations that can also be aborted in other ways. */
import type { Clock, Timer } from '../clock.ts'
import { timerDelay } from '../duration.ts'

/**
 * Returns a signal that is aborted with `signal`, or after `ms`. `AbortSignal.any([signal, AbortSignal.timeout(ms)])` may never time out,
 * because Node garbage-collects a timeout signal that nothing else refers to.
 */
export function abortAfter(signal: AbortSignal, ms: number): AbortSignal {
  const controller = new AbortController()
  const abort = () => {
    clearTimeout(timer)
    signal.removeEventListener('abort', abort)
    controller.abort(signal.aborted ? signal.reason : new DOMException('The operation was aborted due to timeout', 'TimeoutError'))
  }
  const timer = setTimeout(abort, timerDelay(ms))
  timer.unref()
  if (signal.aborted) abort()
  else signal.addEventListener('abort', abort)
  return controller.signal
}

/** Resolves after `ms`, or when `signal` is aborted. */
export function pause(clock: Clock, ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise(resolve => {
    const end = () => {
      timer.cancel()
      signal?.removeEventListener('abort', end)
      resolve()
    }
    const timer = clock.after(ms, end)
    signal?.addEventListener('abort', end)
  })
}

/** Awaits `promise`, but rejects with the error that `late` returns if it takes longer than `ms`. */
export async function inTime<T>(clock: Clock, ms: number, promise: Promise<T>, late: () => Error): Promise<T> {
  let timer: Timer | undefined
  const limit = new Promise<never>((_, reject) => (timer = clock.after(Math.max(0, ms), () => reject(late()))))
  try {
    return await Promise.race([promise, limit])
  } finally {
    timer?.cancel()
  }
}
