/**
 * Decides by the wall clock when a certificate must be replaced. A single long timer is not enough: timers stop while the machine sleeps,
 * and the clock may be set. So the clock is checked repeatedly. A certificate that is not valid yet, because it was made while the clock
 * was ahead, counts as expired.
 */
import type { Clock, Timer } from '../clock.ts'

export interface Validity {
  validAfterMs: number
  validBeforeMs: number
}

export const lookEveryMs = 15_000

/** Certificates are valid from this long before they are issued, so that machines whose clock is behind accept them. */
export const backdateMs = 3_600_000
/** Certificates are renewed at least this long before they expire, so that machines whose clock is 30 minutes ahead never see them expire. */
const renewalLeadMs = 35 * 60_000
const shortestUseMs = 120_000
/** How long a peer or host may be offline and still reconnect without an operator's help: a year, with time to spare. */
export const absenceLimitMs = 400 * 86_400_000

/** Describes why the certificate is not valid now, such as `expired at 2026-…`, to append to its name. Undefined while it is valid. */
export function outOfDate({ validAfterMs, validBeforeMs }: Validity, nowMs: number): string | undefined {
  if (nowMs >= validBeforeMs) return `expired at ${new Date(validBeforeMs).toISOString()}`
  return nowMs < validAfterMs ? `is not valid before ${new Date(validAfterMs).toISOString()}` : undefined
}

/** Time until the certificate must be replaced: until `renewAtMs`, or 0 if it is not valid now. */
export function untilRenewal(validity: Validity, renewAtMs: number, nowMs: number): number {
  return outOfDate(validity, nowMs) === undefined ? Math.max(0, renewAtMs - nowMs) : 0
}

/**
 * Returns when to renew a certificate: after the fraction `fraction` of its lifetime, or earlier if the lifetime is short. Pass `receivedMs`
 * for one that was just issued. It is then used for a minimum time, or a host whose clock is ahead would renew it continuously.
 */
export function renewalTime({ validAfterMs, validBeforeMs }: Validity, fraction: number, receivedMs?: number): number {
  const dueMs = Math.min(validAfterMs + (validBeforeMs - validAfterMs) * fraction, validBeforeMs - renewalLeadMs)
  return receivedMs === undefined ? dueMs : Math.max(dueMs, receivedMs + Math.min(shortestUseMs, (validBeforeMs - receivedMs) / 4))
}

export interface DueTimer extends Timer {
  /** Checks the clock now. */
  look(): void
}

/** Calls back once when `leftMs` returns 0 or less, which is checked at least every `everyMs`. */
export function whenDue(clock: Clock, leftMs: () => number, callback: () => void, everyMs: number = lookEveryMs): DueTimer {
  let timer: Timer | undefined
  let isOver = false
  const finish = () => {
    isOver = true
    callback()
  }
  const look = () => {
    if (isOver) return
    timer?.cancel()
    const left = leftMs()
    timer = clock.after(Math.min(left, everyMs), left > 0 ? look : finish)
  }
  look()
  return {
    look,
    cancel() {
      isOver = true
      timer?.cancel()
    },
  }
}
