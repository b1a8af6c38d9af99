/**
 * One connection of a pool: its state, its age and the requests that it carries. READY takes another request, BUSY carries as many as it may,
 * DRAINING takes no more and closes after the last one, CLOSED is gone. HTTP/1.1 carries one request at a time; a multiplexed session and HTTP/2
 * carry many. Invariant: every request that `begin` counts is ended once, by `end`, whatever became of the connection.
 */
import type { Endpoint } from '../snapshot/snapshot.ts'
import type { OutlierLimits } from '../routing/balance-settings.ts'

export type ConnectionState = 'READY' | 'BUSY' | 'DRAINING' | 'CLOSED'

/** What pings show of a multiplexed connection. */
export interface LinkState {
  /** The round-trip time, 0 while unknown, and the same including the connection's queue. */
  readonly rttMs: number
  readonly lagMs: number
  /** Bytes in both directions. */
  readonly transferred: number
  /** How long it has made no progress. */
  readonly silentForMs: number
  /** A ping is overdue: new requests prefer other connections. */
  readonly isSilent: boolean
  /** A ping has been overdue for seconds: the connection is replaced, and stays open only for its in-flight requests. */
  readonly isStalled: boolean
}

/** The connections to one address. Each connection reports changes of its state here. */
export interface ConnectionGroup {
  /** Requests in progress on all connections to the address. */
  requests: number
  /** Requests at a time that the server allowed on a connection, when it last said so. */
  readonly serverRequests: number
  /** How long the server kept the last idle connection that it closed; Infinity if it closed none lately. */
  readonly serverIdleMs: number
  /** One of the connections is silent or congested, so the others are pinged, too. */
  readonly isSuspect: boolean
  nowMs(): number
  /** True if enough connections remain when one more is ejected. `instances`: how many there are behind the gateway. */
  mayEject(instances: number): boolean
  /** The server has said how many requests at a time a connection may carry. */
  allowed(maxRequests: number): void
  /** The server has closed a connection that was idle for this time. */
  closedIdle(idleMs: number): void
  busy(connection: PooledConnection): void
  /** It takes requests again. */
  ready(connection: PooledConnection): void
  /** It was ready before, and takes one more. */
  available(connection: PooledConnection): void
  /** `byServer`: the server ends the connection, or will. */
  draining(connection: PooledConnection, byServer: boolean): void
  /** True if the connection stays open although it is idle. */
  keepsWarm(connection: PooledConnection): boolean
  /** A request has ended, and the connection has transferred so many bytes since the one before. */
  completed(connection: PooledConnection, bytes: number): void
  /** The server has stopped answering. Called before any request on the connection is retried. */
  stalled(connection: PooledConnection): void
  closed(connection: PooledConnection): void
}

/** Set by the pool that opened the connection. */
export interface ConnectionFacts {
  group: ConnectionGroup
  endpoint: Endpoint
  /** The leaf, the roots and the server name that it was opened with. */
  key: string
  openedAtMs: number
  /** When it takes no more requests. */
  expiresAtMs: number
  limits: ConnectionLimits
  outageToleranceMs?: (() => number | undefined) | undefined
}

export interface ConnectionLimits {
  /** A connection that carries one request at a time, or a stream of a multiplexed one, is closed after so long without a request. */
  idleMs: number
  /** The same for a connection that carries many requests. */
  idleMultiplexedMs: number
  /** An idle connection that carries many requests is pinged this often. */
  idlePingMs: number
  /** After a connection reported that no app was reached: how long others to the same address are preferred, because they may lead elsewhere. */
  avoidMs: number
}

/** The successor of a connection is opened while this share of its life is left. */
const expiringShare = 0.05

export abstract class PooledConnection<Lease = unknown> {
  readonly endpoint: Endpoint
  readonly openedAtMs: number
  /** It carries several requests at a time. */
  abstract readonly isMultiplexed: boolean
  /** Only multiplexed connections are pinged. */
  readonly link: LinkState | undefined = undefined
  state: ConnectionState = 'READY'
  requests = 0
  /** Number of its last request among all requests of the pool. */
  lastUse = 0
  /** Used only until its successor is open. */
  isExpiring = false
  /** Requests would wait clearly longer on it than on another connection to the address, such as behind a transfer. */
  isLagging = false
  drainingSinceMs = 0
  /** Consecutive requests that ended with a server error. */
  failures = 0
  protected readonly facts: ConnectionFacts
  private maxRequests: number
  private avoidUntilMs = 0
  private ejections = 0
  /** 0 while it is not ejected. Reset by `check`. */
  private ejectedUntilMs = 0
  /** Set by the first `check` that finds it without a request. */
  private idleSinceMs = 0
  private transferredBefore = 0
  private hasStalled = false

