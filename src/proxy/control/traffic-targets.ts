/**
 * Builds the members of a traffic report that say where the calls to an upstream go. The upstream's name does not say that, because routes,
 * splits and resolvers may lead elsewhere.
 */
import { targetName } from '../../mesh/explain/why-route.ts'
import type { Plan } from '../../mesh/plan/plan.ts'
import { names, type UpstreamName } from '../../mesh/snapshot/snapshot.ts'
import { reportLimits, type Target, type UpstreamCounts } from '../../wire/proxies/traffic-report.ts'

/** Returns the `target` member for a service of a peer or another partition, and an empty object for a service of this partition. */
export function remoteTarget(to: Target | undefined): { target?: Target } {
  if (!to?.peer && !to?.partition) return {}
  return { target: { ...namesOf(names.of(to)), ...(to.throughGateways && { throughGateways: true }) } }
}

/** Returns the targets that an upstream currently uses. `indexes` has the index of the target in use, by chain and resolver. */
export function targetsInUse(
  upstream: string,
  plan: Plan | undefined,
  indexes: ReadonlyMap<string, number>,
): Pick<UpstreamCounts, 'target' | 'failovers'> {
  const chain = plan?.chains.get(upstream)
  if (chain === undefined) return remoteTarget(plan?.upstreams.get(upstream)?.resource)
  const { resource, routing } = chain
  const used = routing.resolvers.map(({ name, targets }) => {
    const index = indexes.get(`${upstream}/${name}`) ?? 0
    return { id: targets[index] ?? '', isFailover: index > 0 }
  })
  const failovers = used.filter(each => each.isFailover).map(({ id }) => shortened(targetName(resource.chain, id)))
  return {
    ...(used.length === 1 && remoteTarget(plan!.upstreams.get(resource.targets[used[0]!.id] ?? '')?.resource)),
    ...(failovers.length > 0 && { failovers: failovers.slice(0, reportLimits.targets) }),
  }
}

/** Returns a resolver's preferred target if the plan has no upstream for that target, because the target's peer has reported no address. */
export function missingTarget(upstream: string, plan: Plan | undefined): { target?: Target } {
  const chain = plan?.chains.get(upstream)
  const id = chain?.routing.resolvers.map(({ targets }) => targets[0] ?? '').find(each => !chain.resource.targets[each])
  const target = chain?.resource.chain.targets[id ?? '']
  return remoteTarget(target && { service: target.service, peer: target.peer ?? '' })
}

/** Returns the denials by target between two samples. `before` and `after` are their counts by target. */
export function deniedBetween(before?: ReadonlyMap<string, number>, after?: ReadonlyMap<string, number>): Pick<UpstreamCounts, 'deniedBy'> {
  const deniedBy = [...(after ?? [])]
    .map(([target, count]) => ({ ...namesOf(target), count: count - (before?.get(target) ?? 0) }))
    .filter(({ count }) => count > 0)
    .sort((a, b) => b.count - a.count)
  return deniedBy.length === 0 ? {} : { deniedBy: deniedBy.slice(0, reportLimits.targets) }
}

export function namesOf(upstream: string): UpstreamName {
  const { service, peer, partition } = names.parse(upstream)
  return { service: shortened(service), peer: shortened(peer), ...(partition && { partition: shortened(partition) }) }
}

export function shortened(name: string): string {
  return name.slice(0, reportLimits.nameLength)
}
