// Waits for events of other processes. Each wait has a generous timeout by own-time.ts, so that a busy machine does not cause failures, and names what was
// awaited in its error.
import { ownNow } from './own-time.ts'

export const patienceMs = 60_000

/** A probe may send a request or start a process, so a long wait polls less often. Latency targets need the full resolution. */
const pauseAfter = (waitedMs: number) => (process.env['ISTHMUS_TIMED'] === '1' ? 25 : Math.min(Math.max(25, waitedMs / 8), 500))

/** Calls `probe` until its result is truthy. After `timeoutMs`, fails with `what` and the last error. Give `everyMs` to catch a brief state. */
export async function until<T>(
  what: string,
  probe: () => Promise<T | undefined | false>,
  timeoutMs = patienceMs,
  everyMs?: number,
): Promise<T> {
  const began = ownNow()
  let last: unknown
  for (;;) {
    try {
      const found = await probe()
      if (found !== undefined && found !== false) return found
    } catch (error) {
      last = error
    }
    const waitedMs = ownNow() - began
    if (waitedMs > timeoutMs) throw new Error(`${what}: not within ${timeoutMs} ms${last instanceof Error ? ` (${last.message})` : ''}`)
    await new Promise(resolve => setTimeout(resolve, everyMs ?? pauseAfter(waitedMs)))
  }
}

/** Polls a condition every few ms. The condition must not throw. Returns the time that passed. */
export async function eventually(holds: () => boolean | Promise<boolean>, timeoutMs = patienceMs): Promise<number> {
  const began = ownNow()
  while (!(await holds())) {
    if (ownNow() - began > timeoutMs) throw new Error(`not within ${timeoutMs} ms: ${holds.toString()}`)
    await new Promise(resolve => setTimeout(resolve, 5))
  }
  return ownNow() - began
}

/** Adds a timeout to a promise. */
export async function within<T>(what: string, promise: Promise<T>, timeoutMs = patienceMs): Promise<T> {
  const end = ownNow() + timeoutMs
  let timer: NodeJS.Timeout | undefined
  const late = new Promise<never>((_, reject) => {
    const look = () => {
      const leftMs = end - ownNow()
      if (leftMs > 0) timer = setTimeout(look, Math.min(leftMs + 1, 100))
      else reject(new Error(`${what}: not within ${timeoutMs} ms`))
    }
    look()
  })
  try {
    return await Promise.race([promise, late])
  } finally {
    clearTimeout(timer)
  }
}
