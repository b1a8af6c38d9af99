/** Seeded choices. Each concurrent task gets a `fork`, so that its choices do not depend on the timing of the others. */
import { seeded } from '../support/seeded.ts'

export class Dice {
  readonly #next: () => number

  constructor(seed: number) {
    this.#next = seeded(seed)
  }

  fork(): Dice {
    return new Dice(this.between(0, 2 ** 32))
  }

  /** An integer from `least` up to, but not including, `limit`. */
  between(least: number, limit: number): number {
    return least + Math.floor(this.#next() * (limit - least))
  }

  chance(probability: number): boolean {
    return this.#next() < probability
  }

  pick<T>(items: readonly T[]): T {
    return items[this.between(0, items.length)]!
  }

  /** Returns each item `perRound` times, in random order. */
  schedule<T extends { perRound: number }>(items: readonly T[]): T[] {
    const left = items.flatMap(item => Array.from({ length: item.perRound }, () => item))
    return Array.from({ length: left.length }, () => left.splice(this.between(0, left.length), 1)[0]!)
  }
}
