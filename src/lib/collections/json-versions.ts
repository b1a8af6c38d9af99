/**
 * Compares and derives the versions of a JSON value that is replaced instead of modified. Versions have their unchanged parts in common, so
 * that a comparison or a cache recognizes those parts without reading them.
 */
import { commonHead, isSameJson } from './same-json.ts'

/** The number of equal items at the start of both lists, and the number of further equal items at their end. */
export function commonEnds(before: readonly unknown[], after: readonly unknown[]): [head: number, tail: number] {
  const shorter = Math.min(before.length, after.length)
  const head = commonHead(before, after)
  let tail = 0
  while (head + tail < shorter && isSameJson(before[before.length - 1 - tail], after[after.length - 1 - tail])) tail += 1
  return [head, tail]
}

/** Returns both lists without the equal items at their start and end. */
export function withoutCommonEnds<T>(before: readonly T[], after: readonly T[]): [T[], T[]] {
  const [head, tail] = commonEnds(before, after)
  return [before.slice(head, before.length - tail), after.slice(head, after.length - tail)]
}

/** Returns the first `head` items of `before`, then `middle`, then the last `tail` items of `before`. */
export function spliced<T>(before: readonly T[], [head, tail]: readonly [number, number], middle: readonly T[]): T[] {
  return before.slice(0, head).concat(middle, before.slice(before.length - tail))
}

/**
 * Returns what `JSON.parse(JSON.stringify(next))` would, but takes the unchanged parts from `before`, which must have come from JSON. The
 * result itself is always a new object.
 */
export function nextVersion<T extends object>(before: unknown, next: T): T {
  if (Array.isArray(next)) {
    const old: unknown[] = Array.isArray(before) ? before : []
    const [head, tail] = commonEnds(old, next)
    const middle = next.slice(head, next.length - tail).map((item, at) => nextPart(old[head + at], item) ?? null)
    return spliced(old, [head, tail], middle) as T
  }
  const old = (before ?? {}) as Record<string, unknown>
  const members = Object.entries(next).filter(([, value]) => value !== undefined)
  return Object.fromEntries(members.map(([name, value]) => [name, nextPart(Object.hasOwn(old, name) ? old[name] : undefined, value)])) as T
}

function nextPart(before: unknown, next: unknown): unknown {
  if (typeof next !== 'object' || next === null) return typeof next === 'number' && !Number.isFinite(next) ? null : next
  return isSameJson(before, next) ? before : nextVersion(before, next)
}
