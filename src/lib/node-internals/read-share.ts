/**
 * Limits how much a group of sockets reads in one turn of the event loop, so that other groups do not wait for all of its connections. A socket that
 * reads beyond the limit stops reading, and continues in a later turn, first come, first served.
 */

/** A read costs its bytes plus `readBytes`, because a small message takes as long as that much of a body. */
export const readShareLimits = { readBytes: 16 * 1024, turnBytes: 256 * 1024 } as const

interface Reader {
  continueReading(): void
}

export class ReadShare {
  #used = 0
  #isScheduled = false
  /** With the cost of their last read. */
  readonly #waiting = new Map<Reader, number>()

  /** Applies to a raw socket, and to one that becomes raw later. */
  add(socket: object): void {
    Object.assign(socket, { readShare: this })
  }

  /** Counts a read. False if the reader has to wait for `continueReading`. */
  charge(reader: Reader, bytes: number): boolean {
    const { readBytes, turnBytes } = readShareLimits
    this.#used += readBytes + bytes
    // The first `turnBytes` may span many turns, so that a quiet group seldom schedules anything.
    if (this.#used > turnBytes) this.#schedule()
    if (this.#used <= 2 * turnBytes && this.#waiting.size === 0) return true
    this.#waiting.set(reader, readBytes + bytes)
    return false
  }

  #schedule(): void {
    if (!this.#isScheduled) setImmediate(this.#endTurn)
    this.#isScheduled = true
  }

  readonly #endTurn = (): void => {
    this.#isScheduled = false
    this.#used = 0
    let left: number = readShareLimits.turnBytes
    for (const [reader, cost] of this.#waiting) {
      if (left <= 0) return this.#schedule()
      left -= cost
      this.#waiting.delete(reader)
      reader.continueReading()
    }
  }
}
