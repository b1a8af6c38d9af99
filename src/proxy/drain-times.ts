/** Durations of a shutdown (proxy-base.ts). In a file of its own, because the supervisor needs them without loading a proxy. */

export const drainTimes = {
  drainMs: 10_000,
  /** New connections are accepted for this share of the drain, at most for `acceptMs`, or until none has been open for `quietMs`. */
  acceptFraction: 1 / 3,
  acceptMs: 5000,
  quietMs: 250,
  /** Longer than pooled connections live, so that those through a gateway, which cannot ask clients to leave, end by themselves. */
  handOverMs: 600_000,
} as const
