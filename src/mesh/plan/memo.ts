/**
 * Reuses parts of the previous compilation: a part is rebuilt only when its version changes, and otherwise stays the same object. Parts
 * that are no longer requested are dropped.
 */
export class Memo {
  readonly #parts = new Map<string, { version: string; part: unknown }>()
  #before: ReadonlyMap<string, { version: string; part: unknown }> | undefined

  constructor(before?: Memo) {
    // Keep the parts only: a reference to the previous memo would keep every earlier plan in memory.
    this.#before = before === undefined ? undefined : before.#parts
  }

  /** The part with this key and version. `build` gets the part that it replaces. A key must always be used with the same type. */
  part<T>(key: string, version: string, build: (before: T | undefined) => T): T {
    const current = this.#parts.get(key)
    if (current?.version === version) return current.part as T
    const before = this.#before?.get(key)
    const part = before?.version === version ? (before.part as T) : build(before?.part as T | undefined)
    this.#parts.set(key, { version, part })
    return part
  }

  /** Returns the value that the previous compilation passed to `store`. */
  previous(key: string): unknown {
    return this.#before?.get(key)?.part
  }

  /** Stores a part without a version, which each compilation derives from the previous one. */
  store<T>(key: string, part: T): T {
    this.#parts.set(key, { version: '', part })
    return part
  }

  /** Ends the compilation and drops parts that were not requested. */
  seal(): void {
    this.#before = undefined
  }
}
