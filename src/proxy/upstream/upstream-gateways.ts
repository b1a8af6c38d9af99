/** The gateways through which an upstream is reached: which of them are near, how many connections each gets, and which are kept warm. */
import { dialPlain } from '../../lib/dial/connect.ts'
import { Distances } from '../../mesh/balance/distances.ts'
import { peerInstanceLimits, type PeerInstances } from '../../mesh/balance/peer-instances.ts'
import { RingHash } from '../../mesh/balance/ring-hash.ts'
import { pickable, type Picker } from '../../mesh/balance/picker.ts'
import type { UpstreamPlan } from '../../mesh/plan/plan.ts'
import { addressOf, type Endpoint } from '../../mesh/snapshot/snapshot.ts'
import type { PoolGateways } from './gateway-pool.ts'
import { runLimits } from './sticky-run.ts'
import { minGatewayConnections } from './upstream-limits.ts'

/** Most gateways of an upstream to which a connection is kept without requests. */
const maxWarm = 16

export class UpstreamGateways implements PoolGateways {
  readonly distances: Distances
  /** Prefers near gateways, unless load balancing is configured. */
  readonly picker: Picker
  readonly warm: readonly Endpoint[]
  readonly maxRun: number
  readonly isSinglePath: boolean
  readonly instances: PeerInstances | undefined
  readonly #healthy: readonly Endpoint[]
  readonly #instances: number
  readonly #hasPolicy: boolean

  /** `before` is the `UpstreamGateways` of the previous plan. Its RTT measurements are kept. */
  constructor(
    { endpoints, picker, instances, resource, isReverse, behind }: UpstreamPlan,
    keyed: PeerInstances | undefined,
    before: UpstreamGateways | undefined,
  ) {
    this.instances = keyed
    this.distances = before?.distances ?? new Distances()
    this.distances.keep(new Set(endpoints.map(addressOf)))
    this.#healthy = pickable(endpoints)
    this.#instances = instances || 1
    this.isSinglePath = isReverse === true && this.#instances === 1 && (behind?.length ?? 1) <= 1
    this.#hasPolicy = resource.balance !== undefined
    // If gateways took turns, each would get a connection to each instance. A ring keeps an instance on one gateway.
    const gateways = this.#healthy.length
    const needsRing = keyed && gateways > 1 && (keyed.isHashed || gateways * keyed.endpoints.length > peerInstanceLimits.subset)
    this.picker = this.#hasPolicy ? picker : this.distances.nearest(needsRing ? new RingHash(endpoints) : picker, endpoints)
    this.warm = this.#healthy.slice(0, maxWarm)
    this.maxRun = instances === 1 && this.#healthy.length === 1 ? Infinity : runLimits.requests
  }

  /**
   * Minimum number of connections to each gateway that chooses the instances. It pins each connection to one instance, so the gateways in use need one for each
   * instance. With few instances, the minimum is a multiple of the instance count, so that each instance gets equally many connections.
   */
  get minConnections(): number {
    const instances = this.#instances
    if (instances < minGatewayConnections) return instances * Math.ceil(minGatewayConnections / instances)
    const inUse = this.#healthy.filter(endpoint => this.#hasPolicy || !this.distances.isFar(endpoint, this.#healthy))
    return Math.max(minGatewayConnections, Math.ceil(instances / Math.max(1, inUse.length)))
  }

  /** Minimum number of connections to each instance that the proxy chooses itself, through each gateway that leads to it. */
  get minPerInstance(): number {
    return Math.ceil(minGatewayConnections / (this.instances?.endpoints.length ?? 1))
  }

  isAsGood(kept: Endpoint, picked: Endpoint): boolean {
    return this.#hasPolicy ? addressOf(kept) === addressOf(picked) : !this.distances.isFar(kept, [picked])
  }

  measured(endpoint: Endpoint, rttMs: number): void {
    this.distances.measured(endpoint, rttMs)
  }
}

/**
 * Times a TCP handshake with each gateway whose distance is not known from recent connections. A gateway treats such a connection as a
 * health check.
 */
export function measureGateways(distances: Distances, endpoints: readonly Endpoint[], leavesCluster: boolean, timeoutMs: number): void {
  for (const endpoint of distances.takeStale(endpoints)) {
    void dialPlain({ ...endpoint, leavesCluster }, timeoutMs).then(dialed => {
      if (!dialed.ok) return
      dialed.stream.destroy()
      distances.measured(endpoint, dialed.connectMs ?? 0)
    })
  }
}
