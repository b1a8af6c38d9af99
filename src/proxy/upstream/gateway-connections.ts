/**
 * The connections of a gateway's pool to one address. Those that name no instance form the gateway's own group. Those to each chosen
 * instance form a further group, and the gateway's group checks them and watches the path for all.
 */
import type { EjectionCounts } from '../../mesh/balance/ejection.ts'
import type { Endpoint } from '../../mesh/snapshot/snapshot.ts'
import { AddressConnections, isBefore, isOpenAndMultiplexed, type AddressOwner } from './address-connections.ts'
import { needsRewarm, type PoolUse } from './demand.ts'
import type { PoolLimits } from './pool-limits.ts'
import type { PooledConnection } from './pooled-connection.ts'

export interface GatewayOwner<Lease> extends AddressOwner<Lease> {
  /** See `PoolGateways`. */
  isSinglePath(): boolean
  /** Called when a server has closed a multiplexed connection, or announced that it will. */
  drainedByServer(): void
  completed(connection: PooledConnection<Lease>, bytes: number): void
}

/**
 * A connection is lagging if its RTT exceeds, by `factor` and `marginMs`, both that of the best connection and its own shortest one. So
 * only a queue counts, and not a long path. The margin is wide, because the instance behind a lagging connection gets no requests.
 */
const lagging = { factor: 1.5, marginMs: 100 } as const

export class GatewayConnections<Lease> extends AddressConnections<Lease> {
  /** The gateway's own group. It is this group, unless this one leads to a chosen instance. */
  readonly gateway: GatewayConnections<Lease>
  /** The groups of the chosen instances behind this gateway, by key. */
  readonly instances = new Map<string, GatewayConnections<Lease>>()
  /** If true, one multiplexed connection stays open even without requests. */
  isWarm = false
  /** Each check replaces at most one of the connections that were opened before this time. */
  replaceBeforeMs = 0
  readonly #owner: GatewayOwner<Lease>
  #rewarmAtMs = 0

  constructor(address: string, owner: GatewayOwner<Lease>, limits: PoolLimits, gateway?: GatewayConnections<Lease>) {
    super(address, owner, limits, gateway)
    this.gateway = gateway ?? this
    this.#owner = owner
  }

  override get isUnused(): boolean {
    return super.isUnused && this.instances.size === 0
  }

  /** The connections of this group, and of the instances behind it. */
  override get connections(): PooledConnection<Lease>[] {
    const connections = [...this.all]
    for (const { all } of this.instances.values()) connections.push(...all)
    return connections
  }

  protected override get isSinglePath(): boolean {
    return this.#owner.isSinglePath()
  }

  /** Returns true if the caller must open a connection now to keep the gateway warm, at most once per `rewarmMs`. */
  takeRewarm(nowMs: number, use: PoolUse): boolean {
    if (this.dials.length > 0 || this.expectedRequests === 1 || nowMs < this.#rewarmAtMs || !this.mayDial) return false
    if (!needsRewarm(this.multiplexed, use)) return false
    this.#rewarmAtMs = nowMs + this.limits.rewarmMs
    return true
  }

  /**
   * Chooses the best open connection to any instance behind this gateway for which `isUsable` holds. Equally good ones take turns, and come
   * before the connections that name no instance, which only `mayGuess` allows.
   */
  chooseAnyInstance(fresh: boolean, isUsable: (instance: Endpoint) => boolean, mayGuess: boolean): PooledConnection<Lease> | undefined {
    let best: PooledConnection<Lease> | undefined
    for (const group of this.instances.values()) {
      const connection = group.choose(fresh)
      if (connection === undefined || !isUsable(connection.endpoint.keyed!.instance)) continue
      if (best === undefined || connection.rank < best.rank || (connection.rank === best.rank && isBefore(connection, best)))
        best = connection
    }
    const unkeyed = mayGuess ? this.choose(fresh) : undefined
    return unkeyed !== undefined && (best === undefined || unkeyed.rank < best.rank) ? unkeyed : best
  }

  override setKey(key: string): void {
    super.setKey(key)
    for (const group of this.instances.values()) group.setKey(key)
  }

  override check(nowMs: number): void {
    this.checkConnections(nowMs)
    if (this.replaceBeforeMs > 0) this.#replaceOne()
    for (const group of this.instances.values()) group.checkConnections(nowMs)
    this.forgetUnusedInstances()
    this.checkPath()
    const multiplexed = this.connections.filter(isOpenAndMultiplexed)
    if (this.isWarm) markLagging(multiplexed)
    else for (const each of multiplexed) each.isLagging = false
  }

  forgetUnusedInstances(): void {
    for (const [key, group] of this.instances) if (group.isUnused && group.mayRetry) this.instances.delete(key)
  }

  // Called by connections.

  /** Several connections may lead to one instance, so an instance counts as ejected only when fewer connections than instances are left. */
  override ejectionCounts(instances: number): EjectionCounts {
    const { multiplexed } = this
    const all = Math.min(multiplexed.length, instances)
    return { ejected: Math.max(0, all - multiplexed.filter(({ isEjected }) => !isEjected).length), all }
  }

  override keepsIdle(connection: PooledConnection<Lease>): boolean {
    return this.isWarm && this.multiplexed.at(-1) === connection
  }

  override draining(connection: PooledConnection<Lease>, byServer: boolean): void {
    if (byServer && connection.isMultiplexed) this.#owner.drainedByServer()
    super.draining(connection, byServer)
  }

  override completed(connection: PooledConnection<Lease>, bytes: number): void {
    this.#owner.completed(connection, bytes)
  }

  /** Replaces a connection only after the previous replacement is open. The only connection keeps serving until its own replacement is. */
  #replaceOne(): void {
    const current = this.multiplexed.filter(({ isExpiring, isSilent, isAvoided }) => !isExpiring && !isSilent && !isAvoided)
    if (current.length < this.minConnections) return
    const due = current.find(({ openedAtMs }) => openedAtMs < this.replaceBeforeMs)
    if (current.length === 1) due?.expire()
    else due?.drain()
    this.recount()
  }
}

function markLagging(connections: readonly PooledConnection[]): void {
  const lagOf = ({ link, requests }: PooledConnection) => (requests > 0 ? link!.lagMs : link!.rttMs)
  const leastMs = Math.min(...connections.map(each => (each.isSilent ? 0 : lagOf(each)) || Infinity))
  for (const each of connections) {
    const link = each.link!
    each.isLagging = lagOf(each) > Math.max(leastMs, link.shortestSampleMs) * lagging.factor + lagging.marginMs
    // The delay may have been a brief pause of either end. Without traffic, the next routine ping would show that only after many seconds.
    if (each.isLagging && !link.isBusy && !link.isIdle) link.ping()
  }
}
