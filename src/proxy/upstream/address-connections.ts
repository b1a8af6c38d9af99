/**
 * The connections of a pool to one address. Decides which one carries the next request, when an extra one is opened, and which are replaced.
 * Invariant: `ready` holds exactly the connections whose state is READY.
 */
import type { EjectionCounts } from '../../mesh/balance/ejection.ts'
import type { Clock } from '../../lib/clock.ts'
import type { Endpoint } from '../../mesh/snapshot/snapshot.ts'
import { growsAt } from './demand.ts'
import type { PoolLimits } from './pool-limits.ts'
import type { PooledConnection } from './pooled-connection.ts'

/** A connection that is being opened. */
export interface Dial {
  /** Number of requests that wait for this connection. */
  waiting: number
  /** The connection is opened in addition to existing ones, so its failure fails no request. */
  isExtra: boolean
}

/** Callbacks by which the connections to an address report to their pool. */
export interface AddressOwner<Lease> {
  readonly clock: Clock
  /** Called when the connection can accept another request. */
  available(connection: PooledConnection<Lease>): void
  /** Called when a connection accepts no more requests. */
  draining(): void
  /** See `EndpointHealth` for these two. */
  silent(address: string, isSilent: boolean): void
  stalled(endpoint: Endpoint): void
}

/**
 * How long an observed idle timeout of a server is remembered. It expires because a server that restarts closes connections earlier than it
 * usually does.
 */
const serverIdleKeptMs = 600_000

export class AddressConnections<Lease> {
  readonly address: string
  readonly all = new Set<PooledConnection<Lease>>()
  readonly dials: Dial[] = []
  requests = 0
  /** The limit of concurrent requests on one connection, as the server last announced it. */
  serverRequests = Infinity
  /** Number of requests in progress at which another connection is opened. */
  growAt = 0
  /** Requests that the next connection is expected to carry. */
  expectedRequests: number
  protected readonly limits: PoolLimits
  /** Minimum number of multiplexed connections, however few requests there are. */
  protected minConnections = 1
  readonly #owner: AddressOwner<Lease>
  /** The group that watches the network path. It is this one, unless several groups share the address. */
  readonly #path: AddressConnections<Lease>
  readonly #ready: PooledConnection<Lease>[] = []
  /** Most connections that are opened because the others carry transfers. */
  #spareConnections: number
  #hasLatePing = false
  #retryAtMs = 0
  #isSilent = false
  #uses = 0
  #serverIdle = { ms: Infinity, untilMs: 0 }

  constructor(address: string, owner: AddressOwner<Lease>, limits: PoolLimits, path?: AddressConnections<Lease>) {
    this.address = address
    this.#path = path ?? this
    this.#owner = owner
    this.limits = limits
    this.#spareConnections = limits.maxConnections
    this.expectedRequests = limits.expectedRequests
  }

  get isUnused(): boolean {
    return this.all.size === 0 && this.dials.length === 0
  }

  /** All connections over the path that this group watches. */
  get connections(): PooledConnection<Lease>[] {
    return [...this.all]
  }

  /** True if a connection to the address is silent or congested. The others are then pinged, too. */
  get hasLatePing(): boolean {
    return this.#path.#hasLatePing
  }

  get hasMinConnections(): boolean {
    return this.multiplexed.length >= this.minConnections
  }

  get isConnected(): boolean {
    return this.multiplexed.length > 0
  }

  /** Another connection may be opened for a request that waits. */
  get mayDial(): boolean {
    return this.expectedRequests === 1 || this.multiplexed.length + this.dials.length < this.limits.maxConnections
  }

  /** True if another connection is being opened, or may be opened to reach the minimum number. */
  get mayGrow(): boolean {
    return this.dials.length > 0 || (!this.hasMinConnections && this.mayRetry)
  }

  /** False for a time after an extra connection could not be opened. */
  get mayRetry(): boolean {
    return this.nowMs() >= this.#retryAtMs
  }

  /** The shortest round-trip time of the connections that respond; Infinity if none was measured. */
  get rttMs(): number {
    return Math.min(...this.multiplexed.map(({ link }) => (link!.isSilent ? 0 : link!.rttMs) || Infinity))
  }

  /** Returns the endpoint to dial if every connection carries a transfer, so that the next TCP connection finds a session without one. */
  get spareEndpoint(): Endpoint | undefined {
    if (this.growAt === Infinity) return undefined
    const all = this.multiplexed
    return all.length < this.#spareConnections && all.every(({ hasTransfer }) => hasTransfer) ? all[0]?.endpoint : undefined
  }

