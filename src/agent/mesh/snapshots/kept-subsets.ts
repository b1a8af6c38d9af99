/**
 * Keeps a call in its subset when it fails over to a member of a sameness group. A resolver of a subset gets its own copy of each member
 * that states that subset (mesh/routing/offered-subsets.ts). The copy either asks the member for the subset, or is the last resort.
 */
import { isSameName } from '../../../mesh/names/service-name.ts'
import { withTargetIds, type DiscoveryChain } from '../../../mesh/routing/discovery-chain.ts'
import { subsetsInMeta } from '../../../mesh/routing/offered-subsets.ts'
import type { UpstreamResource } from '../../../mesh/snapshot/snapshot.ts'
import { lastResortOf } from '../../state/catalog/drains.ts'
import { sharesSubsets } from '../../state/catalog/entries/subset-peers.ts'
import type { ReadSet } from '../../state/catalog/tables/read-set.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'

/** Limits what the copies add to a chain, which must fit into one line of a snapshot. Further targets do not keep their subset. */
const maxCopies = 512

/** Returns the subsets that a member states. Both lists are empty for a peer that does not keep subsets. */
export function subsetsAt(peer: string, service: string, tables: SnapshotContext['tables'], reads: ReadSet) {
  const isMember = reads.read(sharesSubsets(tables, service, peer))
  return subsetsInMeta(isMember ? reads.read(tables.connectInstances(service, peer))[0]?.service.meta : undefined)
}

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
    const { served, lacking } = subsetsAt(resource.peer, service, tables, builder)
    const isServed = served.includes(subset)
    if (!isServed && !lacking.includes(subset)) return id
    const copy = `${subset}.${id}`
    targets[copy] = { ...targets[id]!, id: copy, ...(isServed && { serviceSubset: subset }) }
    resources.set(copy, isServed ? { ...resource, subset } : { ...resource, lastResort: 'lacks-subset' })
    return copy
  }
  // Members that lack the subset go last, so that one that has it is the home of its calls and keeps them while it is slow. Among
  // them, those that are also drained or stopping go last.
  const rankOf = (id: string) => {
    const resource = resources.get(id)
    if (resource?.lastResort !== 'lacks-subset') return 0
    return lastResortOf(resource.service, resource.peer, tables, builder) ? 2 : 1
  }
  return withTargetIds(
    chain,
    ids => {
      const { service, subset } = resources.get(ids[0] ?? '') ?? {}
      return service && subset ? ids.map(id => copyOf(id, service, subset)).sort((a, b) => rankOf(a) - rankOf(b)) : ids
    },
    targets,
  )
}
