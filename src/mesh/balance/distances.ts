/**
 * Tracks the round-trip times (RTT) to the gateways of another cluster. A gateway that is clearly farther away than another is used only if
 * the nearer one is unavailable.
 */
import { addressOf, type Endpoint } from '../snapshot/snapshot.ts'
import { pickable, realSources, type Picker, type Sources } from './picker.ts'

export const distanceLimits = {
  /** An RTT is clearly longer than another if it exceeds the other times `factor`, plus `marginMs`. */
  factor: 1.5,
  marginMs: 20,
  /** A measurement is repeated after this time. */
  staleMs: 10_000,
  /** RTT samples within this time count as one measurement (a burst). */
  burstMs: 1000,
} as const

export function isClearlyLonger(rttMs: number, thanMs: number): boolean {
  return rttMs > thanMs * distanceLimits.factor + distanceLimits.marginMs
}

interface Distance {
  /** Undefined until the first measurement has ended. */
  rttMs: number | undefined
  leastMs: [thisBurst: number, lastBurst: number]
  burstAtMs: number
  atMs: number
}

export class Distances {
  readonly #known = new Map<string, Distance>()
  /** The entries of `#known` by endpoint, so that a request does not have to build address strings. */
  #byEndpoint = new WeakMap<Endpoint, Distance>()
  readonly #now: () => number

  constructor({ now }: Sources = realSources) {
    this.#now = now
  }

  /** Forgets the measurements of all addresses that are not in `addresses`. */
  keep(addresses: ReadonlySet<string>): void {
    for (const address of this.#known.keys()) if (!addresses.has(address)) this.#known.delete(address)
    this.#byEndpoint = new WeakMap()
  }

  rttOf(endpoint: Endpoint): number | undefined {
    return this.#of(endpoint).rttMs
  }

  /**
   * Records an RTT sample. A lost packet or a busy process inflates a sample, so the RTT is the minimum of the current and the previous
   * burst.
   */
  measured(endpoint: Endpoint, sampleMs: number): void {
    const distance = this.#of(endpoint)
    distance.atMs = this.#now()
    if (distance.atMs - distance.burstAtMs >= distanceLimits.burstMs) {
      distance.burstAtMs = distance.atMs
      distance.leastMs = [Infinity, distance.leastMs[0]]
    }
    distance.leastMs[0] = Math.min(distance.leastMs[0], sampleMs)
    distance.rttMs = Math.min(...distance.leastMs)
  }

  /**
   * Records that a dial to another gateway finished before the dial to this endpoint, although it started later. This endpoint ranks last
   * until it is measured again.
   */
  overtaken(endpoint: Endpoint): void {
    this.#of(endpoint).rttMs = Infinity
  }

  /** Returns the endpoints that the caller must measure now. With a single healthy endpoint there is no choice, so none is measured. */
  takeStale(endpoints: readonly Endpoint[]): Endpoint[] {
    const nowMs = this.#now()
    const healthy = pickable(endpoints)
    const stale = healthy.length < 2 ? [] : healthy.filter(endpoint => nowMs - this.#of(endpoint).atMs >= distanceLimits.staleMs)
    for (const endpoint of stale) this.#of(endpoint).atMs = nowMs
    return stale
  }

  /**
   * True if the endpoint's RTT is clearly longer than that of one in `among`. An endpoint that was never measured does not count as far.
   */
  isFar(endpoint: Endpoint, among: readonly Endpoint[]): boolean {
    const rttMs = this.rttOf(endpoint) ?? 0
    if (rttMs === Infinity) return among.some(other => this.rttOf(other) !== Infinity)
    return rttMs > distanceLimits.marginMs && among.some(other => isClearlyLonger(rttMs, this.rttOf(other) ?? Infinity))
  }

  /** Restricts a picker of these endpoints to the nearest ones that are not skipped. */
  nearest(picker: Picker, endpoints: readonly Endpoint[]): Picker {
    const healthy = pickable(endpoints)
    if (healthy.length < 2) return picker
    return {
      size: picker.size,
      pick: (skip, hash) => {
        const usable = skip === undefined ? healthy : healthy.filter(endpoint => !skip(endpoint))
        return picker.pick(endpoint => skip?.(endpoint) === true || this.isFar(endpoint, usable), hash)
      },
    }
  }

  #of(endpoint: Endpoint): Distance {
    let distance = this.#byEndpoint.get(endpoint)
    if (distance !== undefined) return distance
    const address = addressOf(endpoint)
    distance = this.#known.get(address) ?? { rttMs: undefined, leastMs: [Infinity, Infinity], burstAtMs: -Infinity, atMs: -Infinity }
    this.#known.set(address, distance)
    this.#byEndpoint.set(endpoint, distance)
    return distance
  }
}
