/**
 * Extends the plain pool (connection-pool.ts) for an upstream behind gateways, which pin each connection to one instance. It groups
 * connections by instance key, finds substitutes, keeps runs of large requests on one connection, keeps gateways warm, fences silent
 * connections and rebalances old ones. A new plan may add or remove an upstream's gateways; without any, this pool acts as a plain one.
 */
import type { PeerInstances } from '../../mesh/balance/peer-instances.ts'
import type { Rebalance } from '../../mesh/balance/rebalance.ts'
import type { RequestAttempts } from '../../mesh/balance/request-attempts.ts'
import { addressOf, type Endpoint } from '../../mesh/snapshot/snapshot.ts'
import type { ConnectFailure } from '../http1/request-handler.ts'
import { ConnectionPool, type PoolOptions, type PoolStream, type Verdict, type Waiter } from './connection-pool.ts'
import { GatewayConnections, type GatewayOwner } from './gateway-connections.ts'
import { substituteFor } from './instance-choice.ts'
import type { PoolDialer } from './pool-roles.ts'
import { connectionRanks, type PooledConnection } from './pooled-connection.ts'
import type { SiblingConnections } from './sibling-connections.ts'
import { StickyRun } from './sticky-run.ts'

export interface GatewayParts {
  /** Returns the gateways of the current plan, or undefined if no connection through one is pooled. */
  gateways(): PoolGateways | undefined
  /** Returns false if idle connections should close instead of being kept warm. `wasUsed`: a request has arrived since the last call. */
  staysWarm(wasUsed: boolean): boolean
  readonly siblings: SiblingConnections
  readonly rebalance: Pick<Rebalance, 'beforeMs' | 'lost'>
}

export interface PoolGateways {
  /** True if all connections share one reverse session to one instance. A second one is then opened only for concurrent requests. */
  readonly isSinglePath: boolean
  /** The gateways to which a connection is kept open. */
  readonly warm: readonly Endpoint[]
  /** Minimum number of multiplexed connections to each gateway that is in use. */
  readonly minConnections: number
  /** Set if the proxy chooses among the instances behind the gateways. Each then gets at least `minPerInstance` connections. */
  readonly instances: PeerInstances | undefined
  readonly minPerInstance: number
  /** How many consecutive requests may stay on one connection. */
  readonly maxRun: number
  /** True if a request may use `kept`, the gateway of the previous request, although the load balancer chose `picked`. */
  isAsGood(kept: Endpoint, picked: Endpoint): boolean
  measured(endpoint: Endpoint, rttMs: number): void
}

export class GatewayPool<Lease extends object, Stream extends PoolStream> extends ConnectionPool<Lease, Stream> {
  declare protected readonly addresses: Map<string, GatewayConnections<Lease>>
  readonly #parts: GatewayParts
  readonly #owner: GatewayOwner<Lease>
  readonly #run: StickyRun<Lease>
  /** The connection on which the request that is being assigned would continue a run. */
  #kept: PooledConnection<Lease> | undefined
  /** Time of the last check at which a request had arrived. */
  #usedAtMs = -Infinity
  /** True while calls on a silent connection wait for another path to their server. */
  #needsPath = false

