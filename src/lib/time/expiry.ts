/**
 * Expiry rules for shares, ACL tokens and join tokens. A server cannot tell a corrected clock from one that was set back. So it records each expiry,
 * which no clock undoes, and keeps the record, from which an operator can restore the access.
 */

/** How often a server compares its wall clock with the next expiry. A clock that is ahead for a shorter time may go unnoticed. */
export const expiryPollMs = 1000

/** The clocks of one cluster's servers may differ by this much without being wrong. */
const marginMs = 60_000

/**
 * True if something that is recorded as expired has its end in the future. That means that the clock was wrong when it was recorded, or is
 * wrong now.
 */
export function isEarly(endMs: number, nowMs: number): boolean {
  return endMs - nowMs > marginMs
}
