/**
 * Ring hashing: each endpoint has positions on a ring, as many as its weight demands, and a request goes to the next position after its hash. When an
 * endpoint is added or removed, only the requests at its positions move.
 */
import { addressOf, type Endpoint } from '../snapshot/snapshot.ts'
import { ringLimits } from '../routing/balance-settings.ts'
import { hashText, mix } from './hash.ts'
import { firstFrom, maxWeight, pickable, realSources, walkLimit, weightOf, type Picker, type Skip, type Sources } from './picker.ts'

/** An entry is position * 2^20 + endpoint index: 52 bits, so that sorting the numbers sorts by position. */
const indexSpan = 1_048_576

export class RingHash implements Picker {
  readonly size: number
  readonly #endpoints: readonly Endpoint[]
  readonly #positions: Uint32Array
  readonly #owners: Uint32Array
  readonly #random: () => number

  constructor(endpoints: readonly Endpoint[], sizes: { minimum?: number; maximum?: number } = {}, { random }: Sources = realSources) {
    this.#endpoints = pickable(endpoints)
    this.size = this.#endpoints.length
    this.#random = random
    const places = this.#lay(sizes.minimum ?? ringLimits.minimum, sizes.maximum ?? ringLimits.maximum)
    this.#positions = new Uint32Array(places.length)
    this.#owners = new Uint32Array(places.length)
    for (let i = 0; i < places.length; i++) {
      this.#positions[i] = Math.floor(places[i]! / indexSpan)
      this.#owners[i] = places[i]! % indexSpan
    }
  }

  /** Number of positions on the ring. */
  get places(): number {
    return this.#positions.length
  }

  pick(skip?: Skip, hash: number = (this.#random() * 4_294_967_296) >>> 0): Endpoint | undefined {
    const positions = this.#positions
    const { length } = positions
    if (length === 0) return undefined
    let low = 0
    let high = length
    while (low < high) {
      const middle = (low + high) >>> 1
      if (positions[middle]! < hash) low = middle + 1
      else high = middle
    }
    let at = low === length ? 0 : low
    if (skip === undefined) return this.#endpoints[this.#owners[at]!]
    for (let walked = 0; walked < walkLimit; walked++) {
      const endpoint = this.#endpoints[this.#owners[at]!]!
      if (!skip(endpoint)) return endpoint
      at = at + 1 === length ? 0 : at + 1
    }
    return firstFrom(hash % this.size, this.#endpoints, skip)
  }

  /**
   * Returns the sorted entries: at least one for each endpoint, at least `minimum` in total, in proportion to the weights. The number for a weight of 1 is a
   * power of two, so that positions stay the same until the number of endpoints halves or doubles.
   */
  #lay(minimum: number, maximum: number): Float64Array {
    const endpoints = this.#endpoints
    const weights = endpoints.map(weightOf)
    const total = weights.reduce((sum, weight) => sum + weight, 0)
    const lightest = weights.reduce((least, weight) => Math.min(least, weight), maxWeight)
    const most = Math.min(maximum, ringLimits.places)
    let unit = 2 ** Math.ceil(Math.log2(Math.max(minimum / total, 1 / lightest)))
    while (unit * total > most && unit * maxWeight > 1) unit /= 2
    const counts = weights.map(weight => Math.max(1, Math.round(weight * unit)))
    const places = new Float64Array(counts.reduce((sum, count) => sum + count, 0))
    let next = 0
    for (const [index, count] of counts.entries()) {
      const seed = hashText(addressOf(endpoints[index]!))
      for (let i = 0; i < count; i++) places[next++] = mix(seed ^ Math.imul(i + 1, 0x9e3779b1)) * indexSpan + index
    }
    return places.sort()
  }
}
