/**
 * Slow start: an endpoint that has become healthy gets a growing share of its requests, so that it can warm up. Wraps another picker. Endpoints of the
 * first plan get their full share at once, because no others could take their requests.
 */
import { addressOf, type Endpoint } from '../snapshot/snapshot.ts'
import type { Loads } from './load.ts'
import { pickable, realSources, type Picker, type Skip, type Sources } from './picker.ts'

export const slowStartLimits = {
  /** Fraction of its normal traffic that an endpoint gets at first. */
  share: 0.1,
  /** After this many picks were rejected in a row, the next is accepted whatever its age. */
  tries: 8,
} as const

export class SlowStart implements Picker {
  /** The wrapped picker. */
  readonly inner: Picker
  readonly #windowMs: number
  readonly #sources: Sources
  /** When each address became healthy. */
  readonly #since = new Map<string, number>()
  /** The time at which the newest endpoint gets its full share of requests; 0 once all endpoints do. */
  #untilMs = 0

  constructor(
    inner: Picker,
    endpoints: readonly Endpoint[],
    windowMs: number,
    before: SlowStart | undefined,
    sources: Sources = realSources,
  ) {
    this.inner = inner
    this.#windowMs = windowMs
    this.#sources = sources
    const now = sources.now()
    for (const endpoint of pickable(endpoints)) {
      const address = addressOf(endpoint)
      const since = before === undefined ? now - windowMs : (before.#since.get(address) ?? now)
      this.#since.set(address, since)
      this.#untilMs = Math.max(this.#untilMs, since + windowMs)
    }
  }

  get size(): number {
    return this.inner.size
  }

  get loads(): Loads | undefined {
    return this.inner.loads
  }

  get tier(): number | undefined {
    return this.inner.tier
  }

  pick(skip?: Skip, hash?: number): Endpoint | undefined {
    const picked = this.inner.pick(skip, hash)
    return this.#untilMs === 0 || picked === undefined ? picked : this.#settle(picked, skip, hash)
  }

  #settle(first: Endpoint, skip: Skip | undefined, hash: number | undefined): Endpoint | undefined {
    const now = this.#sources.now()
    if (now >= this.#untilMs) {
      this.#untilMs = 0
      return first
    }
    let picked: Endpoint | undefined = first
    for (let tried = 0; tried < slowStartLimits.tries && picked !== undefined; tried++) {
      const age = (now - this.#since.get(addressOf(picked))!) / this.#windowMs
      if (age >= 1 || this.#sources.random() < Math.max(slowStartLimits.share, age)) return picked
      picked = this.inner.pick(skip, hash)
    }
    return picked
  }
}
