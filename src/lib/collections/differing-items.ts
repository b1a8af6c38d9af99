/** Compares two versions of a list by the identity of their items. */

/** Returns the items that only one of the lists has. Neither list may have an item twice. The common ends cost one comparison an item. */
export function differingItems<T>(before: readonly T[], after: readonly T[]): [removed: T[], added: T[]] {
  const shorter = Math.min(before.length, after.length)
  let [head, tail] = [0, 0]
  while (head < shorter && before[head] === after[head]) head += 1
  while (head + tail < shorter && before[before.length - 1 - tail] === after[after.length - 1 - tail]) tail += 1
  const middleOf = (list: readonly T[]) => new Set(list.slice(head, list.length - tail))
  const [old, next] = [middleOf(before), middleOf(after)]
  return [[...old.difference(next)], [...next.difference(old)]]
}
