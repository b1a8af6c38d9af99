/**
 * Tracks which node ids are used by more than one node. Updates cost only what changed. Consul drops the first of two nodes with the same
 * id, so shared ids are not exported.
 */
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'

type Instances = readonly CheckServiceNode[]

export class SharedNodeIds {
  /** Number of instances by node id and name, separated by a space, which ids cannot contain. */
  readonly #instances = new Map<string, number>()
  /** Number of nodes by id. */
  readonly #nodes = new Map<string, number>()
  readonly #shared = new Set<string>()

  get ids(): ReadonlySet<string> {
    return this.#shared
  }

  /** Replaces instances. Returns true when an id became shared or stopped being shared. */
  replace(before: Instances, after: Instances): boolean {
    let start = 0
    while (start < before.length && before[start] === after[start]) start += 1
    let end = 0
    while (end < Math.min(before.length, after.length) - start && before.at(-1 - end) === after.at(-1 - end)) end += 1
    let flipped = false
    // Add before removing, so that a node whose instance object was merely replaced is never counted as gone.
    for (const { node } of after.slice(start, after.length - end)) if (this.#add(node)) flipped = true
    for (const { node } of before.slice(start, before.length - end)) if (this.#remove(node)) flipped = true
    return flipped
  }

  #add({ id, node }: CheckServiceNode['node']): boolean {
    if (id === '') return false
    const key = `${id} ${node}`
    const instances = this.#instances.get(key) ?? 0
    this.#instances.set(key, instances + 1)
    if (instances > 0) return false
    const nodes = this.#nodes.get(id) ?? 0
    this.#nodes.set(id, nodes + 1)
    if (nodes !== 1) return false
    this.#shared.add(id)
    return true
  }

  #remove({ id, node }: CheckServiceNode['node']): boolean {
    if (id === '') return false
    const key = `${id} ${node}`
    const instances = this.#instances.get(key)! - 1
    if (instances > 0) {
      this.#instances.set(key, instances)
      return false
    }
    this.#instances.delete(key)
    const nodes = this.#nodes.get(id)! - 1
    if (nodes > 0) this.#nodes.set(id, nodes)
    else this.#nodes.delete(id)
    if (nodes !== 1) return false
    this.#shared.delete(id)
    return true
  }
}
