/**
 * The policy by which server errors eject something: an instance, a gateway, or a connection that stands for the instance behind it. The
 * last candidate is never ejected.
 */
import type { OutlierLimits } from '../routing/balance-settings.ts'
import type { Breaker } from './breaker.ts'

/** The longest ejection, unless the base time is longer (Envoy's max_ejection_time). */
const longestEjectionMs = 300_000

/** The default for the percentage of a peer's instances that may be ejected. */
const defaultInstancePercent = 50

export interface EjectionCounts {
  ejected: number
  /** The number of candidates, including the ejected ones. */
  all: number
}

/** Counts a server error, and returns true if it trips the breaker. */
export function ejectAfterError(
  breaker: Breaker,
  limits: OutlierLimits,
  counts: EjectionCounts,
  nowMs: number,
  random: () => number = Math.random,
): boolean {
  const { enabled, maxFailures, enforcingPercent, baseEjectionMs: baseMs } = limits
  if (!enabled || maxFailures < 1 || !breaker.failed(nowMs, maxFailures)) return false
  if (!maySpareOne(counts, limits.maxEjectionPercent) || random() * 100 >= enforcingPercent) return false
  breaker.trip(nowMs, { baseMs, maxMs: Math.max(longestEjectionMs, baseMs), growth: 'linear' })
  return true
}

/** Converts the limits of an upstream behind gateways to those of the instances there. */
export function instanceLimitsOf(limits: OutlierLimits): OutlierLimits {
  return { ...limits, enabled: true, maxEjectionPercent: limits.maxInstancePercent ?? defaultInstancePercent }
}

/** The first ejection may exceed the percentage, or a limit of 10% would forbid any ejection among nine candidates. */
function maySpareOne({ ejected, all }: EjectionCounts, percent: number): boolean {
  return percent > 0 && ejected + 1 < all && (ejected === 0 || (ejected + 1) * 100 <= percent * all)
}
