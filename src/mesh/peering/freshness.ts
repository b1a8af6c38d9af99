/**
 * Freshness: the age of data imported from a peer, and the evidence for it. Ages count in monotonic time from the last moment at which the
 * data was confirmed to equal the peer's. Heartbeats confirm nothing, and data from before a restart has no known age.
 */
import * as z from 'zod'

/**
 * FRESH: confirmed within `freshMs` and not contradicted since. FROZEN: the peer can confirm its data, is connected and sends heartbeats,
 * but has confirmed nothing for `frozenMs`. STALE: all other cases; the age is merely unknown or too high. Consul cannot confirm its data,
 * so a quiet Consul peer is STALE, never FROZEN.
 */
export const freshnessStates = ['FRESH', 'STALE', 'FROZEN'] as const
export type FreshnessState = (typeof freshnessStates)[number]

/**
 * How the data was confirmed:
 * - `digest`: the peer's digest of everything that it exports matched.
 * - `resync`: the peer sent the service's instances at the start of a stream, where it sends everything, or again on request.
 * - `received`: the peer sent the instances as a change.
 */
export const evidences = ['digest', 'resync', 'received'] as const
export type Evidence = (typeof evidences)[number]

export const freshnessLimits = {
  /** Interval of digests. */
  digestMs: 15_000,
  /** Data is FRESH for two digest intervals plus time to compute and send, so that one digest may be lost. */
  freshMs: 35_000,
  /** Data is FROZEN after four digest intervals without a confirmation. */
  frozenMs: 60_000,
  /** Heartbeats are sent every 15 s. After three missing ones, the stream counts as dead. */
  silentMs: 45_000,
} as const

export const Freshness = z.object({
  state: z.enum(freshnessStates),
  /** Age of the data; null if it was not confirmed since this process started. */
  ageMs: z.number().nullable(),
  evidence: z.enum(evidences).nullable(),
})
export type Freshness = z.infer<typeof Freshness>

export const unknownFreshness: Freshness = { state: 'STALE', ageMs: null, evidence: null }

/** When something was last confirmed to equal the peer's data, in monotonic time. */
export interface Confirmed {
  atMs: number
  evidence: Evidence
}

/** The current stream. */
export interface ConfirmingStream {
  openedMs: number
  lastHeartbeatMs: number
  /** The peer supports digests. */
  confirms: boolean
}

export interface FreshnessFacts {
  confirmed: Confirmed | undefined
  /** When a digest last differed; -Infinity if none did. */
  contradictedMs: number
  stream: ConfirmingStream | undefined
}

export function judgeFreshness({ confirmed, contradictedMs, stream }: FreshnessFacts, nowMs: number): Freshness {
  // Round up, so that an age is never understated.
  const ageMs = confirmed === undefined ? null : Math.ceil(nowMs - confirmed.atMs)
  const seen = { ageMs, evidence: confirmed?.evidence ?? null }
  const contradicted = confirmed !== undefined && contradictedMs >= confirmed.atMs
  if (ageMs !== null && ageMs <= freshnessLimits.freshMs && !contradicted) return { state: 'FRESH', ...seen }
  const beats = stream !== undefined && nowMs - stream.lastHeartbeatMs <= freshnessLimits.silentMs
  // Count from the opening of the stream at the earliest, because a new stream needs time for its first confirmation.
  const unconfirmedMs = stream && nowMs - Math.max(stream.openedMs, confirmed?.atMs ?? -Infinity)
  const frozen = beats && stream.confirms && unconfirmedMs! > freshnessLimits.frozenMs
  return { state: frozen ? 'FROZEN' : 'STALE', ...seen }
}

/** As text: `FRESH 12.3s (digest)`. */
export function describeFreshness({ state, ageMs, evidence }: Freshness): string {
  return `${state} ${ageMs === null ? 'age unknown' : `${(ageMs / 1000).toFixed(1)}s`}${evidence === null ? '' : ` (${evidence})`}`
}