  /** True if data arrived from the address within the last `heardMs`. */
  get isHeard(): boolean {
    return this.#path.connections.some(({ silentForMs, link }) => link?.isStalled === false && silentForMs < this.limits.heardMs)
  }

  /**
   * Chooses the connection for the next request. Multiplexed connections take turns, or the one with the fewest requests comes first. Among
   * HTTP/1.1 connections, the one used last is chosen, so that the others reach their idle timeout. `fresh` excludes HTTP/1.1 connections,
   * which may have carried a request before.
   */
  choose(fresh: boolean): PooledConnection<Lease> | undefined {
    const ready = this.#ready
    const last = ready[ready.length - 1]
    if (last === undefined || (!last.isMultiplexed && !fresh)) return last
    let best: PooledConnection<Lease> | undefined
    let bestRank = 0
    for (const connection of ready) {
      if (!connection.isMultiplexed) continue
      const { rank } = connection
      if (best === undefined || rank < bestRank || (rank === bestRank && isBefore(connection, best))) {
        best = connection
        bestRank = rank
      }
    }
    return best
  }

  /**
   * Begins a request on a connection. Returns undefined if the connection has just broken; it is then drained, so `choose` does not return
   * it again.
   */
  lend(connection: PooledConnection<Lease>, fresh: boolean): Lease | undefined {
    connection.lastUse = ++this.#path.#uses
    const lease = connection.open(fresh)
    if (lease === undefined) connection.drain()
    return lease
  }

  add(connection: PooledConnection<Lease>): void {
    this.all.add(connection)
    this.expectedRequests = connection.isMultiplexed ? this.limits.expectedRequests : 1
    this.ready(connection)
    if (connection.isMultiplexed) this.#drainReplaced()
    this.heard()
    this.recount()
  }

