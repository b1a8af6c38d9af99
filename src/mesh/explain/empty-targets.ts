/**
 * Warns of a route, split or default subset that sends calls to a target without an instance, here and at its failover targets. Health is
 * ignored, and a target whose instances are unknown causes no warning.
 */
import { nameKey } from '../names/service-name.ts'
import { compileChain } from '../routing/discovery-chain-compiler.ts'
import type { ChainTarget, DiscoveryChain } from '../routing/discovery-chain.ts'
import { isOwnTarget } from '../routing/exported.ts'
import { subsetsInMeta } from '../routing/offered-subsets.ts'
import { chainKinds } from '../routing/routed-names.ts'
import { compileRouting, legsOf, type ResolverPlan } from '../routing/routing.ts'
import type { EntrySet } from '../validation/entry-set.ts'
import { reachedFrom } from './boundary-cases.ts'
import { targetName } from './why-route.ts'

const maxNotes = 5

/** The end of a route or of one of its splits. */
export interface RouteEnd {
  chain: DiscoveryChain
  /** The preferred target, and then its failover targets. */
  targets: ChainTarget[]
  /** The targets of each split that takes over. */
  fallbacks: ChainTarget[][]
  /** Equal for the ends that get the same calls, and send them to the same instances. */
  key: string
}

/** Returns the Meta of each mesh instance of a target in this partition or in a peer, or undefined if they are unknown. */
export type InstancesOf = (target: ChainTarget) => readonly (Readonly<Record<string, string>> | null | undefined)[] | undefined

export function routeEnds(chain: DiscoveryChain): RouteEnd[] {
  const routing = compileRouting(chain, [])
  const targetsOf = ({ targets }: ResolverPlan) => targets.flatMap(id => chain.targets[id] ?? [])
  return routing.routes.flatMap((route, i) => {
    const match = i < routing.routes.length - 1 ? chain.nodes[chain.startNode]!.routes![i]!.definition.match : undefined
    return legsOf({ ...routing, routes: [route] }).map(({ split, resolver }) => {
      const targets = targetsOf(resolver)
      const fallbacks = (split?.fallbacks ?? []).filter(each => each !== split).map(each => targetsOf(each.resolver))
      const places = [targets, ...fallbacks].map(list => list.map(({ id, subset }) => [id, subset.filter]))
      return { chain, targets, fallbacks, key: JSON.stringify([match, split?.weight, places]) }
    })
  })
}

/** Returns the ends that a change adds or alters. `affected` is the result of `affectedNames`. The generator yields after each name. */
export function* changedEnds(
  [before, after]: readonly [EntrySet, EntrySet],
  affected: ReadonlySet<string> | undefined,
  datacenter: string,
): Generator<void, RouteEnd[]> {
  const endsIn = (entries: EntrySet, service: string) => {
    const compiled = compileChain({ service, datacenter, trustDomain: '', localCaller: {} }, entries)
    return compiled.ok ? routeEnds(compiled.chain) : []
  }
  const found: RouteEnd[] = []
  for (const name of new Set([before, after].flatMap(set => chainKinds.flatMap(kind => set.all(kind).map(each => each.name))))) {
    const reached = [...reachedFrom(after, name).names]
    if (affected && !reached.some(each => affected.has(nameKey(each)))) continue
    const known = new Set(endsIn(before, name).map(each => each.key))
    found.push(...endsIn(after, name).filter(each => !known.has(each.key)))
    yield
  }
  return found
}

export function emptyTargetNotes(ends: readonly RouteEnd[], instancesOf: InstancesOf): string[] {
  const notes = ends.flatMap(({ chain, targets, fallbacks }) => {
    const hasInstance = (list: readonly ChainTarget[]) =>
      list.some(target => {
        const instances = target.peer || (isOwnTarget(target, chain) && !target.external) ? instancesOf(target) : undefined
        const lacksSubset = target.peer && subsetsInMeta(instances?.[0]).lacking.includes(list[0]!.serviceSubset ?? '')
        return instances === undefined || (instances.length > 0 && !lacksSubset)
      })
    if (targets.length === 0 || hasInstance(targets)) return []
    const heirs = fallbacks.filter(hasInstance).map(([first]) => targetName(chain, first!.id))
    const failover = targets.length > 1 ? ', nor do its failover targets offer one' : ''
    const relief = heirs.length > 0 ? `; they go to ${heirs.join(', ')} instead` : ''
    return `calls to ${chain.serviceName} are sent to ${targetName(chain, targets[0]!.id)}, which has no instance in the mesh${failover}${relief}`
  })
  return [...new Set(notes)].slice(0, maxNotes)
}
