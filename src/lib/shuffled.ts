/** Returns a copy of a list in random order. `pickBelow` returns an integer that is at least 0 and less than its argument. */
import { randomInt } from 'node:crypto'

export function shuffled<T>(list: readonly T[], pickBelow: (limit: number) => number = randomInt): T[] {
  const out = [...list]
  for (let left = out.length; left > 1; left--) {
    const at = pickBelow(left)
    ;[out[at], out[left - 1]] = [out[left - 1]!, out[at]!]
  }
  return out
}
