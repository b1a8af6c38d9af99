/**
 * Limits concurrent retries to a share of the requests in flight, with a small minimum. Without it, retries would double the load of an upstream that
 * fails as a whole.
 */
import type { RetryLimits } from '../routing/balance-settings.ts'

export class RetryBudget {
  #limits: RetryLimits
  #retrying = 0

  constructor(limits: RetryLimits) {
    this.#limits = limits
  }

  update(limits: RetryLimits): void {
    this.#limits = limits
  }

  /** Retries in flight. */
  get retrying(): number {
    return this.#retrying
  }

  /** Returns true if one more retry may begin; then `end` must be called once. `requests` is the number in flight. */
  begin(requests: number): boolean {
    const { budgetMinimum, budgetPercent } = this.#limits
    if (this.#retrying >= Math.max(budgetMinimum, (requests * budgetPercent) / 100)) return false
    this.#retrying += 1
    return true
  }

  end(): void {
    this.#retrying -= 1
  }
}
