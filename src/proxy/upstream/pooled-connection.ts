/**
 * One connection of a pool, with its state, its age and its in-flight requests. The states are READY (accepts another request), BUSY (at
 * its limit of concurrent requests), DRAINING (accepts no more, and closes after the last one) and CLOSED. HTTP/1.1 carries one request at
 * a time; a multiplexed session and HTTP/2 carry many. Invariant: `end` is called exactly once for every request that `begin` counts,
 * whatever happens to the connection.
 */
import { Breaker } from '../../mesh/balance/breaker.ts'
import { ejectAfterError, instanceLimitsOf } from '../../mesh/balance/ejection.ts'
import type { AttemptConnection } from '../../mesh/balance/request-attempts.ts'
import type { OutlierLimits } from '../../mesh/routing/balance-settings.ts'
import type { Endpoint } from '../../mesh/snapshot/snapshot.ts'
import type { LinkMonitor } from '../link/link-monitor.ts'
import type { AddressConnections } from './address-connections.ts'
import type { PoolLimits } from './pool-limits.ts'

/** Set by the pool that opened the connection. */
export interface ConnectionFacts {
  /** The connections to the same address. Each connection reports changes of its state there. */
  group: AddressConnections<unknown>
  endpoint: Endpoint
  /** Identifies the leaf certificate, the CA roots and the server name that the connection was opened with. */
  key: string
  openedAtMs: number
  /** Time from which the connection accepts no more requests. */
  expiresAtMs: number
  limits: PoolLimits
  outageToleranceMs?: (() => number | undefined) | undefined
}

export const connectionRanks = { best: 0, spare: 1, congested: 2, ejected: 3, silent: 4, withoutApp: 5 } as const

/** A connection's replacement is opened when this fraction of its lifetime is left. */
const expiringShare = 0.05

export abstract class PooledConnection<Lease = unknown> implements AttemptConnection {
  readonly endpoint: Endpoint
  readonly openedAtMs: number
  /** True if the connection carries several requests at a time. */
  abstract readonly isMultiplexed: boolean
  /** True if the server is an isthmus proxy, so that its reports of an unreachable app or of a limit are trusted. */
  abstract readonly own: boolean
  /** Only multiplexed connections are pinged. */
  readonly link: LinkMonitor | undefined = undefined
  state: AttemptConnection['state'] = 'READY'
  requests = 0
  /** Sequence number of the connection's last request among all requests of the pool. */
  lastUse = 0
  /** True if the connection is used only until its replacement is open. */
  isExpiring = false
  /** True if requests would wait clearly longer here than on another connection to the address, for example behind a large transfer. */
  isLagging = false
  /** True if one of its TCP connections has recently moved much data. */
  hasTransfer = false
  drainingSinceMs = 0
  /** True if the connection is ejected because its instance responded with server errors. `check` ends the ejection. */
  isEjected = false
  /** If the connection goes silent, its server may confirm over another one which requests have not arrived (proxy/io/fence.ts). */
  isFenceable = false
  /** In-flight requests whose body is no longer buffered. A fence could fail them, whereas they may outlast the outage. */
  unrepeatable = 0
  protected readonly facts: ConnectionFacts
  private maxRequests: number
  private readonly serverErrors = new Breaker()
  private readonly unreachedApp = new Breaker()
  /** Time of the first `check` that found the connection idle, or 0. */
  private idleSinceMs = 0
  private transferredBefore = 0
  private hasStalled = false

  constructor(facts: ConnectionFacts, maxRequests: number) {
    this.facts = facts
    this.endpoint = facts.endpoint
    this.openedAtMs = facts.openedAtMs
    this.maxRequests = maxRequests
  }

  /** Begins a request. Returns undefined if the connection has just broken. With `fresh`, the request gets a stream that was never used. */
  abstract open(fresh: boolean): Lease | undefined

  /** Tells the server that no more requests come, and closes the connection after the last one. */
  protected abstract goAway(): void

  /** Closes the connection at once, and aborts its in-flight requests. */
  abstract destroy(): void

  /** Called when the server has announced its limit of concurrent requests on another connection. */
  expectLimit?(maxRequests: number): void

  /** The current time, on the same clock as `openedAtMs`. */
  nowMs(): number {
    return this.facts.group.nowMs()
  }

  get resetsToRefuse(): boolean {
    return false
  }

  /** Connections with a lower load are used first. */
  get load(): number {
    return this.requests
  }

  /** Streams that are open and carry no request. */
  get idleStreams(): number {
    return 0
  }

  get hasMovableCalls(): boolean {
    return this.requests > 0 && this.unrepeatable === 0
  }

  /** True while a ping is overdue. */
  get isSilent(): boolean {
    return this.link?.isSilent === true
  }

  get isQuiet(): boolean {
    return this.link?.isQuiet === true
  }

  /** True if the connection's queue is so long that the pool keeps another connection warm. */
  get isCongested(): boolean {
    return false
  }

  /** How long nothing was received. Infinity for a connection that is not pinged. */
  get silentForMs(): number {
    return this.link?.silentForMs ?? Infinity
  }

  get key(): string {
    return this.facts.key
  }

