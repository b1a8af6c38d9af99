/**
 * The instances behind a peer's gateways, as endpoints of their own (catalog/keyed-instances.ts). They get the same pickers and outlier
 * detection as the instances in this cluster. The gateway that leads to an instance is chosen separately.
 */
import { isSameJson } from '../../lib/collections/same-json.ts'
import type { Balance, OutlierLimits } from '../routing/balance-settings.ts'
import { addressOf, type Endpoint } from '../snapshot/snapshot.ts'
import { instanceLimitsOf } from './ejection.ts'
import { hashText } from './hash.ts'
import { Outlier } from './outlier.ts'
import { realSources, type Picker, type Sources } from './picker.ts'
import { isHashing, pickerOf } from './policy.ts'

export const peerInstanceLimits = {
  /** Without hashing, a caller uses at most this many instances, because it needs a connection to each. */
  subset: 32,
} as const

export interface KeyedPlan {
  /** The weight of each healthy instance, by its key. */
  weights: Readonly<Record<string, number>>
  /** The settings that choose the instance. The gateway is chosen by those of the upstream. */
  balance: Balance
}

export class PeerInstances {
  readonly outlier: Outlier
  picker!: Picker
  /** The instances that this caller uses. The `id` of each is its key. */
  endpoints: readonly Endpoint[] = []
  /** True if equal hashes must reach the same instance. */
  isHashed = false
  /** True if the policy is round robin, which consecutive requests need not follow exactly. */
  takesTurns = true
  readonly #sources: Sources
  /** Differs between callers, so that their subsets and gateways do. */
  readonly #seed: number
  #plan: KeyedPlan | undefined
  #keys: ReadonlySet<string> = new Set()
  #byGateway = new WeakMap<Endpoint, Map<Endpoint, Endpoint>>()

  constructor(sources: Sources = realSources) {
    this.#sources = sources
    this.#seed = (sources.random() * 4_294_967_296) >>> 0
    this.outlier = new Outlier(undefined, sources)
  }

  update(plan: KeyedPlan, limits: OutlierLimits): void {
    if (!isSameJson(plan, this.#plan)) this.#select(plan)
    this.outlier.update(instanceLimitsOf(limits), new Set(this.endpoints.map(addressOf)))
  }

  /** Picks an instance that is not in `tried`. Returns undefined if all others refuse connections, so that the gateway chooses. */
  pick(tried: ReadonlySet<string>, connectMs: number, hash?: number): Endpoint | undefined {
    const instance = this.outlier.pick(this.picker, tried, connectMs, hash)
    return instance === undefined || this.outlier.doubts(instance) ? undefined : instance
  }

  /** Returns the endpoint that leads to an instance through a gateway. */
  through(gateway: Endpoint, instance: Endpoint): Endpoint {
    let known = this.#byGateway.get(gateway)
    if (known === undefined) this.#byGateway.set(gateway, (known = new Map()))
    let endpoint = known.get(instance)
    if (endpoint === undefined) known.set(instance, (endpoint = { ...gateway, keyed: { gateway, instance } }))
    return endpoint
  }

  /** Returns a hash that keeps this caller's connections to an instance on one gateway. */
  hashOf({ id }: Endpoint): number {
    return hashText(id, this.#seed)
  }

  /** True if the instance is still in use, and is not ejected. */
  isUsable(instance: Endpoint): boolean {
    return this.#keys.has(instance.id) && !this.outlier.avoids(instance)
  }

  /** True if an instance is ejected although it accepts connections, so that a gateway would still choose it. */
  get hasFailingApps(): boolean {
    return this.outlier.hasFaults && this.outlier.ejections.some(({ cause }) => cause !== 'unreachable')
  }

  /** True if no key leads anywhere. That says nothing about the service, because the gateways may still reach its instances. */
  get areRefused(): boolean {
    return this.endpoints.every(each => this.outlier.doubts(each))
  }

  /** False if no instance that accepts connections can reach its app. */
  get reaches(): boolean {
    return this.outlier.reaches(this.endpoints) || this.areRefused
  }

  #select(plan: KeyedPlan): void {
    const { weights, balance } = plan
    this.isHashed = isHashing(balance.policy) && balance.hashPolicies.length > 0
    this.takesTurns = balance.policy === 'round_robin'
    // Rendezvous hashing: an instance that comes or goes replaces at most one member of the subset.
    const ranked = Object.keys(weights)
      .map(key => ({ key, rank: hashText(key, this.#seed) }))
      .sort((a, b) => a.rank - b.rank)
    const keys = (this.isHashed ? ranked : ranked.slice(0, peerInstanceLimits.subset)).map(({ key }) => key)
    this.endpoints = keys.map(key => ({ id: key, address: key, port: 0, weight: weights[key]!, healthy: true }))
    this.picker = pickerOf(this.endpoints, balance, this.picker, this.#sources)
    this.#keys = new Set(keys)
    this.#byGateway = new WeakMap()
    this.#plan = plan
  }
}
