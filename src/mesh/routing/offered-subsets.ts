/**
 * The subsets of an exported service, as its exporter states them to a member of its sameness group. They travel in the Meta of the virtual
 * proxies. A subset that is in neither list is not kept: the exporter routes its calls like any others.
 */
import { scaledWeight } from '../config/routing-entry.ts'
import { isSameName } from '../names/service-name.ts'
import type { DiscoveryChain } from './discovery-chain.ts'
import { isOwnTarget } from './exported.ts'

/** Key in the Meta of a mesh gateway that reads the subset which a caller asks for. Envoys do not have it. */
export const keepsSubsetsMeta = 'isthmus-keeps-subsets'

const servedMeta = 'isthmus-subsets'
const lackingMeta = 'isthmus-lacking-subsets'
/** The longest value of a Meta key. Subsets beyond it are not stated. */
const maxListLength = 512

export interface OfferedSubsets {
  /** A call that asks for one of these subsets stays in it, unless the exporter's router sends it elsewhere. */
  served: string[]
  /** The subsets that have no healthy instance at the exporter, or that its routes and splits send no calls to. */
  lacking: string[]
}

/** `health` says for each subset of the resolver whether it has a healthy instance. `gatewaysKeep` is false if a gateway ignores the request. */
export function offeredSubsets(chain: DiscoveryChain, health: ReadonlyMap<string, boolean>, gatewaysKeep: boolean): OfferedSubsets {
  const nodes = Object.values(chain.nodes)
  const subsetsAt = (keys: string[]) => new Set(keys.flatMap(key => subsetAt(chain, key) ?? []))
  const ofSplits = nodes.flatMap(({ splits = [] }) => splits.flatMap(each => (scaledWeight(each.weight) > 0 ? each.nextNode : [])))
  const ofRoutes = nodes.flatMap(({ routes = [] }) => routes.map(each => each.nextNode))
  const [legs, reached] = [subsetsAt(ofSplits), subsetsAt([chain.startNode, ...ofRoutes, ...ofSplits])]
  const isServed = (name: string) => (reached.size === 1 ? reached.has(name) : gatewaysKeep && legs.has(name))
  const subsets = reached.size === 0 ? [] : [...health]
  return {
    served: subsets.flatMap(([name, isHealthy]) => (isHealthy && isServed(name) ? name : [])),
    lacking: subsets.flatMap(([name, isHealthy]) => (isHealthy && (reached.has(name) || reached.has('')) ? [] : name)),
  }
}

/** Returns the subset of the chain's own service that a resolver node leads to, or '' for all its instances. Undefined for any other node. */
export function subsetAt(chain: DiscoveryChain, key: string): string | undefined {
  const target = chain.targets[chain.nodes[key]?.resolver?.target ?? '']
  return target && isOwnTarget(target, chain) && isSameName(target.service, chain.serviceName) ? (target.serviceSubset ?? '') : undefined
}

export function subsetsToMeta({ served, lacking }: OfferedSubsets): [string, string][] {
  const field = (key: string, names: string[]): [string, string][] => {
    let room = maxListLength + 1
    return names.length === 0 ? [] : [[key, names.filter(name => (room -= name.length + 1) >= 0).join(',')]]
  }
  return [...field(servedMeta, served), ...field(lackingMeta, lacking)]
}

/** The Meta comes from a peer, so only compare the names with your own. A list beyond the limit counts as empty. */
export function subsetsInMeta(meta: Readonly<Record<string, string>> | null | undefined): OfferedSubsets {
  const list = (text = '') => (text === '' || text.length > maxListLength ? [] : text.split(','))
  return { served: list(meta?.[servedMeta]), lacking: list(meta?.[lackingMeta]) }
}
