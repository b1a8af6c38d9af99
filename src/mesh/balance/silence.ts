/**
 * Tells an instance that hangs from one that holds long polls. Callers often give up before any timeout of the proxy, so their abandoned
 * requests are the only evidence. A long poll is abandoned too, but a good part of the other requests is answered meanwhile.
 */

export const silenceLimits = {
  /** A shorter wait shows nothing, because impatient callers cancel slow requests. */
  hungAfterMs: 1500,
  /** A request that has waited for longer is a long poll, if any other was answered meanwhile. */
  longPollMs: 20_000,
  /** Each response excuses this many unanswered requests, so that one cheap path does not hide that all others hang. */
  excusedPerResponse: 4,
  /** An instance that still responds hangs if more requests than this are not excused. */
  mostUnexcused: 16,
} as const

export class Silence {
  #respondedAtMs = -Infinity
  /** When the first request was sent that has ended unanswered since the last response. */
  #sinceMs = Infinity
  #unexcused = 0

  responded(nowMs: number): void {
    this.#respondedAtMs = nowMs
    this.#sinceMs = Infinity
    this.#unexcused = Math.max(0, this.#unexcused - silenceLimits.excusedPerResponse)
  }

  /** Records that a request has ended without a response. Returns true if that shows that the instance hangs. */
  unanswered(begunMs: number, nowMs: number): boolean {
    const { hungAfterMs, longPollMs, mostUnexcused } = silenceLimits
    if (this.#respondedAtMs <= begunMs) {
      this.#sinceMs = Math.min(this.#sinceMs, begunMs)
      return nowMs - this.#sinceMs >= hungAfterMs
    }
    if (nowMs - begunMs < hungAfterMs || nowMs - begunMs > longPollMs) return false
    this.#unexcused = Math.min(this.#unexcused + 1, 2 * mostUnexcused)
    return this.#unexcused > mostUnexcused
  }
}
