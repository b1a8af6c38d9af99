/** Compares values by their JSON form, without serializing them. */

/**
 * True if both values have the same JSON, apart from the order of members. The values must have come from JSON, or consist of the same
 * types.
 */
export function isSameJson(a: unknown, b: unknown, ignored: ReadonlySet<string> = none): boolean {
  if (a === b) return true
  if (typeof a !== 'object' || typeof b !== 'object' || a === null || b === null) return false
  if (Array.isArray(a) || Array.isArray(b)) {
    return Array.isArray(a) && Array.isArray(b) && a.length === b.length && commonHead(a, b) === a.length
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

/** The number of equal items at the start of both lists. */
export function commonHead(a: readonly unknown[], b: readonly unknown[]): number {
  const shorter = Math.min(a.length, b.length)
  let head = 0
  while (head < shorter && (a[head] === b[head] || isSameJson(a[head], b[head]))) head += 1
  return head
}

const none: ReadonlySet<string> = new Set()