  constructor(facts: ConnectionFacts, maxRequests: number) {
    this.facts = facts
    this.endpoint = facts.endpoint
    this.openedAtMs = facts.openedAtMs
    this.maxRequests = maxRequests
  }

  /** Begins a request. Undefined: the connection has just broken. `fresh`: on a stream that has carried none before. */
  abstract open(fresh: boolean): Lease | undefined

  /** Tells the server that no more requests come, and closes the connection after the last one. */
  protected abstract goAway(): void

  /** Closes it at once, with every request on it. */
  abstract destroy(): void

  /** Called with the limit on requests that the server has set on another connection. */
  expectLimit?(maxRequests: number): void

  /** The time on the clock of `openedAtMs`. */
  nowMs(): number {
    return this.facts.group.nowMs()
  }

  /** Connections of a lower load are used first. */
  get load(): number {
    return this.requests
  }

  /** Streams that are open and carry no request. */
  get idleStreams(): number {
    return 0
  }

  /** It does not answer a ping yet. */
  get isSilent(): boolean {
    return this.link?.isSilent === true
  }

  /** Its queue is so long that another connection is kept warm beside it. */
  get isCongested(): boolean {
    return false
  }

  /** How long nothing was received; only connections that are pinged can tell. */
  get silentForMs(): number {
    return this.link?.silentForMs ?? Infinity
  }

  get key(): string {
    return this.facts.key
  }

  /** No app was reached through it lately, and another connection may lead elsewhere. */
  get isAvoided(): boolean {
    if (this.avoidUntilMs === 0) return false
    if (this.facts.group.nowMs() < this.avoidUntilMs) return true
    this.avoidUntilMs = 0
    return false
  }

  /** The instance that it leads to has answered with server errors. */
  get isEjected(): boolean {
    return this.ejectedUntilMs !== 0
  }

  /** Connections of a lower rank are used first. */
  get rank(): number {
    if (this.avoidUntilMs !== 0 && this.isAvoided) return 5
    if (this.isSilent) return 4
    if (this.ejectedUntilMs !== 0) return 3
    if (this.isCongested) return 2
    return this.isExpiring || this.isLagging ? 1 : 0
  }

  /**
   * Counts a server error on a connection to a gateway, which leads to one of `instances`. Returns true if this ejects the connection. It
   * stays open, because the gateway would give its successor to the instance with the fewest connections, which is the same one.
   */
  erred({ maxFailures, enforcingPercent, baseEjectionMs }: OutlierLimits, instances: number): boolean {
    const { group } = this.facts
    if (!this.isMultiplexed || this.isEjected || maxFailures < 1 || ++this.failures < maxFailures) return false
    if (this.state === 'DRAINING' || !group.mayEject(instances) || Math.random() * 100 >= enforcingPercent) return false
    this.failures = 0
    this.ejectedUntilMs = group.nowMs() + baseEjectionMs * ++this.ejections
    return true
  }

  /** Records a report of the server's sidecar that it could not reach its app. Returns false if there was one within `avoidMs`. */
  protected avoid(): boolean {
    if (this.isAvoided) return false
    this.avoidUntilMs = this.facts.group.nowMs() + this.facts.limits.avoidMs
    return true
  }

  /** Takes no more requests. Those in progress continue. */
  drain(byServer = false): void {
    if (this.state === 'DRAINING' || this.state === 'CLOSED') return
    this.state = 'DRAINING'
    this.drainingSinceMs = this.facts.group.nowMs()
    this.facts.group.draining(this, byServer)
    this.goAway()
  }

  /** Has the connection replaced. A multiplexed one takes requests until its successor is open. */
  expire(): void {
    if (this.isMultiplexed) this.isExpiring = true
    else this.drain()
  }

  /** Called regularly. Drains the connection if it has stalled, is too old or was idle for too long. */
  check(nowMs: number): void {
    if (this.link?.isStalled === true) return this.stall()
    if (nowMs >= this.ejectedUntilMs) this.ejectedUntilMs = 0
    if (this.requests > 0 || this.isEjected) this.idleSinceMs = 0
    else if (this.idleSinceMs === 0) this.idleSinceMs = nowMs
    const { openedAtMs, expiresAtMs, group } = this.facts
    const isUnused = this.idleSinceMs > 0 && nowMs - this.idleSinceMs > this.idleLimitMs
    if (nowMs >= expiresAtMs || (isUnused && !group.keepsWarm(this))) this.drain()
    else if (!this.isExpiring && nowMs >= expiresAtMs - (expiresAtMs - openedAtMs) * expiringShare) this.expire()
  }

  protected stall(): void {
    // A drained connection without requests has sent its end, and cannot be pinged any more.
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

  /** The server allows another number of requests at a time. */
  protected allow(maxRequests: number): void {
    this.maxRequests = maxRequests
    this.update()
  }

  /** The connection has ended. */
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
