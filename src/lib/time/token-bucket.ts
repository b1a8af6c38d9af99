/** Limits the rate of events: `burst` at once, and `perSecond` in the long run. */
export class TokenBucket {
  readonly perSecond: number
  private readonly burst: number
  private left: number
  private atMs = 0

  constructor(burst: number, perSecond: number) {
    this.burst = burst
    this.perSecond = perSecond
    this.left = burst
  }

  /** Takes a token. Returns false if none is left. Up to `credit` tokens may be borrowed, which later refills repay. */
  take(nowMs: number, credit = 0): boolean {
    if (this.waitMs(nowMs) > 0 && this.left + credit < 1) return false
    this.left -= 1
    return true
  }

  /** Takes tokens for events that have already happened. If too few are left, the next one is available later. */
  charge(nowMs: number, count = 1): void {
    this.waitMs(nowMs)
    this.left -= count
  }

  /** Adds one token to the bucket, up to `burst`. Call it to reward useful work. */
  earn(): void {
    if (this.left < this.burst) this.left += 1
  }

  /** Returns the tokens that are left; negative if the bucket is in debt. */
  tokens(nowMs: number): number {
    this.waitMs(nowMs)
    return this.left
  }

  isFull(nowMs: number): boolean {
    return this.left + ((nowMs - this.atMs) / 1000) * this.perSecond >= this.burst
  }

  /** The time until a token is available, to the microsecond. */
  waitMs(nowMs: number): number {
    if (this.left < this.burst) this.left = Math.min(this.burst, this.left + ((nowMs - this.atMs) / 1000) * this.perSecond)
    this.atMs = nowMs
    return this.left >= 1 ? 0 : Math.round(((1 - this.left) / this.perSecond) * 1e6) / 1000
  }
}
