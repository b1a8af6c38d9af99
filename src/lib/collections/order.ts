/** Compares names by code unit, for `sort`: the same on every machine, whatever its locale. */
export function compareText(a: string, b: string): number {
  return a < b ? -1 : a > b ? 1 : 0
}

/** Compares strings in the order of their UTF-8 bytes, which Go and the store sort by: surrogates come after every other code unit. */
export function compareUtf8(a: string, b: string): number {
  const length = Math.min(a.length, b.length)
  for (let i = 0; i < length; i += 1) {
    const x = a.charCodeAt(i)
    const y = b.charCodeAt(i)
    if (x === y) continue
    const xPair = x >= 0xd800 && x < 0xe000
    return xPair === (y >= 0xd800 && y < 0xe000) ? x - y : xPair ? 1 : -1
  }
  return a.length - b.length
}

/** Returns the number of leading items that pass `test`, by binary search. All later items must fail it. */
export function partitionPoint<T>(items: readonly T[], test: (item: T) => boolean): number {
  let [low, high] = [0, items.length]
  while (low < high) {
    const middle = (low + high) >>> 1
    if (test(items[middle]!)) low = middle + 1
    else high = middle
  }
  return low
}
