/**
 * Decides when to send the peer a digest (a set of hashes) of the exported resources. A digest is sent only on the peer's request, and only
 * once all pending resources were sent. The exports are first read again from up-to-date tables, so that an exporter with stale tables
 * confirms nothing.
 */
import type { Now } from './session-state.ts'

export interface DigestReply {
  /**
   * The number of the peer's latest digest request. `answering` is the number of the request that the running read of the exports will
   * answer.
   */
  asked: number
  answering: number
  /** The checksum that the latest request expects. */
  expected?: Uint8Array | undefined
  /** When the exports are read next. */
  nextMs: number
  /** Whether the exports are being read. No digest is sent until that has finished. */
  reading: boolean
  /** Whether the last digest was withheld because resources still had to be sent. */
  heldBack: boolean
  lastReadMs: number
  lastResendMs: number
}

/** Shortest time between two reads of the exports. It is also the delay after a digest was withheld or resources were resent. */
const soonMs = 1000
/** Minimum time between two resend requests that are honoured, because each may cover a large part of all exports. */
const resendSpacingMs = 5000

export function newDigestReply(): DigestReply {
  return {
    asked: 0,
    answering: 0,
    nextMs: Infinity,
    reading: false,
    heldBack: false,
    lastReadMs: -Infinity,
    lastResendMs: -Infinity,
  }
}

/** Records a digest request. One reply answers all earlier ones, too. */
export function recordRequest(digestReply: DigestReply, digestRequest: number, now: Now): void {
  if (digestRequest <= digestReply.asked) return
  digestReply.asked = digestRequest
  digestReply.nextMs = Math.min(digestReply.nextMs, Math.max(now.monoMs, digestReply.lastReadMs + soonMs))
}

/** Starts reading the exports if that is due. */
export function beginRead(digestReply: DigestReply, now: Now): boolean {
  if (digestReply.reading || now.monoMs < digestReply.nextMs) return false
  digestReply.reading = true
  digestReply.answering = digestReply.asked
  digestReply.lastReadMs = now.monoMs
  digestReply.nextMs = Infinity
  return true
}

export function nextReadMs({ reading, nextMs }: DigestReply): number {
  return reading ? Infinity : nextMs
}

/** Schedules a read soon. Call this once all pending resources were sent, or when resources are being resent. */
export function scheduleRead(digestReply: DigestReply, now: Now): void {
  digestReply.nextMs = Math.min(digestReply.nextMs, now.monoMs + soonMs)
}

export function mayResend(digestReply: DigestReply, now: Now): boolean {
  if (now.monoMs < digestReply.lastResendMs + resendSpacingMs) return false
  digestReply.lastResendMs = now.monoMs
  return true
}
