/**
 * Picks a few endpoints at random by weight and takes the least loaded of them ("power of two choices"). `least_request` compares requests in
 * flight; `peak_ewma`, which only isthmus has, the expected response time. Two choices suffice to avoid slow endpoints, and the randomness
 * keeps callers from all choosing the same one.
 */
import type { Endpoint } from '../snapshot/snapshot.ts'
import { choiceLimits } from '../routing/balance-settings.ts'
import { Loads, type Load } from './load.ts'
import { firstFrom, pickable, realSources, weightOf, type Picker, type Skip, type Sources } from './picker.ts'
import { Sampler } from './sampler.ts'

export type LoadMeasure = 'requests' | 'time'

export class LeastLoaded implements Picker {
  readonly size: number
  readonly loads: Loads
  readonly #endpoints: readonly Endpoint[]
  readonly #loads: readonly Load[]
  readonly #weights: Float64Array
  readonly #sampler: Sampler
  readonly #choices: number
  readonly #byTime: boolean
  readonly #random: () => number

  /** `before` has the loads of the picker that this one replaces. */
  constructor(
    endpoints: readonly Endpoint[],
    measure: LoadMeasure,
    choiceCount: number = choiceLimits.least,
    before?: Loads,
    { random }: Sources = realSources,
  ) {
    this.#endpoints = pickable(endpoints)
    this.size = this.#endpoints.length
    // Includes unhealthy endpoints, whose requests may still be in flight.
    this.loads = new Loads(endpoints, before)
    this.#loads = this.#endpoints.map(endpoint => this.loads.of(endpoint)!)
    const weights = this.#endpoints.map(weightOf)
    this.#weights = Float64Array.from(weights)
    this.#sampler = new Sampler(weights)
    this.#choices = Math.min(choiceLimits.most, Math.max(choiceLimits.least, choiceCount))
    this.#byTime = measure === 'time'
    this.#random = random
  }

  pick(skip?: Skip): Endpoint | undefined {
    const { size } = this
    if (size === 0) return undefined
    const random = this.#random
    let best = -1
    let least = 0
    let last = -1
    for (let choice = 0; choice < this.#choices; choice++) {
      let at = this.#sampler.draw(random)
      // Drawing the same endpoint twice in a row would give no choice, so take its neighbour.
      if (at === last && ++at === size) at = 0
      last = at
      if (skip !== undefined && skip(this.#endpoints[at]!)) continue
      const cost = this.#cost(at)
      if (best < 0 || cost < least) {
        best = at
        least = cost
      }
    }
    if (best >= 0) return this.#endpoints[best]
    return skip && firstFrom(this.#sampler.draw(random), this.#endpoints, skip)
  }

  #cost(at: number): number {
    const load = this.#loads[at]!
    return (this.#byTime ? load.cost() : load.active) / this.#weights[at]!
  }
}
