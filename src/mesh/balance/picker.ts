/** The interface of all balancing policies. A picker is created with the plan and contains only healthy endpoints. */
import type { Endpoint } from '../snapshot/snapshot.ts'
import type { Loads } from './load.ts'

/** Returns true for endpoints that must not be picked, such as ejected ones. */
export type Skip = (endpoint: Endpoint) => boolean

export interface Picker {
  /** Number of healthy endpoints. */
  readonly size: number
  /** Index of the group in use, if endpoints are grouped by locality. */
  readonly tier?: number | undefined
  /** Set if the policy depends on the load. The caller must then report the start and the end of each request to it. */
  readonly loads?: Loads | undefined
  /** The next endpoint; undefined if none is left. Requests with the same `hash` go to the same endpoint if the policy is a hashing one. */
  pick(skip?: Skip, hash?: number): Endpoint | undefined
}

/** Clock and random numbers; replaced in tests. */
export interface Sources {
  /** Milliseconds of a monotonic clock. */
  readonly now: () => number
  /** A random number in [0, 1), like Math.random. */
  readonly random: () => number
}

export const realSources: Sources = { now: () => performance.now(), random: Math.random }

/** Weights are 1..128. */
export const maxWeight = 128

export function weightOf({ weight }: Endpoint): number {
  return Math.min(maxWeight, Math.max(1, Math.trunc(weight)))
}

/** Healthy endpoints with a weight. Critical endpoints are never picked, even if no other is left: Consul sets Envoy's panic threshold to 0. */
export function pickable(endpoints: readonly Endpoint[]): readonly Endpoint[] {
  return endpoints.filter(endpoint => endpoint.healthy && endpoint.weight > 0)
}

/** Table entries that a hashing picker checks for an endpoint that is not skipped, before it searches the list of endpoints. */
export const walkLimit = 64

/** The first endpoint from `start` on, cyclically, that is not skipped. */
export function firstFrom(start: number, endpoints: readonly Endpoint[], skip: Skip): Endpoint | undefined {
  const { length } = endpoints
  for (let tried = 0, at = start; tried < length; tried++) {
    const endpoint = endpoints[at]!
    if (!skip(endpoint)) return endpoint
    at = at + 1 === length ? 0 : at + 1
  }
  return undefined
}
