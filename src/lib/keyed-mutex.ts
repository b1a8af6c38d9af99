/** A mutex for each key: work of one key runs in order and never overlaps. Keys do not wait for each other. */

export class KeyedMutex {
  /** For each key, a promise that resolves when its last queued work has ended. It never rejects. */
  readonly #last = new Map<string, Promise<void>>()

  run<T>(key: string, work: () => Promise<T>): Promise<T> {
    const result = (this.#last.get(key) ?? Promise.resolve()).then(work)
    const over = (): void => {
      if (this.#last.get(key) === settled) this.#last.delete(key)
    }
    const settled: Promise<void> = result.then(over, over)
    this.#last.set(key, settled)
    return result
  }

  isLocked(key: string): boolean {
    return this.#last.has(key)
  }

  /** Resolves when all current work of keys with this prefix has ended. */
  async idle(prefix: string): Promise<void> {
    await Promise.all([...this.#last].filter(([key]) => key.startsWith(prefix)).map(([, settled]) => settled))
  }
}
