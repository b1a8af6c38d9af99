/** Decides the state of a link, its next ping and its end, for multiplexed, HTTP/2 and reverse sessions. README.md has the diagram. */
import { linkLimits, type LinkProfile } from './timing.ts'

export type LinkState = 'active' | 'quiet' | 'silent' | 'stalled' | 'dead'

/** The measurements of link-monitor.ts. */
export interface LinkFacts {
  /** How long a ping has been overdue without any progress; negative if none is. */
  readonly overdueMs: number
  /** The link has been idle, and has not answered a ping since. */
  readonly isQuiet: boolean
}

/** The streams and calls on a link, as its session reports them at each check. */
export interface LinkUse {
  hasStreams: boolean
  /** A stream is open, or its last bytes may not have arrived. */
  hasInFlight: boolean
  /** No more streams will be opened. */
  isLeaving?: boolean
  /** See `LinkProfile`. */
  isAwaited?: boolean | undefined
  mayFailOver?: boolean | undefined
  /** The link has carried no calls for `quietMs`. */
  isIdle: boolean
  /** The other end accepts pings that only keep the RTT current. */
  measuresRtt: boolean
  outageToleranceMs?: number | undefined
}

export function isIdleAfter(msWithoutCalls: number): boolean {
  return msWithoutCalls >= linkLimits.quietMs
}

/** Returns how long a ping is overdue that has had no answer for `unansweredMs`. `sampleMs` is the last measured RTT, or 0. */
export function overdueMsOf(unansweredMs: number, sampleMs: number): number {
  const { overdueMs, overdueRtts, assumedRttMs, maxQueuedRttMs } = linkLimits
  return unansweredMs - overdueMs - overdueRtts * (sampleMs === 0 ? assumedRttMs : Math.min(sampleMs, maxQueuedRttMs))
}

/** The state between two checks. Only `assess` finds a link dead. */
export function stateOf({ overdueMs, isQuiet }: LinkFacts, profile: LinkProfile): LinkState {
  if (overdueMs < 0) return isQuiet ? 'quiet' : 'active'
  return overdueMs < (profile.stalledAfterMs ?? linkLimits.stalledAfterMs) ? 'silent' : 'stalled'
}

/** Returns the state of a link, and the silence after which it is pinged. The owner must close a dead link. */
export function assess(link: LinkFacts, use: LinkUse, profile: LinkProfile): { state: LinkState; pingAfterMs: number } {
  const toleranceMs = use.hasInFlight || profile.isAlwaysInFlight ? (use.outageToleranceMs ?? linkLimits.outageToleranceMs) : 0
  // TCP doubles the interval between its retransmissions, so it may resume only after twice the duration of an outage.
  const isDead = link.overdueMs >= linkLimits.stalledAfterMs + 2 * toleranceMs
  return { state: isDead ? 'dead' : stateOf(link, profile), pingAfterMs: pingAfterMs(use, profile) }
}

function pingAfterMs(use: LinkUse, profile: LinkProfile): number {
  if (use.isLeaving && !use.hasStreams) return use.hasInFlight ? profile.openPingMs : Infinity
  if (use.isAwaited) return profile.awaitedPingMs
  const usualMs = use.hasStreams ? profile.openPingMs : profile.unusedPingMs
  if (use.isIdle) return Math.max(usualMs, profile.quietPingMs)
  return use.mayFailOver ? (profile.failoverPingMs ?? usualMs) : usualMs
}
