/**
 * The short way for a change of health at an upstream of a sidecar: only its endpoints are made again, not the routes and clusters of all upstreams. The result
 * equals that of `translate`, as long as no other resource of a sidecar depends on endpoints that are IP addresses.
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

/** `configuration` is that of `before`, and becomes that of `now`. Returns false and leaves it as it is if more than endpoints may differ. */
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
    // Host names are part of their cluster.
    if (![...former, ...endpoints].every(({ address }) => isIpAddress(address))) return false
    replaced.set(former, endpoints)
  }
  configuration.remake('endpoints', replaced, assignment)
  return true
}
