/**
 * Combines several reads of the in-memory tables. Each `Reading` has a value, an index and topics (the names of the data it depends on).
 * The combined result has the newest index, and is out of date when any of the topics changes.
 */
import type { Reading } from './topics.ts'

export class ReadSet {
  readonly #topics = new Set<string>()
  #index = 1

  /** Returns the value of a reading and adds its topics. */
  read<T>(reading: Reading<T>): T {
    for (const topic of reading.topics) this.#topics.add(topic)
    this.#index = Math.max(this.#index, reading.index)
    return reading.value
  }

  /** `value` as a single reading that depends on everything read so far. */
  reading<T>(value: T): Reading<T> {
    return { value, index: this.#index, topics: [...this.#topics] }
  }
}

/** The result of `make` as a single reading that depends on everything it read through `reads`. */
export function readTogether<T>(make: (reads: ReadSet) => T): Reading<T> {
  const reads = new ReadSet()
  return reads.reading(make(reads))
}
