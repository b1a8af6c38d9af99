/** Steps of compiling a discovery chain that need no other entries: targets of redirects and failovers, and nested splits. */
import { targetId, type ChainTarget } from './discovery-chain.ts'
import type { HeaderModifiers } from '../config/entry-members.ts'
import { isSameName } from '../names/service-name.ts'
import type { GroupMember } from '../config/sameness-group.ts'
import type { FailoverPolicy, FailoverTarget, ResolverFailover, Split } from '../config/routing-entry.ts'
import { partitionOf } from '../names/partition-name.ts'

export type Target = Pick<ChainTarget, 'service' | 'serviceSubset' | 'datacenter' | 'peer' | 'partition'>

/** Applies a redirect or failover to a target. The subset is kept only if the service stays the same. */
export function applyRedirect(target: Target, by: FailoverTarget): Target {
  const service = by.service || target.service
  if (by.peer) return { service, peer: by.peer, partition: target.partition }
  const partition = partitionOf(by.partition, target.partition)
  const inherited = isSameName(service, target.service) && !target.peer && partition === target.partition ? target.serviceSubset : undefined
  const serviceSubset = by.serviceSubset || inherited
  return { service, partition, datacenter: by.datacenter || target.datacenter, ...(serviceSubset ? { serviceSubset } : {}) }
}

/** Returns the failover targets in order of preference, without the target itself. */
export function failoverTargets(target: Target, section: ResolverFailover): Target[] {
  const { datacenters = [], targets = [] } = section
  const others =
    datacenters.length > 0
      ? datacenters.map(datacenter => applyRedirect(target, { ...section, datacenter }))
      : targets.length > 0
        ? targets.map(each => applyRedirect(target, each))
        : [applyRedirect(target, section)]
  return others.filter(each => targetId(each) !== targetId(target))
}

/** Returns the service in each member of a sameness group. */
export function memberTargets(target: Target, service: string | undefined, members: readonly GroupMember[]): Target[] {
  return members.map(member => applyRedirect(target, { service, ...member }))
}

/**
 * Applies the failover policy `order-by-locality`: first the targets in this cluster or in the caller's `region`, then those in the
 * policy's regions, then all others. Targets of equal rank keep their order.
 */
export function inPolicyOrder(
  targets: readonly Target[],
  policy: FailoverPolicy | undefined,
  { region, regionOfPeer }: { region: string | undefined; regionOfPeer: (peer: string) => string | undefined },
): readonly Target[] {
  if (policy?.mode !== 'order-by-locality') return targets
  const preferred = [region, ...(policy.regions ?? [])]
  const rankOf = ({ peer }: Target) => {
    const at = peer ? preferred.findIndex(each => each && each === regionOfPeer(peer)) : 0
    return at < 0 ? preferred.length : at
  }
  const ranks = new Map(targets.map(each => [each, rankOf(each)]))
  return targets.toSorted((a, b) => ranks.get(a)! - ranks.get(b)!)
}

/**
 * Returns the failover targets that a redirect to a peer inherits from the resolver of the `local` service of the same name. A peer's
 * service is usually not ours of that name, so it inherits them only if the operator has listed it among them. Being a member of
 * a sameness group does not count.
 */
export function inheritedFailover(redirected: Target, local: Target, section: ResolverFailover | undefined): Target[] {
  const isRedirected = ({ service, peer }: Target) => peer === redirected.peer && isSameName(service, redirected.service)
  const targets = section?.targets?.length ? failoverTargets(local, section) : []
  return targets.some(isRedirected) ? targets.filter(each => !isRedirected(each)) : []
}

/** Combines header changes of nested splits. For requests the inner split takes precedence, for responses the outer. */
export function mergedSplit(inner: Split, outer: Split): Split {
  const requestHeaders = mergedModifiers(outer.requestHeaders, inner.requestHeaders)
  const responseHeaders = mergedModifiers(inner.responseHeaders, outer.responseHeaders)
  return { ...inner, ...(requestHeaders ? { requestHeaders } : {}), ...(responseHeaders ? { responseHeaders } : {}) }
}

function mergedModifiers(base: HeaderModifiers | undefined, over: HeaderModifiers | undefined): HeaderModifiers | undefined {
  if (base === undefined || over === undefined) return base ?? over
  // The type `Required` makes compilation fail if HeaderModifiers gets a new field that is not merged here.
  const merged: Required<HeaderModifiers> = {
    add: { ...base.add, ...over.add },
    set: { ...base.set, ...over.set },
    remove: [...(base.remove ?? []), ...(over.remove ?? [])],
  }
  return merged
}
