/** Runs background work repeatedly. Each interval begins when the previous run has ended, so runs never overlap. */
import type { Clock, Timer } from '../../lib/clock.ts'
import { messageOf } from '../../lib/errors.ts'
import { logInternalError } from '../../lib/internal-error.ts'
import type { Logger } from '../../lib/log.ts'

export interface PeriodicOptions {
  everyMs: number
  /** The delay of the first run; default: `everyMs`. With `now`, the constructor begins that run. */
  firstMs?: number | 'now'
  /** The log entry for a run that throws. Without it, such a run is logged as an internal error. */
  failure?: { level: 'debug' | 'warn' | 'error'; message: string }
  clock: Clock
  logger: Logger
}

export class PeriodicTask {
  /** Resolves when the latest run has ended. It never rejects. */
  latestRun: Promise<void> = Promise.resolve()
  readonly #options: PeriodicOptions
  readonly #work: (stopped: AbortSignal) => Promise<void> | void
  readonly #stop = new AbortController()
  #timer: Timer | undefined

  /** After each `await`, `work` should check `stopped` before it acts. */
  constructor(options: PeriodicOptions, work: (stopped: AbortSignal) => Promise<void> | void) {
    this.#options = options
    this.#work = work
    const { everyMs, firstMs = everyMs } = options
    if (firstMs === 'now') this.latestRun = this.#run()
    else this.#schedule(firstMs)
  }

  /** Starts no further run, and does not wait for one in progress. Use it where that run may be waiting for an unreachable store. */
  stop(): void {
    this.#stop.abort()
    this.#timer?.cancel()
  }

  /** Stops, and waits for a run in progress. */
  close(): Promise<void> {
    this.stop()
    return this.latestRun
  }

  #schedule(ms: number): void {
    this.#timer = this.#options.clock.after(ms, () => (this.latestRun = this.#run()))
  }

  async #run(): Promise<void> {
    const { everyMs, failure, logger } = this.#options
    const { signal } = this.#stop
    try {
      await this.#work(signal)
    } catch (error) {
      if (!failure) logInternalError(logger, error, 'running periodic work')
      // A stopped task does not retry, and its run often fails only because the store has closed.
      else if (!signal.aborted) logger[failure.level]({ error: messageOf(error) }, failure.message)
    }
    if (!signal.aborted) this.#schedule(everyMs)
  }
}
