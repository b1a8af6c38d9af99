/** Detects an app or an upstream that has stopped responding. Its requests have not ended, so no other counter shows them. */

/** Longer than the default request timeout, which reports its own failures. */
const stalledMs = 30_000

/** The requests to one destination whose response has not begun. */
export class WaitingRequests {
  #count = 0
  /** Since then, requests have waited without a break, and none has got a response. */
  #sinceMs = 0

  add(nowMs: number): void {
    if (this.#count++ === 0) this.#sinceMs = nowMs
  }

  /** `respondedMs` is 0 if the request has ended without a response. */
  remove(respondedMs: number): void {
    this.#count -= 1
    if (respondedMs !== 0) this.#sinceMs = respondedMs
  }

  stall(nowMs: number): { count: number; ageMs: number } | undefined {
    const ageMs = Math.round(nowMs - this.#sinceMs)
    return this.#count > 0 && ageMs >= stalledMs ? { count: this.#count, ageMs } : undefined
  }
}
