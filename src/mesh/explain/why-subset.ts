/** The part of `why` that says whether a call stays in its subset when it fails over to another cluster. */
import { listed } from '../../lib/text/listed.ts'
import type { UpstreamPlan } from '../plan/plan.ts'

/** `plans` are the targets of a resolver, the preferred one first. Returns a line for each peer or partition that may answer with any subset. */
export function subsetDetails(plans: readonly (UpstreamPlan | undefined)[]): string[] {
  const subset = plans[0]?.resource.subset
  const places = plans.flatMap(plan => {
    const { peer, partition, subset: kept, lastResort } = plan?.resource ?? {}
    return kept === undefined && lastResort !== 'lacks-subset' ? peer || partition || [] : []
  })
  if (subset === undefined || places.length === 0) return []
  return [
    `the subset ${subset} is not kept at ${listed(places)}, so any version may answer there; ` +
      'a peer keeps it if it is in a sameness group with this cluster, and has a split for that subset, unless the caller is an Envoy',
  ]
}
