/**
 * Expiry rules for shares, ACL tokens and join tokens. A server cannot tell a corrected clock from one that was set back. So it records each expiry,
 * which no clock undoes, and keeps the record, from which an operator can restore the access.
 */

/** How often a server compares its wall clock with the next expiry. A clock that is ahead for a shorter time may go unnoticed. */
export const expiryPollMs = 1000

/** Servers of one cluster may differ by this much without being wrong. */
const marginMs = 60_000

/** For something that is recorded as expired: true if its end is in the future, so that the clock was wrong then or is wrong now. */
export function isEarly(endMs: number, nowMs: number): boolean {
  return endMs - nowMs > marginMs
}
