/** Compares and derives the versions of a map that is replaced instead of modified. */

const origins = new WeakMap<object, { before: WeakRef<object>; keys: ReadonlySet<string> }>()

/** Records that `after` is a copy of `before` that may differ only in these keys, so that `changedKeys` need not compare the others. */
export function noteOrigin<T>(after: ReadonlyMap<string, T>, before: ReadonlyMap<string, T>, keys: ReadonlySet<string>): void {
  origins.set(after, { before: new WeakRef(before), keys })
}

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
  if (origin?.before.deref() === before) return [...origin.keys].filter(key => differs(before.get(key), after.get(key)))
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

/**
 * Returns a copy of `before` in which `build` has rebuilt the entry of each key in `keys`, or removed it by returning undefined. If `keys`
 * is empty, returns `before` itself. `before` must be sorted by key, and so is the result, which therefore does not depend on the order of
 * the changes.
 */
export function patched<T>(
  before: ReadonlyMap<string, T> = new Map(),
  keys: Iterable<string>,
  build: (key: string) => T | undefined,
): ReadonlyMap<string, T> {
  const left = [...new Set(keys)].sort().reverse()
  if (left.length === 0) return before
  const after = new Map<string, T>()
  const buildNext = () => {
    const key = left.pop()!
    const value = build(key)
    if (value !== undefined) after.set(key, value)
  }
  before.forEach((value, key) => {
    while (left.length > 0 && left.at(-1)! < key) buildNext()
    if (left.at(-1) === key) buildNext()
    else after.set(key, value)
  })
  while (left.length > 0) buildNext()
  return after
}
