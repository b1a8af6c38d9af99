/**
 * Excludes something that fails for a wait that grows with each trip. Instances, gateways and connections each have breakers. A breaker is
 * closed until it trips, and then open until its wait is over. After that it admits calls again, but remembers its trips until `reset`, so
 * the next wait is longer. It knows no connection and reads no clock: its owner classifies the calls and passes the time.
 */

export interface Backoff {
  /** The wait after the first trip. */
  readonly baseMs: number
  readonly maxMs: number
  /** Each further trip adds `baseMs` to the wait (`linear`), or doubles the wait (`exponential`). */
  readonly growth: 'linear' | 'exponential'
}

export class Breaker {
  /** Consecutive failures since the last trip. The owner sets this to 0 after a success. */
  failures = 0
  #trips = 0
  #untilMs = -Infinity

  /** Number of trips since the last reset. */
  get trips(): number {
    return this.#trips
  }

  /** End of the last wait, or -Infinity if there was none. */
  get untilMs(): number {
    return this.#untilMs
  }

  isOpen(nowMs: number): boolean {
    return nowMs < this.#untilMs
  }

  /** Returns how much longer the breaker stays open, or 0. */
  remainingMs(nowMs: number): number {
    return Math.max(0, this.#untilMs - nowMs)
  }

  /**
   * Counts a failure. Returns true if there are `maxFailures` in a row; the owner then calls `trip`, unless it cannot spare what has failed.
   * Failures do not count while the breaker is open, because those calls began before it tripped.
   */
  failed(nowMs: number, maxFailures: number): boolean {
    return !this.isOpen(nowMs) && ++this.failures >= maxFailures
  }

  /** Opens the breaker for the next wait of `backoff`, and returns that wait. */
  trip(nowMs: number, { baseMs, maxMs, growth }: Backoff): number {
    const waitMs = Math.min(baseMs * (growth === 'linear' ? this.#trips + 1 : 2 ** this.#trips), maxMs)
    this.failures = 0
    this.#trips += 1
    this.#untilMs = nowMs + waitMs
    return waitMs
  }

  /** Keeps the breaker open for at least `ms` without counting a trip, so that a trial in progress is the only one. */
  hold(nowMs: number, ms: number): void {
    this.#untilMs = Math.max(this.#untilMs, nowMs + ms)
  }

  /** Closes the breaker, and forgets its failures and trips. */
  reset(): void {
    this.failures = 0
    this.#trips = 0
    this.#untilMs = -Infinity
  }
}
