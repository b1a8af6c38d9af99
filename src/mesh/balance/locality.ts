/**
 * Prefers near endpoints: those in the caller's zone, then in its region, then all others. Each group has a picker of the configured policy. The
 * next group is used as soon as one has no healthy endpoint; the preferred one is used again only after it has been healthy for a time (failover.ts). If
 * `skip` excludes all endpoints of the current group, one from another group is picked without switching groups.
 */
import { failoverLimits, firstTarget, followHealth, type FailoverState } from './failover.ts'
import type { Locality } from '../catalog/node.ts'
import type { Endpoint } from '../snapshot/snapshot.ts'
import { Loads } from './load.ts'
import { realSources, type Picker, type Skip, type Sources } from './picker.ts'

export const tiers = ['zone', 'region', 'elsewhere'] as const

/** Index of the group of an endpoint, as seen from `own`. An endpoint without a locality is `elsewhere`. */
export function tierOf({ locality }: Endpoint, own: Locality): number {
  if (!own.region || locality?.region !== own.region) return 2
  return own.zone && locality.zone === own.zone ? 0 : 1
}

/** Creates the picker of a group. `before` is the picker of this group in the previous plan; `loads` covers all groups. */
export type MakeTier = (endpoints: readonly Endpoint[], before: Picker | undefined, loads: Loads) => Picker

export class ByLocality implements Picker {
  readonly size: number
  readonly loads: Loads | undefined
  readonly #tiers: readonly Picker[]
  readonly #usable: readonly boolean[]
  readonly #now: () => number
  #state: FailoverState

  constructor(
    endpoints: readonly Endpoint[],
    own: Locality,
    make: MakeTier,
    before: ByLocality | undefined,
    { now }: Sources = realSources,
  ) {
    // Shared by all groups: requests may be in flight at an endpoint that moves to another group.
    const loads = new Loads(endpoints, before?.loads)
    const grouped = tiers.map((_, tier) => endpoints.filter(endpoint => tierOf(endpoint, own) === tier))
    this.#tiers = grouped.map((group, tier) => make(group, before && before.#tiers[tier], loads))
    this.loads = this.#tiers[0]!.loads && loads
    this.size = this.#tiers.reduce((sum, { size }) => sum + size, 0)
    this.#usable = this.#tiers.map(({ size }) => size > 0)
    this.#now = now
    this.#state = followHealth(before ? before.#state : firstTarget, this.#usable, now())
  }

  /** Index of the current group. */
  get tier(): number {
    // Read the clock only while a preferred group is healthy again and its fail-back delay is running.
    if (this.#state.current > 0 && this.#state.usableSinceMs.some(since => since !== undefined))
      this.#state = followHealth(this.#state, this.#usable, this.#now(), failoverLimits.failBackMs)
    return this.#state.current
  }

  pick(skip?: Skip, hash?: number): Endpoint | undefined {
    const { tier } = this
    const picked = this.#tiers[tier]!.pick(skip, hash)
    if (picked !== undefined) return picked
    for (let other = 0; other < this.#tiers.length; other++) {
      const found = other === tier ? undefined : this.#tiers[other]!.pick(skip, hash)
      if (found !== undefined) return found
    }
    return undefined
  }
}
