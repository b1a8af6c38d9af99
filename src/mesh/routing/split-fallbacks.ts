/**
 * Finds the fallbacks, which take over the calls of a split that cannot serve. A fallback leads to the same service, here or in a peer, and
 * has a weight. A split with a subset is a canary, and takes over nothing.
 */
import { scaledWeight } from '../config/routing-entry.ts'
import { nameKey } from '../names/service-name.ts'
import type { ChainNode, ChainTarget } from './discovery-chain.ts'

type Splits = NonNullable<ChainNode['splits']>

/** Returns flattened splits with their `group` and `isHeir`. The default subset of a service counts as the service, unless a split names it. */
export function withFallbacks(
  splits: Splits,
  targetOf: (node: string) => ChainTarget,
  defaultSubsetOf: (service: string) => string | undefined,
): Splits {
  const serviceOf = ({ nextNode }: Splits[number]) => nameKey(targetOf(nextNode).service)
  const mayTakeOver = ({ definition, weight, nextNode }: Splits[number]) => {
    const { service, serviceSubset } = targetOf(nextNode)
    return scaledWeight(weight) > 0 && !definition.serviceSubset && (!serviceSubset || serviceSubset === defaultSubsetOf(service))
  }
  const groups = [...Map.groupBy(splits, serviceOf)].filter(([, all]) => all.length > 1 && all.some(mayTakeOver))
  const numbers = new Map(groups.map(([service], group) => [service, group]))
  return splits.map(split => {
    const group = numbers.get(serviceOf(split))
    return group === undefined ? split : Object.assign({}, split, { group }, mayTakeOver(split) && { isHeir: true })
  })
}
