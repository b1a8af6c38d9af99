/** Finds the name that a mistyped one probably stands for. */

/** The nearest of the known names. Undefined if none is within two edits, or within one for a name of up to four characters. */
export function nearName(name: string, known: readonly string[]): string | undefined {
  // Short names allow only one edit, because two would turn them into almost any other.
  const most = name.length < 5 ? 1 : 2
  return known
    .filter(each => Math.abs(each.length - name.length) <= most)
    .map(each => ({ each, edits: distance(name, each) }))
    .filter(({ edits }) => edits <= most)
    .toSorted((a, b) => a.edits - b.edits)[0]?.each
}

/** The edit distance: how many characters have to be inserted, removed, replaced, or swapped with the next one. */
function distance(a: string, b: string): number {
  let before: number[] = []
  let row = Array.from({ length: b.length + 1 }, (_, i) => i)
  for (let i = 1; i <= a.length; i += 1) {
    const next = [i]
    for (let j = 1; j <= b.length; j += 1) {
      const isSwapped = i > 1 && j > 1 && a[i - 1] === b[j - 2] && a[i - 2] === b[j - 1]
      const swapped = isSwapped ? before[j - 2]! + 1 : Infinity
      next.push(Math.min(row[j]! + 1, next[j - 1]! + 1, row[j - 1]! + (a[i - 1] === b[j - 1] ? 0 : 1), swapped))
    }
    before = row
    row = next
  }
  return row[b.length]!
}
