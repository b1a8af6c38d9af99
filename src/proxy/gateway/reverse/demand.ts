/** Decides how many reverse sessions a gateway wants to one address of its peer, and how often it dials for a missing one. */
import { isIdleAfter } from '../../link/health.ts'
import { reverseLimits } from './limits.ts'

/**
 * A link without calls is `quiet`. From its next call, it is `light` until a second connection opens or it carries bulk data. A vendor that calls
 * each of its customers once would otherwise get the `full` number of sessions from all of them.
 */
export type Demand = 'quiet' | 'light' | 'full'

export interface DemandFacts {
  /** The links of a peer that does not wait for a session are never quiet. */
  peerWaits: boolean
  ageMs: number
  hasCalls: boolean
  /** A stream was opened beside another. Older streams do not count, because they could not move to new sessions. */
  hasSecondStream: boolean
  hasBulkData: boolean
}

export function nextDemand(before: Demand, { peerWaits, ageMs, hasCalls, hasSecondStream, hasBulkData }: DemandFacts): Demand {
  if (!hasCalls && peerWaits && isIdleAfter(ageMs)) return 'quiet'
  return before !== 'full' && !hasSecondStream && !hasBulkData ? 'light' : 'full'
}

/** Behind a load balancer, it takes several sessions to reach all `gateways`. */
export function sessionsWanted(demand: Demand, gateways: number): number {
  return demand !== 'full' && gateways === 1 ? 1 : gateways * reverseLimits.sessionsPerGateway
}

export interface RedialFacts {
  demand: Demand
  sinceCallMs: number
  /** Time since the first of the current consecutive failures. */
  troubleMs: number
  isRefused: boolean
  isDialling: boolean
  /** A factor near 1, which spreads the dials of the many clusters that lose a common peer at once. */
  jitter: number
}

/** Returns the time from one dial to the next while a session is missing. */
export function redialAfterMs({ demand, sinceCallMs, troubleMs, isRefused, isDialling, jitter }: RedialFacts): number {
  const { eagerMs, redialMs, slowRedialMs, idleRedialMs } = reverseLimits
  const isEager = sinceCallMs < eagerMs || (demand !== 'quiet' && troubleMs < eagerMs)
  // Only a link with calls dials beside a pending attempt. A thousand idle ones would overload a peer that has just started.
  if (isDialling && !isEager) return Infinity
  if (isEager && !isRefused) return redialMs
  return Math.min(Math.max(redialMs, troubleMs / 4), isRefused ? slowRedialMs : idleRedialMs * jitter)
}
