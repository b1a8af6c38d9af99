/** Compares values by their JSON form, without serializing them. */

/**
 * True if both values have the same JSON, apart from the order of members. The values must have come from JSON, or consist of the same
 * types.
 */
export function isSameJson(a: unknown, b: unknown, ignored: ReadonlySet<string> = none): boolean {
  if (a === b) return true
  if (typeof a !== 'object' || typeof b !== 'object' || a === null || b === null) return false
  if (Array.isArray(a) || Array.isArray(b)) {
    return Array.isArray(a) && Array.isArray(b) && a.length === b.length && a.every((each, at) => isSameJson(each, b[at]))
  }
  const [one, other] = [a as Record<string, unknown>, b as Record<string, unknown>]
  let members = 0
  for (const name of Object.keys(one)) {
    // An absent member and an undefined one are the same in JSON.
    if (one[name] === undefined || ignored.has(name)) continue
    members += 1
    if (!Object.hasOwn(other, name) || !isSameJson(one[name], other[name])) return false
  }
  for (const name of Object.keys(other)) if (other[name] !== undefined && !ignored.has(name)) members -= 1
  return members === 0
}

/**
 * Returns both lists without their common prefix and suffix, compared as JSON. As in a diff, `context` common items stay on either side. A
 * small change of a long list then costs one comparison for each unchanged item.
 */
export function withoutCommonEnds<T>(before: readonly T[], after: readonly T[], context = 0): [T[], T[]] {
  const shorter = Math.min(before.length, after.length)
  let [head, tail] = [0, 0]
  while (head < shorter && isSameJson(before[head], after[head])) head += 1
  while (head + tail < shorter && isSameJson(before.at(-1 - tail), after.at(-1 - tail))) tail += 1
  const middle = (list: readonly T[]) => list.slice(Math.max(0, head - context), list.length - Math.max(0, tail - context))
  return [middle(before), middle(after)]
}

const none: ReadonlySet<string> = new Set()
