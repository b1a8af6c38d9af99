/** Exponential backoff with jitter, which starts over after a success. */

export interface BackoffLimits {
  firstMs: number
  maxMs: number
  /** The fraction of the wait that is random, from 0 to 1. */
  jitter: number
}

export class Backoff {
  readonly #limits: BackoffLimits
  readonly #random: () => number
  #failures = 0

  constructor(limits: BackoffLimits, random: () => number = Math.random) {
    this.#limits = limits
    this.#random = random
  }

  /** Records a failure and returns the wait before the next attempt. */
  nextMs(): number {
    const { firstMs, maxMs, jitter } = this.#limits
    const full = Math.min(maxMs, firstMs * 2 ** Math.min(this.#failures, 30))
    this.#failures += 1
    return full * (1 - jitter) + full * jitter * this.#random()
  }

  reset(): void {
    this.#failures = 0
  }
}
