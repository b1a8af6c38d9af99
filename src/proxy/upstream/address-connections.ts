/**
 * The connections of a pool to one address: which one carries the next request, when another one is opened beside them, and which are replaced.
 * Invariant: `ready` holds exactly the connections whose state is READY.
 */
import type { ConnectionGroup, PooledConnection } from '../../mesh/balance/pooled-connection.ts'
import type { Clock } from '../../lib/clock.ts'
import type { Endpoint } from '../../mesh/snapshot/snapshot.ts'
import type { PoolLimits } from './pool-limits.ts'

/** A connection that is being opened. */
export interface Dial {
  /** Requests that wait for it. */
  waiting: number
  /** It was wanted beside others, so its failure fails no request. */
  isExtra: boolean
}

/** What the connections to an address tell the pool. */
export interface AddressOwner<Lease> {
  readonly clock: Clock
  /** The connection takes another request. */
  available(connection: PooledConnection<Lease>): void
  /** A connection takes no more requests. `byServer`: it is multiplexed, and its server closed it or announced that it will. */
  draining(byServer: boolean): void
  /** No connection to the address answers its ping yet, or one does again. */
  silent(address: string, isSilent: boolean): void
  /** A connection to the endpoint stopped answering, and nothing arrives on the others. */
  lost(endpoint: Endpoint): void
  completed(connection: PooledConnection<Lease>, bytes: number): void
}

/** How long the idle time of a server is remembered. A server that restarts closes connections earlier than it usually does. */
const serverIdleKeptMs = 600_000
/** A connection lags from so far behind the best one. The margin is wide, because its instance gets no requests meanwhile. */
const lagging = { factor: 1.5, marginMs: 100 } as const

export class AddressConnections<Lease> implements ConnectionGroup {
  readonly address: string
  readonly all = new Set<PooledConnection<Lease>>()
  readonly dials: Dial[] = []
  requests = 0
  serverRequests = Infinity
  isSuspect = false
  /** One multiplexed connection stays open without requests. */
  isWarm = false
  /** Number of requests in progress at which another connection is opened. */
  growAt = 0
  /** Requests that the next connection is expected to carry. */
  expectedRequests: number
  readonly #owner: AddressOwner<Lease>
  readonly #limits: PoolLimits
  readonly #ready: PooledConnection<Lease>[] = []
  /** Multiplexed connections that there should be, however few requests there are. */
  #minConnections: number
  #retryAtMs = 0
  #rewarmAtMs = 0
  #isSilent = false
  #uses = 0
  #serverIdle = { ms: Infinity, untilMs: 0 }

  constructor(address: string, owner: AddressOwner<Lease>, limits: PoolLimits, minConnections: number) {
    this.address = address
    this.#owner = owner
    this.#limits = limits
    this.#minConnections = Math.min(minConnections, limits.maxConnections)
    this.expectedRequests = limits.expectedRequests
  }

  get isUnused(): boolean {
    return this.all.size === 0 && this.dials.length === 0
  }

  get hasMinConnections(): boolean {
    return this.#multiplexed.length >= this.#minConnections
  }

  get isConnected(): boolean {
    return this.#multiplexed.length > 0
  }

  /** Another connection may be opened for a request that waits. */
  get mayDial(): boolean {
    return this.expectedRequests === 1 || this.#multiplexed.length + this.dials.length < this.#limits.maxConnections
  }

