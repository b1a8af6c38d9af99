/** Finds the items of a list by the names in them. The index is built once for each array, so the array must not be modified. */
import { nameKey } from './service-name.ts'

export class NameIndex<T> {
  readonly #namesOf: (item: T) => readonly string[]
  readonly #positions = new WeakMap<readonly T[], Map<string, number[]>>()

  constructor(namesOf: (item: T) => readonly string[]) {
    this.#namesOf = namesOf
  }

  /** Returns the items that have any of the names, ignoring case. Each item is returned once, in the order of the list. */
  find(list: readonly T[], ...names: string[]): T[] {
    const positions = this.#positions.get(list) ?? this.#build(list)
    const found = new Set(names.flatMap(name => positions.get(nameKey(name)) ?? []))
    return [...found].sort((a, b) => a - b).map(at => list[at]!)
  }

  #build(list: readonly T[]): Map<string, number[]> {
    const positions = new Map<string, number[]>()
    for (const [at, item] of list.entries()) {
      for (const key of this.#namesOf(item).map(nameKey)) {
        const known = positions.get(key)
        if (known) known.push(at)
        else positions.set(key, [at])
      }
    }
    this.#positions.set(list, positions)
    return positions
  }
}