  /** `spare` limits the connections that are opened only because the others carry transfers. */
  setMinConnections(count: number, spare = this.limits.maxConnections): void {
    const min = Math.min(count, this.limits.maxConnections)
    if (min === this.minConnections && spare === this.#spareConnections) return
    this.minConnections = min
    this.#spareConnections = spare
    this.recount()
  }

  /** Records that an extra connection could not be opened, and delays the next attempt by `retryMs`. */
  extraFailed(): void {
    this.#retryAtMs = this.nowMs() + this.limits.retryMs
    this.#recountAfter(this.limits.retryMs)
  }

  /** Sets the key of the current TLS settings. Connections that were opened with another key are used only until there is one with this key. */
  setKey(key: string): void {
    for (const connection of this.all) if (connection.key !== key) connection.expire()
    this.#drainReplaced()
    this.recount()
  }

  /** Called periodically. */
  check(nowMs: number): void {
    this.checkConnections(nowMs)
    this.checkPath()
  }

  protected checkConnections(nowMs: number): void {
    for (const connection of this.all) connection.check(nowMs)
    this.#drainReplaced()
    this.recount()
  }

  protected checkPath(): void {
    const all = this.connections
    const multiplexed = all.filter(isOpenAndMultiplexed)
    const hasSilent = all.some(({ link }) => link?.isSilent === true && !link.isStalled)
    this.#hasLatePing = hasSilent || multiplexed.some(({ isCongested }) => isCongested)
    this.#setSilent(hasSilent && multiplexed.every(({ isSilent }) => isSilent))
  }

  /** Decides when the next connection is opened. Called when a connection opens, closes or expires. */
  recount(): void {
    const { leavingMs, busyRequests } = this.limits
    this.growAt = Infinity
    if (this.expectedRequests === 1 || this.dials.length > 0) return
    const nowMs = this.nowMs()
    if (nowMs < this.#retryAtMs) return
    let [open, leaving] = [0, 0]
    for (const connection of this.all) {
      if (connection.state !== 'DRAINING') open += connection.isExpiring ? 0 : 1
      else if (nowMs - connection.drainingSinceMs < leavingMs) leaving += 1
    }
    const { isSinglePath } = this
    this.growAt = growsAt({ open, leaving, min: this.minConnections, max: this.limits.maxConnections, busyRequests, isSinglePath })
  }

  // Called by connections.

  nowMs(): number {
    return this.#owner.clock.monotonicMs()
  }

  /** How long a connection had been idle when the server last closed one; Infinity if the server has closed none lately. */
  get serverIdleMs(): number {
    return this.nowMs() < this.#serverIdle.untilMs ? this.#serverIdle.ms : Infinity
  }

  closedIdle(idleMs: number): void {
    this.#serverIdle = { ms: idleMs, untilMs: this.nowMs() + serverIdleKeptMs }
  }

  /** Counts the instances that outlier detection may eject through their connections. Only a gateway leads to several. */
  ejectionCounts(_instances: number): EjectionCounts {
    return { ejected: 0, all: 1 }
  }

  /** The server has announced its limit of concurrent requests for one connection. */
  allowed(maxRequests: number): void {
    this.serverRequests = Math.max(1, maxRequests)
    for (const connection of this.all) connection.expectLimit?.(this.serverRequests)
  }

  busy(connection: PooledConnection<Lease>): void {
    const ready = this.#ready
    if (ready[ready.length - 1] === connection) ready.pop()
    else ready.splice(ready.indexOf(connection), 1)
  }

  /** The connection was busy, and accepts requests again. */
  ready(connection: PooledConnection<Lease>): void {
    this.#ready.push(connection)
    if (!connection.isMultiplexed && this.#ready.length > this.limits.maxIdle) connection.drain()
    else this.#owner.available(connection)
  }

  available(connection: PooledConnection<Lease>): void {
    this.#owner.available(connection)
  }

  /** `byServer`: the server has closed the connection, or announced that it will. */
  draining(connection: PooledConnection<Lease>, _byServer: boolean): void {
    const at = this.#ready.indexOf(connection)
    if (at >= 0) this.#ready.splice(at, 1)
    if (connection.isMultiplexed) this.#recountAfter(this.limits.leavingMs)
    this.#owner.draining()
  }

  /** True if the pool keeps this connection open although it is idle. */
  keepsIdle(_connection: PooledConnection<Lease>): boolean {
    return false
  }

  /** True if there are other connections, and each carries a transfer. */
  isSpare(connection: PooledConnection<Lease>): boolean {
    const others = this.multiplexed.filter(each => each !== connection)
    return others.length > 0 && others.every(({ hasTransfer }) => hasTransfer)
  }

  /** A request has ended. `bytes` is the amount that the connection has transferred since the previous request ended. */
  completed(_connection: PooledConnection<Lease>, _bytes: number): void {}

  /** A response has arrived, so the address is not silent, whatever the last check has found. */
  heard(): void {
    this.#path.#setSilent(false)
  }

  /** Call this before any request on the connection is retried. */
  stalled({ endpoint }: PooledConnection<Lease>): void {
    this.#owner.stalled(endpoint)
  }

  closed(connection: PooledConnection<Lease>): void {
    this.all.delete(connection)
    if (this.all.size === 0 && this.#path.connections.length === 0) this.heard()
    this.recount()
  }

  /** The multiplexed connections that are not draining. */
  protected get multiplexed(): PooledConnection<Lease>[] {
    return [...this.all].filter(isOpenAndMultiplexed)
  }

  /** True if all connections would share one path, so that a second one helps only with concurrent requests. */
  protected get isSinglePath(): boolean {
    return false
  }

  /** Calls `recount` now, and again after `ms`, when another connection may be opened. */
  #recountAfter(ms: number): void {
    this.recount()
    // A timer may fire 1 ms early.
    this.#owner.clock.after(ms + 1, () => this.recount())
  }

  #drainReplaced(): void {
    const multiplexed = this.multiplexed
    if (multiplexed.every(({ isExpiring }) => isExpiring)) return
    for (const connection of multiplexed) if (connection.isExpiring) connection.drain()
  }

  #setSilent(isSilent: boolean): void {
    if (this.#isSilent === isSilent) return
    this.#isSilent = isSilent
    this.#owner.silent(this.address, isSilent)
  }
}

export function isOpenAndMultiplexed({ isMultiplexed, state }: PooledConnection): boolean {
  return isMultiplexed && state !== 'DRAINING'
}

/**
 * True if `one` is preferred: it has fewer requests, or as many and was used less recently. Equal connections take turns because each may
 * lead to another instance.
 */
export function isBefore(one: PooledConnection, other: PooledConnection): boolean {
  return one.load < other.load || (one.load === other.load && one.lastUse < other.lastUse)
}
