/**
 * Makes a caller fail over from a peer's service whose share for it has ended. The peer's terms may be stale, so such a target is skipped
 * only while another target of its resolver has a healthy endpoint. Otherwise the peer decides.
 */
import type { DiscoveryChain } from '../../../mesh/routing/discovery-chain.ts'
import type { UpstreamResource } from '../../../mesh/snapshot/snapshot.ts'
import type { SnapshotBuilder } from './snapshot-builder.ts'

/** Changes `resources`, which has the chain's upstreams by target ID. `builder` must already have their endpoints. */
export function skipEndedTargets({ nodes }: DiscoveryChain, resources: Map<string, UpstreamResource>, builder: SnapshotBuilder): void {
  const isUsable = (id: string) => {
    const resource = resources.get(id)
    const found = resource && resource.shareEnd === undefined ? builder.get('endpoints', resource.endpoints) : undefined
    return found?.kind === 'endpoints' && found.value?.endpoints.some(each => each.healthy)
  }
  for (const { resolver } of Object.values(nodes)) {
    const ids = resolver?.failover ? [resolver.target, ...resolver.failover.targets] : []
    for (const id of ids) {
      const resource = resources.get(id)
      if (resource?.shareEnd !== undefined && ids.some(isUsable)) resources.set(id, { ...resource, spiffeIds: [], endpoints: '' })
    }
  }
}
