/** Sends a request to the subset that its caller has asked for, at a mesh gateway that terminates TLS. */
import type { Routed } from '../outbound/router.ts'

/**
 * Replaces the split of a routed request by one of the subset, if its route has such a split. The request then has no fallbacks, because
 * they lead to other subsets, and the caller may know another cluster with this one.
 */
export function inSubset(routed: Routed, subset: string): Routed {
  const { route } = routed
  const legs = route.next.kind === 'split' ? route.next.splits.filter(each => each.subset === subset) : []
  let left = Math.random() * legs.reduce((sum, { weight }) => sum + weight, 0)
  const leg = legs.find(({ weight }) => (left -= weight) < 0)
  return leg ? { route, split: { ...leg, fallbacks: undefined }, resolver: leg.resolver } : routed
}