  /** Another connection is being opened, or may be opened beside those that there are. */
  get mayGrow(): boolean {
    return this.dials.length > 0 || (!this.hasMinConnections && this.nowMs() >= this.#retryAtMs)
  }

  /** The shortest round-trip time of the connections that respond; Infinity if none was measured. */
  get rttMs(): number {
    return Math.min(...this.#multiplexed.map(({ link }) => (link!.isSilent ? 0 : link!.rttMs) || Infinity))
  }

  /** True if the caller has to open a connection now, because none would be left for the next request. */
  takeRewarm(nowMs: number): boolean {
    if (this.dials.length > 0 || this.expectedRequests === 1 || nowMs < this.#rewarmAtMs) return false
    if (!this.mayDial || this.#multiplexed.some(each => !each.isExpiring && !each.isSilent && !each.isCongested)) return false
    this.#rewarmAtMs = nowMs + this.#limits.rewarmMs
    return true
  }

  /** Data arrived from the address within the last `heardMs`. */
  get isHeard(): boolean {
    for (const { silentForMs, link } of this.all) if (link?.isStalled === false && silentForMs < this.#limits.heardMs) return true
    return false
  }

  /**
   * The connection for the next request. Those that carry many take turns or, by load, the one with the fewest requests comes first; of those that carry
   * one, the one used last, so that the others reach their idle time. `fresh`: not one whose only stream has carried a request.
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

  /** Begins a request on a connection. Undefined: the connection has just broken. It is drained, so `choose` does not return it again. */
  lend(connection: PooledConnection<Lease>, fresh: boolean): Lease | undefined {
    connection.lastUse = ++this.#uses
    const lease = connection.open(fresh)
    if (lease === undefined) connection.drain()
    return lease
  }

  add(connection: PooledConnection<Lease>): void {
    this.all.add(connection)
    this.expectedRequests = connection.isMultiplexed ? this.#limits.expectedRequests : 1
    this.ready(connection)
    if (connection.isMultiplexed) this.#drainReplaced()
    this.#setSilent(false)
    this.recount()
  }

  setMinConnections(count: number): void {
    this.#minConnections = Math.min(count, this.#limits.maxConnections)
    this.recount()
  }

  /** A connection that was wanted beside others could not be opened. */
  extraFailed(): void {
    this.#retryAtMs = this.nowMs() + this.#limits.retryMs
    this.#recountAfter(this.#limits.retryMs)
  }

  /** Connections opened with another key are used only until there is one with this key. */
  setKey(key: string): void {
    for (const connection of this.all) if (connection.key !== key) connection.expire()
    this.#drainReplaced()
    this.recount()
  }

  /** Called regularly. Of the connections opened before `replaceBeforeMs` one is replaced each time. */
  check(nowMs: number, replaceBeforeMs: number): void {
    for (const connection of this.all) connection.check(nowMs)
    this.#drainReplaced()
    if (replaceBeforeMs > 0) this.#replaceOne(replaceBeforeMs)
    const multiplexed = this.#multiplexed
    const hasSilent = [...this.all].some(({ link }) => link?.isSilent === true && !link.isStalled)
    this.isSuspect = hasSilent || multiplexed.some(({ isCongested }) => isCongested)
    this.#setSilent(hasSilent && multiplexed.every(({ isSilent }) => isSilent))
    if (this.isWarm) markLagging(multiplexed)
    this.recount()
  }

  /** Decides when the next connection is opened. Called when a connection opens, closes or expires. */
  recount(): void {
    const { maxConnections, busyRequests, leavingMs } = this.#limits
    this.growAt = Infinity
    if (this.expectedRequests === 1 || this.dials.length > 0) return
    const nowMs = this.nowMs()
    if (nowMs < this.#retryAtMs) return
    let [count, leaving] = [0, 0]
    for (const connection of this.all) {
      if (connection.state !== 'DRAINING') count += connection.isExpiring ? 0 : 1
      else if (nowMs - connection.drainingSinceMs < leavingMs) leaving += 1
    }
    if (count >= maxConnections) return
    const isEnough = count >= this.#minConnections || (count > 0 && count + leaving >= this.#minConnections)
    this.growAt = isEnough ? count * busyRequests : 0
  }

  // Called by connections.

  nowMs(): number {
    return this.#owner.clock.monotonicMs()
  }

  get serverIdleMs(): number {
    return this.nowMs() < this.#serverIdle.untilMs ? this.#serverIdle.ms : Infinity
  }

  closedIdle(idleMs: number): void {
    this.#serverIdle = { ms: idleMs, untilMs: this.nowMs() + serverIdleKeptMs }
  }

  /** Half of the instances keep getting requests, so that errors of all of them do not put the whole load on one. */
  mayEject(instances: number): boolean {
    const all = this.#multiplexed
    const remaining = all.filter(({ isEjected }) => !isEjected).length - 1
    return remaining >= Math.max(1, Math.floor(Math.min(all.length, instances) / 2))
  }

  allowed(maxRequests: number): void {
    this.serverRequests = Math.max(1, maxRequests)
    for (const connection of this.all) connection.expectLimit?.(this.serverRequests)
  }

  busy(connection: PooledConnection<Lease>): void {
    const ready = this.#ready
    if (ready[ready.length - 1] === connection) ready.pop()
    else ready.splice(ready.indexOf(connection), 1)
  }

  ready(connection: PooledConnection<Lease>): void {
    this.#ready.push(connection)
    if (!connection.isMultiplexed && this.#ready.length > this.#limits.maxIdle) connection.drain()
    else this.#owner.available(connection)
  }

  available(connection: PooledConnection<Lease>): void {
    this.#owner.available(connection)
  }

  draining(connection: PooledConnection<Lease>, byServer: boolean): void {
    const at = this.#ready.indexOf(connection)
    if (at >= 0) this.#ready.splice(at, 1)
    if (connection.isMultiplexed) this.#recountAfter(this.#limits.leavingMs)
    this.#owner.draining(byServer && connection.isMultiplexed)
  }

  keepsWarm(connection: PooledConnection<Lease>): boolean {
    return this.isWarm && this.#multiplexed.at(-1) === connection
  }

  completed(connection: PooledConnection<Lease>, bytes: number): void {
    this.#owner.completed(connection, bytes)
  }

  stalled({ endpoint }: PooledConnection<Lease>): void {
    if (!this.isHeard) this.#owner.lost(endpoint)
  }

  closed(connection: PooledConnection<Lease>): void {
    this.all.delete(connection)
    if (this.all.size === 0) this.#setSilent(false)
    this.recount()
  }

  /** Connections that carry many requests and take more, now or when one has ended. */
  get #multiplexed(): PooledConnection<Lease>[] {
    return [...this.all].filter(({ isMultiplexed, state }) => isMultiplexed && state !== 'DRAINING')
  }

  /** Now, and once more when that time has passed and another connection may be opened. */
  #recountAfter(ms: number): void {
    this.recount()
    // A timer may fire 1 ms early.
    this.#owner.clock.after(ms + 1, () => this.recount())
  }

  #drainReplaced(): void {
    const multiplexed = this.#multiplexed
    if (multiplexed.every(({ isExpiring }) => isExpiring)) return
    for (const connection of multiplexed) if (connection.isExpiring) connection.drain()
  }

  /** Replaces one connection, once the successor of the last one is open. A single connection serves until its successor is open. */
  #replaceOne(beforeMs: number): void {
    const current = this.#multiplexed.filter(({ isExpiring, isSilent, isAvoided }) => !isExpiring && !isSilent && !isAvoided)
    if (current.length < this.#minConnections) return
    const due = current.find(({ openedAtMs }) => openedAtMs < beforeMs)
    if (current.length === 1) due?.expire()
    else due?.drain()
  }

  #setSilent(isSilent: boolean): void {
    if (this.#isSilent === isSilent) return
    this.#isSilent = isSilent
    this.#owner.silent(this.address, isSilent)
  }
}

function markLagging(connections: readonly PooledConnection[]): void {
  const lagOf = ({ link, requests }: PooledConnection) => (requests > 0 ? link!.lagMs : link!.rttMs)
  const leastMs = Math.min(...connections.map(each => (each.isSilent ? 0 : lagOf(each)) || Infinity))
  for (const each of connections) each.isLagging = lagOf(each) > leastMs * lagging.factor + lagging.marginMs
}

/** The one with fewer requests; of equals, the one used less recently, because each may lead to another instance. */
function isBefore(one: PooledConnection, other: PooledConnection): boolean {
  return one.load < other.load || (one.load === other.load && one.lastUse < other.lastUse)
}
