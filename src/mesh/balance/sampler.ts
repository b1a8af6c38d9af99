/** Picks a random index by weight in constant time (Vose's alias method). */
export class Sampler {
  readonly #length: number
  /**
   * For each column of the alias table, the probability of picking the column's own index. Otherwise the index in `#other` is picked.
   * Undefined if all weights are equal.
   */
  readonly #share: Float64Array | undefined
  readonly #other: Uint32Array

  constructor(weights: readonly number[]) {
    this.#length = weights.length
    const equal = weights.every(weight => weight === weights[0])
    this.#share = equal ? undefined : new Float64Array(weights.length)
    this.#other = new Uint32Array(equal ? 0 : weights.length)
    if (!equal) this.#fill(weights)
  }

  /** Returns 0..length-1, or -1 if empty. One random number selects both the column and the side. */
  draw(random: () => number): number {
    if (this.#length === 0) return -1
    const at = random() * this.#length
    const column = Math.trunc(at)
    if (this.#share === undefined) return column
    return at - column < this.#share[column]! ? column : this.#other[column]!
  }

  #fill(weights: readonly number[]): void {
    const share = this.#share!
    const total = weights.reduce((sum, weight) => sum + weight, 0)
    const small: number[] = []
    const large: number[] = []
    for (const [i, weight] of weights.entries()) {
      const own = (weight * weights.length) / total
      share[i] = own
      if (own < 1) small.push(i)
      else large.push(i)
    }
    while (small.length > 0 && large.length > 0) {
      const less = small.pop()!
      const more = large.at(-1)!
      this.#other[less] = more
      share[more]! -= 1 - share[less]!
      if (share[more]! < 1) {
        large.pop()
        small.push(more)
      }
    }
    // The remaining shares differ from 1 only by rounding.
    for (const i of [...small, ...large]) share[i] = 1
  }
}
