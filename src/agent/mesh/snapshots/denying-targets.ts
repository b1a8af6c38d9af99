/**
 * Makes a caller skip a peer's service that denies it, according to that peer's terms. The terms may be stale, so a resolver skips such a
 * target only while another of its targets admits the caller and has a healthy endpoint. Otherwise the peer decides.
 */
import type { NodeService } from '../../../mesh/catalog/service.ts'
import { withTargetIds, type DiscoveryChain } from '../../../mesh/routing/discovery-chain.ts'
import type { UpstreamResource } from '../../../mesh/snapshot/snapshot.ts'
import { missingShare } from './consent.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'

/**
 * Changes `resources`, which has the chain's upstreams by target ID, and returns the chain that goes with them. `builder` must already have
 * their endpoints.
 */
export function skipDenyingTargets(
  chain: DiscoveryChain,
  resources: Map<string, UpstreamResource>,
  proxy: NodeService,
  builder: SnapshotBuilder,
  context: SnapshotContext,
): DiscoveryChain {
  const admitting = new Set<string>()
  for (const [id, resource] of resources) {
    const found = resource.shareEnd === undefined ? builder.get('endpoints', resource.endpoints) : undefined
    // A target that is down is not marked, because a split that denies its caller would keep its weight.
    if (found?.kind !== 'endpoints' || !found.value?.endpoints.some(each => each.healthy)) continue
    const missing = missingShare(proxy, resource, builder, context)
    if (missing) resources.set(id, { ...resource, ...missing })
    else admitting.add(id)
  }
  const resolvers = Object.values(chain.nodes).filter(node => node.resolver !== undefined)
  const targets = { ...chain.targets }
  const skip = (id: string) => {
    const resource = resources.get(id)
    if (resource?.shareEnd === undefined) return id
    // Another resolver may need the same target, for example that of a route which names the peer. So only a copy loses its endpoints.
    const copy = resolvers.length > 1 ? `${id}~skipped` : id
    targets[copy] = { ...targets[id]!, id: copy }
    resources.set(copy, { ...resource, spiffeIds: [], endpoints: '' })
    return copy
  }
  return withTargetIds(chain, ids => (ids.some(id => admitting.has(id)) ? ids.map(skip) : ids), targets)
}
