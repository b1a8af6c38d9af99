/** Timeouts of a proxy's shutdown. They are not in proxy-base.ts because the supervisor needs them without loading a proxy. */

export const drainTimes = {
  drainMs: 10_000,
  /** The default for a container's main process, which the engine kills 10 s after the stop signal. */
  inContainerMs: 8000,
  /**
   * A draining proxy accepts new connections for this fraction of the drain time, at most for `acceptMs`. It stops earlier once no
   * connection has been open for `quietMs`.
   */
  acceptFraction: 1 / 3,
  acceptMs: 5000,
  quietMs: 250,
  /** Ports whose clients have no other proxy accept for up to this fraction, while older connections delay the exit anyway. */
  soleAcceptFraction: 0.95,
  /**
   * Time limit for the old process in a hot restart. A gateway cannot ask the clients of forwarded connections to reconnect, so the limit
   * exceeds the lifetime of pooled connections, and they close by themselves.
   */
  handOverMs: 600_000,
} as const

/** Returns what is left of the drain time, and at least the part that is reserved for the last calls. */
export function drainTimeLeft(beganMs: number, limitMs: number): number {
  return Math.max(beganMs + limitMs - performance.now(), limitMs * (1 - drainTimes.soleAcceptFraction))
}
