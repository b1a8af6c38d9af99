/**
 * Adapts the timeouts of etcd calls to the observed latency, as TCP does for retransmissions. On an overloaded machine, a fixed timeout
 * would cancel calls that are about to succeed, and the recovery would add more load.
 */

/**
 * A timeout is at least `margin` times the usual latency, but at most `most` times its base value: a caller would rather fail than wait
 * longer.
 */
const margin = 4
const most = 5

export class AnswerTimes {
  /** The estimated latency. It rises at once with each slow response, and falls slowly. */
  #usualMs = 0
  #missed = 0

  /** Returns the timeout for a call whose base timeout is `ms`. */
  limit(ms: number): number {
    return Math.min(ms * most, Math.max(ms, this.#usualMs * margin) * 2 ** this.#missed)
  }

  answered(tookMs: number): void {
    this.#usualMs = Math.max(tookMs, this.#usualMs + (tookMs - this.#usualMs) / 8)
    this.#missed = 0
  }

  missed(): void {
    this.#missed = Math.min(this.#missed + 1, most)
  }
}
