/**
 * Finds the fallbacks, which take over the calls of a split that cannot serve. A fallback leads to the same service, here or in a peer, and
 * has a weight. Only the stable subset is a fallback: any other one is a canary, and must get no more than its weight.
 */
import { scaledWeight } from '../config/routing-entry.ts'
import { nameKey } from '../names/service-name.ts'
import type { ChainNode, ChainTarget } from './discovery-chain.ts'

type Splits = NonNullable<ChainNode['splits']>

/** Returns flattened splits with their `group` and `isHeir`. The stable subset is the default one, or else that of the first heaviest split. */
export function withFallbacks(
  splits: Splits,
  targetOf: (node: string) => ChainTarget,
  defaultSubsetOf: (service: string) => string | undefined,
): Splits {
  const serviceOf = ({ nextNode }: Splits[number]) => nameKey(targetOf(nextNode).service)
  const fallbacksAmong = (all: Splits) => {
    const heaviest = targetOf(all.reduce((most, each) => (each.weight > most.weight ? each : most)).nextNode)
    const stable = defaultSubsetOf(heaviest.service) || heaviest.serviceSubset
    return all.filter(({ weight, nextNode }) => scaledWeight(weight) > 0 && [undefined, stable].includes(targetOf(nextNode).serviceSubset))
  }
  const groups = [...Map.groupBy(splits, serviceOf)]
    .map(([service, all]) => ({ service, fallbacks: all.length > 1 ? fallbacksAmong(all) : [] }))
    .filter(({ fallbacks }) => fallbacks.length > 0)
  const numbers = new Map(groups.map(({ service }, group) => [service, group]))
  const heirs = new Set(groups.flatMap(each => each.fallbacks))
  return splits.map(split => {
    const group = numbers.get(serviceOf(split))
    return group === undefined ? split : Object.assign({}, split, { group }, heirs.has(split) && { isHeir: true })
  })
}
