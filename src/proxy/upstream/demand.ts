/** Decides when a pool wants another multiplexed connection to an address. */
import { isIdleAfter } from '../link/health.ts'

export interface PoolDemand {
  /** Connections that accept requests and are not due for replacement, and those that have only just begun to drain. */
  open: number
  leaving: number
  min: number
  max: number
  /** Concurrent requests for each connection. */
  busyRequests: number
  /** See `PoolGateways` in gateway-pool.ts. */
  isSinglePath: boolean
}

/** Returns the number of concurrent requests at which another connection is opened. */
export function growsAt({ open, leaving, min, max, busyRequests, isSinglePath }: PoolDemand): number {
  if (open >= max) return Infinity
  const isEnough = open >= min || (open > 0 && open + leaving >= min)
  return Math.max(isEnough ? open * busyRequests : 0, open === 1 && isSinglePath ? 2 : 0)
}

export interface PoolUse {
  hasRequests: boolean
  sinceRequestMs: number
  isSinglePath: boolean
}

/** True if a gateway that is kept warm needs a new connection, because no open one would suit the next request. */
export function needsRewarm(open: readonly { isSilent: boolean; isCongested: boolean; isExpiring: boolean }[], use: PoolUse): boolean {
  // On a single path, a replacement would be as slow as the idle connection, and would add to the load that has delayed its ping.
  if (!use.hasRequests && use.isSinglePath) return false
  // A quiet pool only replaces a connection that works, or all idle callers of a restarted server would dial at once.
  if (!use.hasRequests && isIdleAfter(use.sinceRequestMs) && open.every(each => each.isSilent)) return false
  return open.every(each => each.isSilent || each.isCongested || each.isExpiring)
}
