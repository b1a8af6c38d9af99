/**
 * Tells whether errors belong to single instances or occur all over a target. A request that causes a 500 does so at every instance, so
 * ejecting some of them would only overload the others. Likewise, the streams that one instance breaks are no reason to leave its target.
 */

/** Instances are compared over this time from the first error. */
const windowMs = 10_000

export class ErrorSpread<Instance> {
  readonly #erring = new Set<Instance>()
  /** The instances that have served a call, and have had no error. */
  readonly #clean = new Set<Instance>()
  #untilMs = -Infinity

  served(instance: Instance, nowMs: number): void {
    if (nowMs < this.#untilMs && !this.#erring.has(instance)) this.#clean.add(instance)
  }

  erred(instance: Instance, nowMs: number): void {
    if (nowMs >= this.#untilMs) {
      this.#untilMs = nowMs + windowMs
      this.#erring.clear()
      this.#clean.clear()
    }
    this.#erring.add(instance)
    this.#clean.delete(instance)
  }

  /** True if at least as many instances are known to work as have errors. */
  get isConfined(): boolean {
    return this.#erring.size <= this.#clean.size
  }

  /** True if several instances have errors, and fewer are known to work. */
  get isWidespread(): boolean {
    return this.#erring.size > 1 && !this.isConfined
  }
}
