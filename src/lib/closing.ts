/** Closes the registered parts of a program in reverse order of registration. Closing again has no effect. */
export class Closing {
  readonly #closers: (() => Promise<void> | void)[] = []
  hasBegun = false

  /** Registers a part, and returns it. Without `close`, the part is closed by its own `close` method. */
  keep<T extends Closable>(part: T): T
  keep<T>(part: T, close: (part: T) => Promise<void> | void): T
  keep<T>(part: T, close = (each: T) => (each as Closable).close()): T {
    this.#closers.push(() => close(part))
    return part
  }

  /** Closes all parts, even if some fail to close. The first failure is thrown at the end. */
  async close(): Promise<void> {
    this.hasBegun = true
    const failures: unknown[] = []
    for (const each of this.#closers.splice(0).reverse()) {
      try {
        await each()
      } catch (error) {
        failures.push(error)
      }
    }
    if (failures.length > 0) throw failures[0]
  }
}

interface Closable {
  close(): Promise<void> | void
}
