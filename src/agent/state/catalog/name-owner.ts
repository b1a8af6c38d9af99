/**
 * Chooses among services whose names differ only in case. Callers cannot tell them apart, so only the one registered first has the name in
 * the mesh. That service is the name's owner. When it is deregistered, the next oldest takes over.
 */
import { compareText } from '../../../lib/collections/order.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { meshTarget } from './tables/instances-table.ts'

export interface NameOwner {
  /** The owner's spelling of the name; undefined without instances. */
  spelling: string | undefined
  /** Instances of the owner only. */
  instances: readonly CheckServiceNode[]
  /** Spellings of the services that cannot be reached. */
  others: readonly string[]
}

const known = new WeakMap<readonly CheckServiceNode[], NameOwner>()

/** Finds the owner among all mesh instances of a name. Returns the same object while the tables return the same array. */
export function nameOwner(instances: readonly CheckServiceNode[]): NameOwner {
  let owner = known.get(instances)
  if (owner === undefined) known.set(instances, (owner = findOwner(instances)))
  return owner
}

const linked = new WeakMap<CheckServiceNode, string>()

/** Returns a copy of a terminating gateway's instance that `nameOwner` counts as an endpoint of the service named `spelling`. */
export function linkedAs(spelling: string, gateway: CheckServiceNode): CheckServiceNode {
  const instance = { ...gateway }
  linked.set(instance, spelling)
  return instance
}

function spellingOf(instance: CheckServiceNode): string {
  return linked.get(instance) ?? meshTarget(instance.service) ?? instance.service.service
}

function findOwner(instances: readonly CheckServiceNode[]): NameOwner {
  const since = new Map<string, number>()
  for (const instance of instances) {
    const spelling = spellingOf(instance)
    since.set(spelling, Math.min(since.get(spelling) ?? Infinity, instance.service.createIndex))
  }
  const [spelling, ...others] = [...since].sort((a, b) => a[1] - b[1] || compareText(a[0], b[0])).map(([each]) => each)
  return { spelling, instances: others.length === 0 ? instances : instances.filter(each => spellingOf(each) === spelling), others }
}

/** Removes duplicate names. Of several spellings, the owner's stays. */
export function distinctNames(names: Iterable<string>, instancesOf: (name: string) => readonly CheckServiceNode[]): string[] {
  const spellings = new Map<string, string[]>()
  for (const name of names) {
    const group = spellings.get(nameKey(name))
    if (group) group.push(name)
    else spellings.set(nameKey(name), [name])
  }
  return [...spellings.values()].map(group => (group.length === 1 ? group[0]! : (nameOwner(instancesOf(group[0]!)).spelling ?? group[0]!)))
}

/** Lists the services that are unreachable because another spelling owns their name, each with that owner. */
export function unreachableBy(instances: readonly CheckServiceNode[]): { service: string; owner: string }[] {
  const { spelling, others } = nameOwner(instances)
  return spelling === undefined ? [] : others.map(service => ({ service, owner: spelling }))
}
