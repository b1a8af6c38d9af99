/**
 * Fast path for a health change at a sidecar's upstream: only the endpoints are rebuilt, not the routes and clusters of all upstreams. The
 * result equals that of `translate`, as long as no other resource of a sidecar depends on endpoints that are IP addresses.
 */
import type { Plan, Resources } from '../plan/plan.ts'
import type { Endpoint } from '../snapshot/snapshot.ts'
import { assignment } from './clusters.ts'
import type { Configuration } from './configuration.ts'
import { isIpAddress } from './forms.ts'

export interface Compiled {
  snapshot: Resources
  plan: Plan
}

/** Updates `configuration` in place from `before` to `now`. Returns false, and changes nothing, if more than the endpoints may differ. */
export function takeNewEndpoints(configuration: Configuration, before: Compiled, now: Compiled): boolean {
  if (now.plan.self.kind !== 'sidecar' || now.snapshot.size !== before.snapshot.size) return false
  for (const [key, resource] of now.snapshot) {
    const former = before.snapshot.get(key)
    if (former !== resource && (former === undefined || resource.kind !== 'endpoints')) return false
  }
  const replaced = new Map<readonly Endpoint[], readonly Endpoint[]>()
  for (const [name, { endpoints }] of now.plan.upstreams) {
    const former = before.plan.upstreams.get(name)!.endpoints
    if (former === endpoints) continue
    // Endpoints with host names are inline in their cluster, so they need a full translation.
    if (![...former, ...endpoints].every(({ address }) => isIpAddress(address))) return false
    replaced.set(former, endpoints)
  }
  configuration.remake('endpoints', replaced, assignment)
  return true
}
