/**
 * Expiry rules for shares, ACL tokens and join tokens. When its clock goes back, a server cannot tell whether the clock was corrected or is
 * now wrong. So the server records each expiry, and no change of the clock undoes it. The expired share or token stays stored, so that an
 * operator can restore the access.
 */

/** How often a server compares its wall clock with the next expiry. A clock that is ahead for a shorter time may go unnoticed. */
export const expiryPollMs = 1000

/** The clocks of one cluster's servers may differ by this much without being wrong. */
const marginMs = 60_000

/**
 * True if a share or token that is recorded as expired has its expiry time, `endMs`, more than `marginMs` in the future. The clock was then
 * wrong when the expiry was recorded, or is wrong now.
 */
export function isEarly(endMs: number, nowMs: number): boolean {
  return endMs - nowMs > marginMs
}
