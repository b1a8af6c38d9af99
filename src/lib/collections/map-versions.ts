/** Compares and derives the versions of a map that is replaced instead of modified. */

/** For each result of `patched`: the map that it was derived from, and the keys in which it may differ. */
const origins = new WeakMap<object, { before: WeakRef<object>; keys: readonly string[] }>()

/** The keys that were added, removed or changed. */
export function changedKeys<T>(
  before: ReadonlyMap<string, T> | undefined,
  after: ReadonlyMap<string, T>,
  isSame: (a: T, b: T) => boolean = Object.is,
): string[] {
  if (before === after) return []
  if (before === undefined) return [...after.keys()]
  const differs = (former: T | undefined, value: T | undefined) =>
    former !== value && (former === undefined || value === undefined || !isSame(former, value))
  const origin = origins.get(after)
  if (origin?.before.deref() === before) return origin.keys.filter(key => differs(before.get(key), after.get(key)))
  const changed: string[] = []
  let kept = 0
  after.forEach((value, key) => {
    const former = before.get(key)
    if (former !== undefined) kept += 1
    if (differs(former, value)) changed.push(key)
  })
  if (kept < before.size) for (const key of before.keys()) if (!after.has(key)) changed.push(key)
  return changed
}

/** A map of this size is not copied for a change, until that many changes have accumulated. */
const overlaySize = 64

/**
 * Returns a version of `before` in which `build` has rebuilt the entry of each key in `keys`, or removed it by returning undefined. If
 * `keys` is empty, returns `before` itself. If `before` is sorted by key, so is the result, which therefore does not depend on the order
 * of the changes.
 */
export function patched<T>(
  before: ReadonlyMap<string, T> = new Map(),
  keys: Iterable<string>,
  build: (key: string) => T | undefined,
): ReadonlyMap<string, T> {
  const changes = new Map([...new Set(keys)].sort().map(key => [key, build(key)]))
  if (changes.size === 0) return before
  const after = OverlaidMap.of(before, changes)
  if (before.size > 0) origins.set(after, { before: new WeakRef(before), keys: [...changes.keys()] })
  return after
}

type Changes<T> = ReadonlyMap<string, T | undefined>

/** A large map plus a few changes. Lookups need no copy of the map; the first iteration makes one. Deep comparisons cannot see its entries. */
class OverlaidMap<T> implements ReadonlyMap<string, T> {
  readonly size: number
  #base: ReadonlyMap<string, T>
  #changes: Changes<T>

  static of<T>(before: ReadonlyMap<string, T>, latest: Changes<T>): ReadonlyMap<string, T> {
    const overlaid = before instanceof OverlaidMap ? (before as OverlaidMap<T>) : undefined
    const base = overlaid ? overlaid.#base : before
    const changes = overlaid ? new Map([...overlaid.#changes, ...latest]) : latest
    return base.size < overlaySize || changes.size > overlaySize ? merged(base, changes) : new OverlaidMap(base, changes)
  }

  private constructor(base: ReadonlyMap<string, T>, changes: Changes<T>) {
    this.#base = base
    this.#changes = changes
    this.size = [...changes].reduce((size, [key, value]) => size + Number(value !== undefined) - Number(base.has(key)), base.size)
  }

  get(key: string): T | undefined {
    return (this.#changes.has(key) ? this.#changes : this.#base).get(key)
  }

  has(key: string): boolean {
    return this.get(key) !== undefined
  }

  forEach(visit: (value: T, key: string, map: ReadonlyMap<string, T>) => void): void {
    this.#whole().forEach(visit)
  }

  keys(): MapIterator<string> {
    return this.#whole().keys()
  }

  values(): MapIterator<T> {
    return this.#whole().values()
  }

  entries(): MapIterator<[string, T]> {
    return this.#whole().entries()
  }

  [Symbol.iterator](): MapIterator<[string, T]> {
    return this.entries()
  }

  #whole(): ReadonlyMap<string, T> {
    if (this.#changes.size > 0) [this.#base, this.#changes] = [merged(this.#base, this.#changes), new Map()]
    return this.#base
  }
}

function merged<T>(base: ReadonlyMap<string, T>, changes: Changes<T>): Map<string, T> {
  const left = [...changes.keys()].sort().reverse()
  const result = new Map<string, T>()
  const addNext = () => {
    const key = left.pop()!
    const value = changes.get(key)
    if (value !== undefined) result.set(key, value)
  }
  base.forEach((value, key) => {
    while (left.length > 0 && left.at(-1)! < key) addNext()
    if (!changes.has(key)) result.set(key, value)
  })
  while (left.length > 0) addNext()
  return result
}