  constructor(dialer: PoolDialer<Lease, Stream>, parts: GatewayParts, options?: PoolOptions) {
    super(dialer, options)
    this.#parts = parts
    this.#run = new StickyRun(this.owner.clock)
    this.#owner = {
      ...this.owner,
      isSinglePath: () => parts.gateways()?.isSinglePath === true,
      drainedByServer: () => parts.rebalance.lost(),
      completed: (connection, bytes) => this.#run.completed(connection, bytes),
    }
  }

  protected override pick(attempts: RequestAttempts, fresh: boolean): Endpoint | ConnectFailure {
    if (attempts.hash !== undefined) return super.pick(attempts, fresh)
    const picked = (fresh ? undefined : this.instanceOfRun()) ?? super.pick(attempts, fresh)
    return 'reset' in picked ? picked : this.preferOpen(picked, fresh)
  }

  /**
   * Returns the way to the instance that a series of large requests stays with, if there is one. Ask before the load balancer, or a run of
   * whole rounds would make it pick the same instance for the next run.
   */
  instanceOfRun(): Endpoint | undefined {
    const gateways = this.#parts.gateways()
    if (gateways?.instances?.takesTurns !== true) return undefined
    const endpoint = this.#run.next(gateways.maxRun)?.endpoint
    return endpoint?.keyed && gateways.instances.isUsable(endpoint.keyed.instance) ? endpoint : undefined
  }

  /** Returns the endpoint that serves a request without a hash, for which the load balancer has chosen `picked` (instance-choice.ts). */
  preferOpen(picked: Endpoint, fresh = false): Endpoint {
    const instances = picked.keyed && this.#instances
    if (instances === undefined) return picked
    const group = this.groupOf(picked)
    // Without multiplexing, a request waits for a connection of its own whichever instance it goes to.
    if (group.expectedRequests === 1 || group.choose(fresh)?.rank === connectionRanks.best) return picked
    const { endpoint, dials } = substituteFor(picked, group, instances, fresh)
    if (dials) this.dial(picked, true)
    return endpoint
  }

  /**
   * Returns a stream for a TCP tunnel, or undefined if the caller should open another session. A gateway pins each session to one instance,
   * and a tunnel may last for days, so tunnels share sessions only once there are enough sessions to reach all `instances`.
   */
  takeForTunnel(endpoint: Endpoint, instances: number): Lease | undefined {
    const group = this.groupOf(endpoint)
    this.wasUsed = true
    const needsSession = instances > 1 && endpoint.keyed === undefined && !group.hasMinConnections && group.choose(false)?.requests !== 0
    return needsSession ? undefined : this.take(endpoint, undefined, false)
  }

  /** Stays on the connection of a run, if it leads to the picked instance through a gateway that is as good as the picked one. */
  protected override take(picked: Endpoint, attempts: RequestAttempts | undefined, fresh: boolean): Lease | undefined {
    const gateways = this.#parts.gateways()
    const kept = gateways === undefined || fresh ? undefined : this.#run.next(gateways.maxRun)
    if (!kept || kept.endpoint.keyed?.instance.id !== picked.keyed?.instance.id || !gateways!.isAsGood(kept.endpoint, picked))
      return super.take(picked, attempts, fresh)
    this.#kept = kept
    const lease = super.take(addressOf(kept.endpoint) === addressOf(picked) ? picked : kept.endpoint, attempts, fresh, kept)
    this.#kept = undefined
    return lease
  }

  protected override lend(group: GatewayConnections<Lease>, connection: PooledConnection<Lease>, fresh: boolean): Lease | undefined {
    const lease = super.lend(group, connection, fresh)
    if (lease !== undefined && this.#parts.gateways() !== undefined) this.#run.used(connection, connection === this.#kept)
    return lease
  }

  /** An overdue ping is enough for doubt here, because another connection may take another path. */
  protected override isInDoubt(connection: PooledConnection<Lease>, isTunnel: boolean): boolean {
    return (connection.isSilent && this.#parts.gateways() !== undefined) || super.isInDoubt(connection, isTunnel)
  }

  /** An Envoy resets a connection at its limit, so any refusal may concern only new connections to a peer's instances. */
  override mayUseAnyConnection(failure: ConnectFailure): boolean {
    return super.mayUseAnyConnection(failure) || (failure.reset !== 'connection timeout' && this.#instances !== undefined)
  }

  /** A request whose chosen instance was ejected while it waited starts again. */
  protected override dialAgain(waiter: Waiter<Lease>): void {
    const instance = waiter.endpoint.keyed?.instance
    if (instance !== undefined && this.#instances?.outlier.doubts(instance) === true) this.restart(waiter)
    else super.dialAgain(waiter)
  }

  override update(verdict: (stream: Stream, endpoint: Endpoint) => Verdict): void {
    this.#run.end()
    super.update(verdict)
    for (const [name, group] of this.addresses) {
      group.forgetUnusedInstances()
      if (group.isUnused) this.addresses.delete(name)
    }
  }

  protected override checkConnections(nowMs: number): boolean {
    const replaceBeforeMs = this.#parts.rebalance.beforeMs
    const gateways = this.#parts.gateways()
    const warm = this.#warmGateways(gateways, nowMs)
    for (const group of this.addresses.values()) {
      group.isWarm = warm.has(group)
      group.replaceBeforeMs = replaceBeforeMs
    }
    const isInUse = super.checkConnections(nowMs)
    if (gateways !== undefined) this.#leaveSilentGateways()
    if (gateways?.instances !== undefined) this.#leaveSlowDials()
    this.#needsPath = this.#parts.siblings.fenceSilent()
    if (gateways !== undefined) {
      this.setMinConnections(gateways.minConnections)
      this.#keepWarm(gateways, warm, nowMs)
    }
    return isInUse || warm.size > 0
  }

  #warmGateways(gateways: PoolGateways | undefined, nowMs: number): Map<GatewayConnections<Lease>, Endpoint> {
    if (this.wasUsed) this.#usedAtMs = nowMs
    const warmMs = gateways && !this.#parts.staysWarm(this.wasUsed) ? this.limits.idleMultiplexedMs : this.limits.warmMs
    const endpoints = this.isClosed || nowMs >= this.#usedAtMs + warmMs ? undefined : gateways?.warm
    return new Map(endpoints?.map(endpoint => [this.groupOf(endpoint), endpoint]))
  }

  /** Reports the RTT of each warm gateway, and dials those that need another connection. */
  #keepWarm(gateways: PoolGateways, warm: Map<GatewayConnections<Lease>, Endpoint>, nowMs: number): void {
    const hasRequests = warm.size > 0 && this.busyCount > 0
    const use = { hasRequests, sinceRequestMs: nowMs - this.#usedAtMs, isSinglePath: gateways.isSinglePath }
    for (const [group, endpoint] of warm) {
      const { rttMs } = group
      if (rttMs < Infinity) gateways.measured(endpoint, rttMs)
      // An ejected endpoint is not dialed here, because the probes already do that.
      if (this.health.doubts(endpoint)) continue
      // A standby gateway has a single connection, and needs its minimum number to reach every instance.
      if (group.takeRewarm(nowMs, use) || (this.#needsPath && rttMs < Infinity && group.growAt === 0)) this.dial(endpoint, true)
    }
  }

  /** Serves the requests without a hash that still wait for a connection to their instance, if another instance has one by now. */
  #leaveSlowDials(): void {
    for (const waiter of this.line) {
      if (waiter.endpoint.keyed === undefined || waiter.attempts.hash !== undefined) continue
      const connection = this.groupOf(this.preferOpen(waiter.endpoint)).choose(false)
      if (connection?.rank === connectionRanks.best) this.serve(waiter, connection)
    }
  }

  /** Serves the requests that wait for a gateway without a responding connection through another one, if the load balancer now picks that. */
  #leaveSilentGateways(): void {
    // Iterate over a copy, because a request that starts again joins the line anew.
    for (const waiter of Array.from(this.line)) {
      if (waiter.dial?.isExtra !== true || this.groupOf(waiter.endpoint).rttMs < Infinity) continue
      const picked = this.pick(waiter.attempts, false)
      if ('reset' in picked || !this.line.has(waiter)) continue
      const connection = this.groupOf(picked).choose(false)
      if (connection?.isSilent === false && !connection.isAvoided) this.serve(waiter, connection)
      // The instance of a hashed request may have no connection through the other gateway yet.
      else if (picked.keyed && connection === undefined && addressOf(picked) !== addressOf(waiter.endpoint)) this.restart(waiter)
    }
  }

  protected override groupOf(endpoint: Endpoint): GatewayConnections<Lease> {
    const { keyed } = endpoint
    const gateway = super.groupOf(keyed?.gateway ?? endpoint) as GatewayConnections<Lease>
    if (keyed === undefined) return gateway
    let group = gateway.instances.get(keyed.instance.id)
    if (group === undefined) {
      gateway.instances.set(keyed.instance.id, (group = this.newGroup(gateway.address, gateway)))
      this.resize(group)
    }
    return group
  }

  protected override newGroup(address: string, gateway?: GatewayConnections<Lease>): GatewayConnections<Lease> {
    return new GatewayConnections(address, this.#owner, this.limits, gateway)
  }

  protected override groups(): GatewayConnections<Lease>[] {
    return [...this.addresses.values()].flatMap(gateway => [...gateway.instances.values(), gateway])
  }

  /**
   * While the proxy chooses the instances, a gateway needs only one connection that names none, and the instances divide the limit of spare
   * sessions for transfers among them.
   */
  protected override resize(group: GatewayConnections<Lease>): void {
    const { instances, minPerInstance = 1 } = this.#parts.gateways() ?? {}
    if (instances === undefined) super.resize(group)
    else if (group.gateway !== group)
      group.setMinConnections(minPerInstance, Math.ceil(this.limits.maxConnections / instances.endpoints.length))
    else if (this.#needsPath || instances.areRefused) super.resize(group)
    else group.setMinConnections(1)
  }

  get #instances(): PeerInstances | undefined {
    return this.#parts.gateways()?.instances
  }
}
