/**
 * Tracks the last write that this server's store refused. The failure is reported until a later write succeeds, and at least for the length
 * of the summary's window.
 */
import type { Clock } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import { trafficWindowMs } from '../../../wire/proxies/traffic-report.ts'

export class WriteFailures {
  readonly #clock: Clock
  #last: { message: string; atMs: number; hasRecovered: boolean } | undefined

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** The store's error message; undefined while writes succeed. */
  get message(): string | undefined {
    const last = this.#last
    return last && (!last.hasRecovered || this.#clock.monotonicMs() - last.atMs < trafficWindowMs) ? last.message : undefined
  }

  failed(error: unknown): void {
    this.#last = { message: messageOf(error), atMs: this.#clock.monotonicMs(), hasRecovered: false }
  }

  succeeded(): void {
    if (this.#last) this.#last.hasRecovered = true
  }
}
