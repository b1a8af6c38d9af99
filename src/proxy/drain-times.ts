/** Timeouts of a proxy's shutdown. They are not in proxy-base.ts because the supervisor needs them without loading a proxy. */

export const drainTimes = {
  drainMs: 10_000,
  /**
   * A draining proxy accepts new connections for this fraction of the drain time, at most for `acceptMs`. It stops earlier once no
   * connection has been open for `quietMs`.
   */
  acceptFraction: 1 / 3,
  acceptMs: 5000,
  quietMs: 250,
  /**
   * Time limit for the old process in a hot restart. It exceeds the lifetime of pooled connections, so that connections through a gateway,
   * which cannot ask clients to reconnect, close by themselves.
   */
  handOverMs: 600_000,
} as const
