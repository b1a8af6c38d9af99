/**
 * Detects an instance or a target that hangs. Callers often give up before any timeout of the proxy, so their abandoned requests are the
 * only evidence. A long poll is abandoned too, but other requests are answered meanwhile.
 */

/** Abandoned requests count as failures only after this time without any response, because impatient callers cancel slow ones. */
export const hungAfterMs = 1500

export class Silence {
  #respondedAtMs = -Infinity
  /** When the first request was sent that was abandoned since the last response. */
  #sinceMs = Infinity

  responded(nowMs: number): void {
    this.#respondedAtMs = nowMs
    this.#sinceMs = Infinity
  }

  hasRespondedSince(atMs: number): boolean {
    return this.#respondedAtMs > atMs
  }

  /** Records that a caller has given up on a request without a response. Returns true if that counts as a failure. */
  abandoned(begunMs: number, nowMs: number): boolean {
    if (this.hasRespondedSince(begunMs)) return false
    this.#sinceMs = Math.min(this.#sinceMs, begunMs)
    return nowMs - this.#sinceMs >= hungAfterMs
  }
}
