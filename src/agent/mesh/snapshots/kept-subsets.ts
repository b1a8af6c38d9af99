/**
 * Keeps a call in its subset when it fails over to a member of a sameness group. A resolver of a subset gets its own copy of each member
 * that states that subset (mesh/routing/offered-subsets.ts). The copy either asks the member for the subset, or is the last resort.
 */
import { isSameName } from '../../../mesh/names/service-name.ts'
import { withTargetIds, type DiscoveryChain } from '../../../mesh/routing/discovery-chain.ts'
import { subsetsInMeta } from '../../../mesh/routing/offered-subsets.ts'
import type { UpstreamResource } from '../../../mesh/snapshot/snapshot.ts'
import { sharesSubsets } from '../../state/catalog/entries/subset-peers.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'

/** Limits what the copies add to a chain, which must fit into one line of a snapshot. Further targets do not keep their subset. */
const maxCopies = 512

/** Adds the copies to `resources`, which has the chain's upstreams by target ID, and returns the chain that goes with them. */
export function keepSubsets(
  chain: DiscoveryChain,
  resources: Map<string, UpstreamResource>,
  builder: SnapshotBuilder,
  { tables }: SnapshotContext,
): DiscoveryChain {
  if (!resources.values().some(each => each.subset !== undefined)) return chain
  const targets = { ...chain.targets }
  const maxSize = resources.size + maxCopies
  const copyOf = (id: string, service: string, subset: string): string => {
    const resource = resources.get(id)
    if (!resource?.peer || !isSameName(resource.service, service) || resources.size >= maxSize) return id
    if (!builder.read(sharesSubsets(tables, service, resource.peer))) return id
    const [proxy] = builder.read(tables.connectInstances(service, resource.peer))
    const { served, lacking } = subsetsInMeta(proxy?.service.meta)
    const isServed = served.includes(subset)
    if (!isServed && !lacking.includes(subset)) return id
    const copy = `${subset}.${id}`
    targets[copy] = { ...targets[id]!, id: copy, ...(isServed && { serviceSubset: subset }) }
    resources.set(copy, isServed ? { ...resource, subset } : { ...resource, lastResort: 'lacks-subset' })
    return copy
  }
  // Members that lack the subset go last, so that one that has it is the home of its calls and keeps them while it is slow.
  const rankOf = (id: string) => Number(resources.get(id)?.lastResort === 'lacks-subset')
  return withTargetIds(
    chain,
    ids => {
      const { service, subset } = resources.get(ids[0] ?? '') ?? {}
      return service && subset ? ids.map(id => copyOf(id, service, subset)).sort((a, b) => rankOf(a) - rankOf(b)) : ids
    },
    targets,
  )
}
