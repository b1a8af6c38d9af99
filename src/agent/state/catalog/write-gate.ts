/** Lets a write that has conflicted too often run exclusively, while other writes wait. */
export class WriteGate {
  #running = 0
  #idle: (() => void) | undefined
  /** Set while a write runs alone, or waits until the others have ended. */
  #closed: Promise<unknown> | undefined

  /** Resolves when writes may run; undefined if they may now. */
  get opened(): Promise<unknown> | undefined {
    return this.#closed
  }

  async run<T>(write: () => Promise<T>): Promise<T> {
    this.#running += 1
    try {
      return await write()
    } finally {
      this.#running -= 1
      if (this.#running === 0) this.#idle?.()
    }
  }

  async alone<T>(write: () => Promise<T>): Promise<T> {
    while (this.#closed) await this.#closed
    const work = this.#afterOthers(write)
    this.#closed = work.catch(() => {})
    try {
      return await work
    } finally {
      this.#closed = undefined
    }
  }

  async #afterOthers<T>(write: () => Promise<T>): Promise<T> {
    if (this.#running > 0) await new Promise<void>(resolve => (this.#idle = resolve))
    this.#idle = undefined
    return write()
  }
}
