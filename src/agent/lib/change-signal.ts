/** Lets several callers wait for the next change, each with its own timeout. */
import type { Clock } from '../../lib/clock.ts'

export class ChangeSignal {
  readonly #clock: Clock
  readonly #waiting = new Set<() => void>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Signals a change, which wakes all waiters. */
  tell(): void {
    for (const done of this.#waiting) done()
  }

  /** Resolves on the next change, after `ms`, or when `signal` aborts. */
  within(ms: number, signal?: AbortSignal): Promise<void> {
    return new Promise(resolve => {
      const done = () => {
        timer.cancel()
        signal?.removeEventListener('abort', done)
        this.#waiting.delete(done)
        resolve()
      }
      const timer = this.#clock.after(ms, done)
      signal?.addEventListener('abort', done)
      this.#waiting.add(done)
    })
  }
}