  /** True if the connection recently led to an unreachable app. Another connection may lead to another instance. */
  get isAvoided(): boolean {
    if (this.unreachedApp.trips === 0) return false
    if (this.unreachedApp.isOpen(this.nowMs())) return true
    // The reset spares later requests the clock read.
    this.unreachedApp.reset()
    return false
  }

  /** Consecutive requests that ended with a server error. */
  get failures(): number {
    return this.serverErrors.failures
  }

  set failures(count: number) {
    this.serverErrors.failures = count
  }

  /** Connections with a lower rank are used first. */
  get rank(): number {
    if (this.isAvoided) return connectionRanks.withoutApp
    if (this.isSilent || this.isQuiet) return connectionRanks.silent
    if (this.isEjected) return connectionRanks.ejected
    if (this.isCongested) return connectionRanks.congested
    return this.isExpiring || this.isLagging ? connectionRanks.spare : connectionRanks.best
  }

  /**
   * Counts a server error on a connection to a gateway, which leads to one of `instances`. Returns true if this ejects the connection. An
   * ejected connection stays open, because the gateway would assign its replacement to the instance with the fewest connections, which is
   * the same one.
   */
  erred(limits: OutlierLimits, instances: number): boolean {
    if (!this.isMultiplexed || this.isEjected || this.state === 'DRAINING') return false
    const counts = this.facts.group.ejectionCounts(instances)
    return (this.isEjected = ejectAfterError(this.serverErrors, instanceLimitsOf(limits), counts, this.nowMs()))
  }

  /**
   * Records that the server's sidecar could not reach its app, so that this connection is avoided for `avoidMs`. Returns false if the
   * connection is already being avoided.
   */
  protected avoid(): boolean {
    this.facts.group.heard()
    if (this.isAvoided) return false
    const { avoidMs } = this.facts.limits
    this.unreachedApp.trip(this.nowMs(), { baseMs: avoidMs, maxMs: avoidMs, growth: 'linear' })
    return true
  }

  /** Stops accepting requests. In-flight requests continue. */
  drain(byServer = false): void {
    if (this.state === 'DRAINING' || this.state === 'CLOSED') return
    this.state = 'DRAINING'
    this.drainingSinceMs = this.facts.group.nowMs()
    this.facts.group.draining(this, byServer)
    this.goAway()
  }

  /** Marks the connection for replacement. A multiplexed connection accepts requests until its replacement is open. */
  expire(): void {
    if (this.isMultiplexed) this.isExpiring = true
    else this.drain()
  }

  /** Called regularly. Drains the connection if it has stalled, is too old or was idle for too long. */
  check(nowMs: number): void {
    if (this.link?.isStalled === true) return this.stall()
    this.isEjected &&= this.serverErrors.isOpen(nowMs)
    if (this.requests > 0 || this.isEjected) this.idleSinceMs = 0
    else if (this.idleSinceMs === 0) this.idleSinceMs = nowMs
    const { openedAtMs, expiresAtMs, group } = this.facts
    const isUnused = this.idleSinceMs > 0 && nowMs - this.idleSinceMs > this.idleLimitMs
    // A quiet connection is replaced at its next call, because handshakes would cost more than its pings.
    if (this.isQuiet && group.keepsIdle(this)) return
    if (nowMs >= expiresAtMs || (isUnused && !group.keepsIdle(this) && !group.isSpare(this))) this.drain()
    else if (!this.isExpiring && nowMs >= expiresAtMs - (expiresAtMs - openedAtMs) * expiringShare) this.expire()
  }

  protected stall(): void {
    // A draining connection without requests has already sent its close, and cannot be pinged any more.
    if (this.hasStalled || (this.state === 'DRAINING' && this.requests === 0)) return
    this.hasStalled = true
    this.facts.group.stalled(this)
    this.drain()
  }

  protected get idleLimitMs(): number {
    const { idleMs, idleMultiplexedMs } = this.facts.limits
    return this.isMultiplexed ? idleMultiplexedMs : idleMs
  }

  protected begin(): void {
    this.requests += 1
    this.facts.group.requests += 1
    if (this.requests < this.maxRequests) return
    this.state = 'BUSY'
    this.facts.group.busy(this)
  }

  protected end(): void {
    this.requests -= 1
    this.facts.group.requests -= 1
    this.idleSinceMs = 0
    if (this.link !== undefined) {
      const { transferred } = this.link
      this.facts.group.completed(this, transferred - this.transferredBefore)
      this.transferredBefore = transferred
    }
    this.update()
  }

  /** Applies the server's new limit of concurrent requests. */
  protected allow(maxRequests: number): void {
    this.maxRequests = maxRequests
    this.update()
  }

  /** A subclass calls this when the connection has closed. */
  protected ended(): void {
    if (this.state === 'CLOSED') return
    const { group } = this.facts
    const isIdle = this.state === 'READY' && this.idleSinceMs > 0
    if (isIdle && !this.isMultiplexed) group.closedIdle(group.nowMs() - this.idleSinceMs)
    this.drain(true)
    this.state = 'CLOSED'
    group.closed(this)
  }

  private update(): void {
    const { group } = this.facts
    const hasRoom = this.requests < this.maxRequests
    if (this.state === 'READY') {
      if (hasRoom) return group.available(this)
      this.state = 'BUSY'
      group.busy(this)
    } else if (this.state === 'BUSY' && hasRoom) {
      this.state = 'READY'
      group.ready(this)
    }
  }
}
