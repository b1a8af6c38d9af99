/**
 * Requests in flight and recent response times of each endpoint. A load belongs to an address and is kept when the plan changes, so that a
 * request that began under the old plan is counted correctly. Only pickers that use loads create them.
 */
import { addressOf, type Endpoint } from '../snapshot/snapshot.ts'

export const loadLimits = {
  /** Time constant of the moving average: after 70 % of it, a measurement has half its weight. */
  decayMs: 10_000,
  /** Minimum time that a failed request counts for. Otherwise an endpoint that fails quickly would attract more requests. */
  failureMs: 1000,
} as const

/**
 * The time at which a request last ended at any endpoint. The age of measurements is computed from this time, so that a pick does not have
 * to read the clock.
 */
interface Latest {
  ms: number
}

export class Load {
  /** Requests in flight. */
  active = 0
  /** Moving average that follows slower responses at once and faster ones gradually. -1: nothing measured yet. */
  #averageMs = -1
  #stampMs = 0
  readonly #latest: Latest

  constructor(latest: Latest) {
    this.#latest = latest
  }

  begin(): void {
    this.active += 1
  }

  /** Records that a request has ended after `ms` milliseconds. */
  end(ms: number, failed: boolean, nowMs: number): void {
    if (this.active > 0) this.active -= 1
    const took = failed ? Math.max(ms, loadLimits.failureMs) : ms
    const average = this.#averageMs
    if (average < 0 || took > average) this.#averageMs = took
    else {
      const kept = Math.exp((this.#stampMs - nowMs) / loadLimits.decayMs)
      this.#averageMs = average * kept + took * (1 - kept)
    }
    this.#stampMs = this.#latest.ms = nowMs
  }

  /**
   * Expected cost of the next request: the average time multiplied by the requests in flight. The average decays while other endpoints are measured, so that
   * a slow endpoint is tried again. An endpoint without measurements gets one request at a time.
   */
  cost(): number {
    if (this.#averageMs < 0) return this.active === 0 ? 0 : loadLimits.failureMs * (this.active + 1)
    return this.#averageMs * Math.exp((this.#stampMs - this.#latest.ms) / loadLimits.decayMs) * (this.active + 1)
  }
}

export class Loads {
  readonly #byAddress = new Map<string, Load>()
  readonly #byEndpoint = new Map<Endpoint, Load>()
  readonly #latest: Latest

  constructor(endpoints: readonly Endpoint[], before?: Loads) {
    this.#latest = before === undefined ? { ms: 0 } : before.#latest
    for (const endpoint of endpoints) {
      const address = addressOf(endpoint)
      const load = this.#byAddress.get(address) ?? before?.at(address) ?? new Load(this.#latest)
      this.#byAddress.set(address, load)
      this.#byEndpoint.set(endpoint, load)
    }
  }

  at(address: string): Load | undefined {
    return this.#byAddress.get(address)
  }

  /** Undefined for an address that is not in this plan. Accepts endpoints of the previous plan. */
  of(endpoint: Endpoint): Load | undefined {
    return this.#byEndpoint.get(endpoint) ?? this.#byAddress.get(addressOf(endpoint))
  }
}
