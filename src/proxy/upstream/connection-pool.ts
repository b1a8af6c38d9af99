/**
 * The connection pool for the endpoints of one upstream, or for the app, for all protocols. `acquire` gives a request a connection that has
 * room for it. If there is none, the request waits in a FIFO queue for a connection that is being opened or that another request releases.
 * How a connection carries requests is up to its class: http1-connection.ts, mux-connection.ts, http2-channel.ts.
 */
import type { PooledConnection, ConnectionFacts } from './pooled-connection.ts'
import type { AttemptConnection, RequestAttempts } from '../../mesh/balance/request-attempts.ts'
import type { PeerInstances } from '../../mesh/balance/peer-instances.ts'
import { addressOf, type Endpoint } from '../../mesh/snapshot/snapshot.ts'
import type { ConnectFailure } from '../http1/request-handler.ts'
import { sharedTimers, type TimerWheel, type Watched } from '../io/timer-wheel.ts'
import { AddressConnections, type AddressOwner, type Dial } from './address-connections.ts'
import { substituteFor } from './instance-choice.ts'
import { poolLimits, type PoolLimits } from './pool-limits.ts'
import { StickyRun } from './sticky-run.ts'
import { overflow } from './upstream-limits.ts'

export type Opened<Stream> = { ok: true; stream: Stream; endpoint: Endpoint } | { ok: false; failure: ConnectFailure }

/** Chooses endpoints and opens connections for a pool. */
export interface PoolDialer<Lease, Stream> {
  /**
   * Returns the endpoint for the next attempt of a request, or the reason why there is none. `fresh`: prefer another endpoint than the
   * last.
   */
  pick(attempts: RequestAttempts, fresh: boolean): Endpoint | ConnectFailure
  /** Waits briefly for an endpoint to answer again after timeouts. Resolves with false if none does. */
  awaitReturn?(): Promise<boolean>
  /** True if the endpoint was recently unreachable. Only a new connection shows whether it is back. */
  needsNewConnection?(endpoint: Endpoint): boolean
  /**
   * Counts a connection that is about to be opened against the connection limit. Returns `later` if the limit is reached; the dialer must
   * then call `dialForWaiting` when there is room. Returns a failure if no connection is allowed at all.
   */
  beginConnection?(): 'begun' | 'later' | ConnectFailure
  /** Opens a connection for waiting requests: to `first`, or to another endpoint if that one cannot be reached. */
  dial(first: Endpoint, hash: number | undefined): Promise<Opened<Stream>>
  /** Opens a connection to this endpoint in addition to existing ones. */
  dialExtra?(endpoint: Endpoint): Promise<Opened<Stream>>
  connection(stream: Stream, facts: ConnectionFacts): PooledConnection<Lease>
  /** Counts a waiting request until `endPending`. Returns a failure if the request may not wait. */
  beginPending?(): ConnectFailure | undefined
  endPending?(): void
  /**
   * Connections opened before the returned time are replaced, one after another, so that a gateway can assign the new ones to other
   * instances.
   */
  replaceBeforeMs?(): number
  /** Called when a connection to this endpoint stopped answering and was closed, and nothing arrives on the others. */
  lost?(endpoint: Endpoint): void
  /** Called for each connection that stops answering, even if others still do. */
  stalled?(endpoint: Endpoint): void
  /** Called with true when every connection to the address has an overdue ping, and with false when that is no longer so. */
  silent?(address: string, isSilent: boolean): void
  /** Called periodically while the pool has connections. */
  checked?(): void
  /** Called periodically. Returns true while calls on a silent connection wait for another path to their server. */
  fenceSilent?(): boolean
  /** Called when a server has closed a multiplexed connection, or announced that it will. */
  drainedByServer?(): void
  /** False if the control plane no longer lists the endpoint as healthy. A stalled connection to it is then not waited for. */
  isHealthy?(endpoint: Endpoint): boolean
  outageToleranceMs?: () => number | undefined
  /** Undefined unless the endpoints are gateways. */
  gateways?(): PoolGateways | undefined
  /**
   * Returns false if idle connections to gateways should close like any others, instead of being kept open. `wasUsed` is true if a request
   * has arrived since the last call.
   */
  staysWarm?: ((wasUsed: boolean) => boolean) | undefined
}

export interface PoolGateways {
  /** True if all connections share one reverse session to one instance. A second one is then opened only for concurrent requests. */
  readonly isSinglePath?: boolean
  /** The gateways to which a connection is kept open. */
  readonly warm: readonly Endpoint[]
  /** Minimum number of multiplexed connections to each gateway that is in use. */
  readonly minConnections: number
  /** Set if the proxy chooses among the instances behind the gateways. Each then gets at least `minPerInstance` connections. */
  readonly instances?: PeerInstances | undefined
  readonly minPerInstance?: number
  /** How many consecutive requests may stay on one connection. */
  readonly maxRun: number
  /** True if a request may use `kept`, the gateway of the previous request, although the load balancer chose `picked`. */
  isAsGood(kept: Endpoint, picked: Endpoint): boolean
  measured(endpoint: Endpoint, rttMs: number): void
}

/** The action to take on an open connection when the plan changes. */
export type Verdict = 'keep' | 'drain' | 'close'

type Acquired<Lease> = Lease | ConnectFailure | Promise<Lease | ConnectFailure>

interface Waiter<Lease> {
  attempts: RequestAttempts
  attemptId: number
  endpoint: Endpoint
  /**
   * The connection that is being opened for this request and maybe others. Undefined while no more may be opened; the request then accepts
   * any connection.
   */
  dial: Dial | undefined
  /** Number of connections that were opened for this request. */
  dials: number
  /** The dial began before the request, so its timeout does not show that the endpoint is still unreachable. */
  hasJoined: boolean
  resolve: (got: Acquired<Lease>) => void
}

const poolClosed: ConnectFailure = { reset: 'remote connection failure' }
/**
 * Most connections that are opened for one request whose hash leads to another endpoint each time. After that, the request accepts any
 * endpoint.
 */
const maxHashDials = 3

export class ConnectionPool<Lease extends object, Stream extends { destroyed: boolean; destroy(): unknown }> implements Watched {
  readonly #dialer: PoolDialer<Lease, Stream>
  readonly #limits: PoolLimits
  readonly #timers: TimerWheel
  readonly #addresses = new Map<string, AddressConnections<Lease>>()
  /** Cache of `#addresses` by endpoint, so that a request does not have to build an address string. */
  #byEndpoint = new WeakMap<Endpoint, AddressConnections<Lease>>()
  /** The queue of waiting requests, oldest first. */
  readonly #line = new Set<Waiter<Lease>>()
  /** The underlying stream of each connection, for `update`. */
  readonly #streams = new WeakMap<AttemptConnection, Stream>()
  readonly #owner: AddressOwner<Lease>
  readonly #run: StickyRun<Lease>
  /** Whether a request has arrived since the last check, and the time of the last check at which one had. */
  #wasUsed = false
  #usedAtMs = -Infinity
  #key = ''
  #minConnections = 1
  /** True while calls on a silent connection wait for another path to their server. */
  #needsPath = false
  #isClosed = false

  constructor(dialer: PoolDialer<Lease, Stream>, limits: Partial<PoolLimits> = {}, timers: TimerWheel = sharedTimers) {
    this.#dialer = dialer
    this.#limits = { ...poolLimits, ...limits }
    this.#timers = timers
    this.#run = new StickyRun(timers.clock)
    this.#owner = {
      clock: timers.clock,
      isSinglePath: () => dialer.gateways?.()?.isSinglePath === true,
      available: connection => {
        if (this.#line.size > 0) this.#offer(connection)
      },
      draining: byServer => {
        if (byServer) dialer.drainedByServer?.()
        if (this.#line.size > 0) this.dialForWaiting()
      },
      stalled: endpoint => dialer.stalled?.(endpoint),
      lost: endpoint => dialer.lost?.(endpoint),
      completed: (connection, bytes) => this.#run.completed(connection, bytes),
      silent: (address, isSilent) => dialer.silent?.(address, isSilent),
    }
  }

  /**
   * Returns a connection, or a stream of one, for the next attempt of a request; synchronously if one is ready. If the attempt ends while
   * it waits, the promise stays pending. `fresh`: the last attempt broke, so the stream must not have carried a request before.
   */
  acquire(attempts: RequestAttempts, fresh = false): Acquired<Lease> {
    const endpoint = this.#pick(attempts, fresh)
    if ('reset' in endpoint) return this.#unlessReturned(attempts, endpoint)
    return this.#take(endpoint, attempts, fresh) ?? this.#wait(endpoint, attempts)
  }

  #pick(attempts: RequestAttempts, fresh: boolean): Endpoint | ConnectFailure {
    if (attempts.hash !== undefined) return this.#dialer.pick(attempts, fresh)
    const picked = (fresh ? undefined : this.instanceOfRun()) ?? this.#dialer.pick(attempts, fresh)
    return 'reset' in picked ? picked : this.preferOpen(picked, fresh)
  }

  /**
   * Returns the way to the instance that a series of large requests stays with, if there is one. Ask before the load balancer, or a run of
   * whole rounds would make it pick the same instance for the next run.
   */
  instanceOfRun(): Endpoint | undefined {
    const gateways = this.#dialer.gateways?.()
    if (gateways?.instances?.takesTurns !== true) return undefined
    const endpoint = this.#run.next(gateways.maxRun)?.endpoint
    return endpoint?.keyed && gateways.instances.isUsable(endpoint.keyed.instance) ? endpoint : undefined
  }

  /** Returns the endpoint that serves a request without a hash, for which the load balancer has chosen `picked` (instance-choice.ts). */
  preferOpen(picked: Endpoint, fresh = false): Endpoint {
    const instances = picked.keyed && this.#dialer.gateways?.()?.instances
    if (instances === undefined) return picked
    const group = this.#addressOf(picked)
    // Without multiplexing, a request waits for a connection of its own whichever instance it goes to.
    if (group.expectedRequests === 1 || group.choose(fresh)?.rank === 0) return picked
    const { endpoint, dials } = substituteFor(picked, group, instances, fresh)
    if (dials) this.#dial(picked, true)
    return endpoint
  }

  /** Fails a request for a timeout that it has not waited for itself, unless an endpoint turns out to be back. */
  #unlessReturned(attempts: RequestAttempts, failure: ConnectFailure): Acquired<Lease> {
    const { attemptId } = attempts
    if (failure.reset !== 'connection timeout' || attempts.routing?.hasReachableTarget || !this.#dialer.awaitReturn) return failure
    return this.#dialer.awaitReturn().then(isBack => (isBack && attempts.attemptId === attemptId ? this.acquire(attempts) : failure))
  }

  /**
   * Returns a stream for a TCP tunnel, or undefined if the caller should open another session. A gateway pins each session to one instance,
   * and a tunnel may last for days, so tunnels share sessions only once there are enough sessions to reach all `instances`.
   */
  takeForTunnel(endpoint: Endpoint, instances: number): Lease | undefined {
    const address = this.#addressOf(endpoint)
    this.#wasUsed = true
    return instances > 1 && endpoint.keyed === undefined && !address.hasMinConnections && address.choose(false)?.requests !== 0
      ? undefined
      : this.#take(endpoint, undefined)
  }

  /** A connection, or a stream of one, that is ready now for a request to this endpoint. */
  #take(picked: Endpoint, attempts: RequestAttempts | undefined, fresh = false): Lease | undefined {
    const dialer = this.#dialer
    const gateways = dialer.gateways?.()
    this.#wasUsed = true
    let kept = gateways === undefined || fresh ? undefined : this.#run.next(gateways.maxRun)
    if (
      kept !== undefined &&
      (kept.endpoint.keyed?.instance.id !== picked.keyed?.instance.id || !gateways!.isAsGood(kept.endpoint, picked))
    )
      kept = undefined
    const endpoint = kept === undefined || addressOf(kept.endpoint) === addressOf(picked) ? picked : kept.endpoint
    if (dialer.needsNewConnection?.(endpoint) === true) return undefined
    const address = this.#addressOf(endpoint)
    for (let connection = kept ?? address.choose(fresh); connection !== undefined; connection = address.choose(fresh)) {
      // Even the best connection has reported an unreachable app. A new one may lead to an instance whose app is up.
      if (connection.isAvoided && address.mayGrow) break
      if (connection.isQuiet) this.#wake()
      // The connection's ping is overdue or it has been quiet, so the network may be down, and a request cannot be recalled once it is sent.
      // The request therefore waits for a new connection, or for this one to respond. A tunnel waits for its stream's acceptance instead.
      if ((gateways !== undefined && connection.isSilent) || (attempts !== undefined && connection.isQuiet)) {
        if (attempts !== undefined && address.dials.length === 0 && address.mayDial) this.#dial(endpoint, true)
        break
      }
      const lease = address.lend(connection, fresh)
      if (lease === undefined) continue
      if (gateways !== undefined) this.#run.used(connection, connection === kept)
      attempts?.connected(endpoint, attempts.attemptId, connection)
      if (address.requests >= address.growAt) this.#dial(endpoint, true)
      return lease
    }
    return undefined
  }

  /**
   * Begins an attempt on a stream that is private to its client (NTLM, Negotiate). False if the connection is draining or belongs to
   * another pool.
   */
  resume(connection: AttemptConnection | undefined, attempts: RequestAttempts): boolean {
    if (connection === undefined || !this.#streams.has(connection)) return false
    if (connection.state === 'DRAINING' || connection.state === 'CLOSED') return false
    attempts.connected(connection.endpoint, attempts.attemptId, connection)
    return true
  }

  #wait(endpoint: Endpoint, attempts: RequestAttempts): ConnectFailure | Promise<Lease | ConnectFailure> {
    if (this.#isClosed) return poolClosed
    if (this.#line.size >= this.#limits.maxWaiting) return overflow
    const refused = this.#dialer.beginPending?.()
    if (refused !== undefined) return refused
    return new Promise(resolve => {
      const waiter: Waiter<Lease> = {
        attempts,
        attemptId: attempts.attemptId,
        endpoint,
        dial: undefined,
        dials: 0,
        hasJoined: false,
        resolve,
      }
      this.#line.add(waiter)
      attempts.cancelWait = () => this.#leave(waiter)
      this.#dialFor(waiter)
    })
  }

  /**
   * Opens a connection for a waiting request, unless one that is being opened will carry it too. If none may be opened, the request takes
   * any ready connection.
   */
  #dialFor(waiter: Waiter<Lease>): void {
    const address = this.#addressOf(waiter.endpoint)
    // An extra dial (one that adds to existing connections) does not fall back to another endpoint. So a request waits for one only if the
    // address has an open connection, and is thus not likely to be dead.
    const hasRoom = ({ waiting, isExtra }: Dial) => waiting < address.expectedRequests && (!isExtra || address.isConnected)
    let dial: Dial | 'later' | ConnectFailure = address.dials.find(hasRoom) ?? 'later'
    waiter.hasJoined = dial !== 'later'
    if (dial === 'later' && address.mayDial) dial = this.#dial(waiter.endpoint, false, waiter.attempts.hash)
    if (dial === 'later') {
      waiter.dial = undefined
      this.#takeAny(waiter)
    } else if ('reset' in dial) this.#resolve(waiter, dial)
    else {
      waiter.dial = dial
      waiter.dials += 1
      dial.waiting += 1
    }
  }

  /** Starts to open a connection. `isExtra`: it is opened in addition to existing ones, and for no particular request. */
  #dial(endpoint: Endpoint, isExtra: boolean, hash?: number): Dial | 'later' | ConnectFailure {
    const dialer = this.#dialer
    const address = this.#addressOf(endpoint)
    const begun = dialer.beginConnection?.() ?? 'begun'
    if (begun !== 'begun') {
      if (isExtra) address.extraFailed()
      return begun
    }
    const dial: Dial = { waiting: 0, isExtra }
    const key = this.#key
    address.dials.push(dial)
    address.recount()
    const dialing = isExtra && dialer.dialExtra !== undefined ? dialer.dialExtra(endpoint) : dialer.dial(endpoint, hash)
    void dialing.then(dialed => {
      address.dials.splice(address.dials.indexOf(dial), 1)
      const waiting = [...this.#line].filter(waiter => waiter.dial === dial)
      if (!dialed.ok) this.#failed(address, dial, waiting, dialed.failure)
      // The server closed it right after the handshake.
      else if (dialed.stream.destroyed) this.#failed(address, dial, waiting, { reset: 'connection termination' })
      else if (this.#isClosed) dialed.stream.destroy()
      else this.#opened(dialed.stream, dialed.endpoint, key, waiting)
    })
    return dial
  }

  #opened(stream: Stream, endpoint: Endpoint, key: string, waiting: Waiter<Lease>[]): void {
    for (const waiter of waiting) if (this.#addressOf(waiter.endpoint) !== this.#addressOf(endpoint)) this.#redirect(waiter, endpoint)
    // `#add` also offers the connection to the waiting requests.
    this.#add(stream, endpoint, key)
    // Some requests may still wait, because the connection carries fewer than expected or older requests were served first.
    for (const waiter of waiting) if (this.#line.has(waiter)) this.#dialFor(waiter)
    this.dialForWaiting()
  }

  /**
   * Assigns a new endpoint to a waiting request whose endpoint was unreachable. The request gets `endpoint`, to which the dial connected
   * instead, unless its hash picks another one.
   */
  #redirect(waiter: Waiter<Lease>, endpoint: Endpoint): void {
    const { attempts } = waiter
    const picked = attempts.hash === undefined || waiter.dials >= maxHashDials ? endpoint : this.#dialer.pick(attempts, false)
    waiter.endpoint = 'reset' in picked ? endpoint : picked
  }

  /** Fails the requests that waited for this connection, unless an open one can carry them after all. */
  #failed(address: AddressConnections<Lease>, dial: Dial, waiting: Waiter<Lease>[], failure: ConnectFailure): void {
    if (dial.isExtra) address.extraFailed()
    else address.recount()
    for (const waiter of waiting) {
      const connection = this.#dialer.needsNewConnection?.(waiter.endpoint) === true ? undefined : address.choose(false)
      if (connection !== undefined && this.#serve(waiter, connection)) continue
      if (dial.isExtra) {
        if (!this.#leaveEjected(waiter)) this.#dialFor(waiter)
        continue
      }
      if (this.mayUseAnyConnection(failure)) this.#takeAny(waiter)
      if (this.#line.has(waiter)) this.#resolve(waiter, waiter.hasJoined ? this.#unlessReturned(waiter.attempts, failure) : failure)
    }
    this.dialForWaiting()
  }

  /** True if a call may take an open connection to any endpoint after this failure, because a limit may have refused only the new one. */
  mayUseAnyConnection(failure: ConnectFailure): boolean {
    return failure === overflow || (failure.reset !== 'connection timeout' && this.#dialer.gateways?.()?.instances !== undefined)
  }

  /** Starts again with a request whose chosen instance was ejected while it waited. Returns false for any other request. */
  #leaveEjected(waiter: Waiter<Lease>): boolean {
    const instance = waiter.endpoint.keyed?.instance
    if (instance === undefined || this.#dialer.gateways?.()?.instances?.outlier.doubts(instance) !== true) return false
    this.#restart(waiter)
    return true
  }

  #restart(waiter: Waiter<Lease>): void {
    this.#leave(waiter)
    waiter.resolve(this.acquire(waiter.attempts))
  }

  /** Offers a connection with room to the waiting requests, in order: to those that wait for its address, or for any connection. */
  #offer(connection: PooledConnection<Lease>): void {
    for (const waiter of this.#line) {
      if (connection.state !== 'READY') return
      const isForIt = !connection.isAvoided && !connection.isSilent && this.#addressOf(waiter.endpoint).all.has(connection)
      if (isForIt || waiter.dial === undefined) this.#serve(waiter, connection)
    }
  }

  #takeAny(waiter: Waiter<Lease>): void {
    for (const address of this.#groups()) {
      const connection = address.choose(false)
      if (connection === undefined || this.#dialer.needsNewConnection?.(connection.endpoint) === true) continue
      if (this.#serve(waiter, connection)) return
    }
  }

  #wake(): void {
    for (const { link } of this.#connections()) link?.wake()
  }

  /** Gives the connection to a waiting request. Returns false if the connection has just broken, or has yet to answer. */
  #serve(waiter: Waiter<Lease>, connection: PooledConnection<Lease>): boolean {
    if (connection.isQuiet) return false
    const lease = this.#addressOf(connection.endpoint).lend(connection, false)
    if (lease === undefined) return false
    waiter.attempts.connected(connection.endpoint, waiter.attemptId, connection)
    this.#resolve(waiter, lease)
    return true
  }

  #resolve(waiter: Waiter<Lease>, got: Acquired<Lease>): void {
    this.#leave(waiter)
    waiter.resolve(got)
  }

  #leave(waiter: Waiter<Lease>): void {
    if (!this.#line.delete(waiter)) return
    if (waiter.dial !== undefined) waiter.dial.waiting -= 1
    waiter.attempts.cancelWait = undefined
    this.#dialer.endPending?.()
  }

  /** Opens connections for requests that could not open one before. Call it when a connection has closed or the connection limit was raised. */
  dialForWaiting(): void {
    for (const waiter of this.#line) if (waiter.dial === undefined) this.#dialFor(waiter)
  }

  /** Adds a connection that was opened with the current key, but for no request. */
  add(stream: Stream, endpoint: Endpoint): PooledConnection<Lease> | undefined {
    if (!this.#isClosed && !stream.destroyed) return this.#add(stream, endpoint, this.#key)
    stream.destroy()
    return undefined
  }

  /** Adds a connection, and begins a request on it. */
  addAndTake(stream: Stream, endpoint: Endpoint): Lease | undefined {
    const connection = this.add(stream, endpoint)
    return connection && this.#addressOf(endpoint).lend(connection, false)
  }

  /**
   * Sets the key that identifies the settings of new connections (leaf certificate, roots, server name). Connections that were opened with
   * another key are replaced; their in-flight requests continue.
   */
  setKey(key: string): void {
    this.#key = key
    for (const address of this.#addresses.values()) address.setKey(key)
  }

  /**
   * Sets the minimum number of multiplexed connections to each endpoint. Several are needed because a gateway pins each connection to one
   * instance.
   */
  setMinConnections(count: number): void {
    this.#minConnections = count
    for (const group of this.#groups()) this.#size(group)
  }

  /**
   * Sets the number of connections that a group wants. While the proxy chooses the instances, a gateway needs only one connection that names
   * none, and the instances divide the limit of spare sessions for transfers among them.
   */
  #size(group: AddressConnections<Lease>): void {
    const { instances, minPerInstance = 1 } = this.#dialer.gateways?.() ?? {}
    if (instances === undefined) return group.setMinConnections(this.#minConnections)
    if (group.gateway === group) return group.setMinConnections(this.#needsPath || instances.areRefused ? this.#minConnections : 1)
    group.setMinConnections(minPerInstance, Math.ceil(this.#limits.maxConnections / instances.endpoints.length))
  }

  /** Drains or closes the connections that a new plan no longer has. */
  update(verdict: (stream: Stream, endpoint: Endpoint) => Verdict): void {
    this.#byEndpoint = new WeakMap()
    this.#run.end()
    for (const [name, address] of this.#addresses) {
      for (const connection of address.withInstances) {
        const outcome = verdict(this.#streams.get(connection)!, connection.endpoint)
        if (outcome === 'close') connection.destroy()
        else if (outcome === 'drain') connection.drain()
      }
      address.forgetUnusedInstances()
      if (address.isUnused) this.#addresses.delete(name)
    }
  }

  close(): void {
    this.#isClosed = true
    for (const waiter of this.#line) this.#resolve(waiter, poolClosed)
    for (const connection of this.#connections()) connection.destroy()
  }

  /** Returns how many concurrent requests fit on the multiplexed connections to one address, with at most `maxStreams` on each. */
  capacity(maxStreams: number): number {
    let streams = maxStreams
    for (const { serverRequests } of this.#addresses.values()) streams = Math.min(streams, serverRequests)
    return streams * this.#limits.maxConnections
  }

  get multiplexedCount(): number {
    return this.#connections().filter(({ isMultiplexed }) => isMultiplexed).length
  }

  /** Number of idle HTTP/1.1 connections, plus the idle streams of multiplexed connections. */
  get idleCount(): number {
    return this.#connections().reduce((sum, { idleStreams }) => sum + idleStreams, 0)
  }

  /** True if no connection is known to work, because there is none or all have been quiet. */
  get isQuiet(): boolean {
    return this.#connections().every(each => each.isQuiet)
  }

  /** Number of in-flight requests. */
  get busyCount(): number {
    return this.#connections().reduce((sum, { requests }) => sum + requests, 0)
  }

  /** True if data arrived from this address within `heardMs`, which shows that it is reachable. */
  isHeard(address: string): boolean {
    return this.#addresses.get(address)?.isHeard === true
  }

  /** True if a connection to an endpoint that `matches` accepts requests and answers its pings. */
  responds(matches: (endpoint: Endpoint) => boolean): boolean {
    return this.#connections().some(each => each.isMultiplexed && each.state === 'READY' && !each.isSilent && matches(each.endpoint))
  }

  check(nowMs: number): void {
    this.#dialer.checked?.()
    const replaceBeforeMs = this.#dialer.replaceBeforeMs?.() ?? 0
    const gateways = this.#dialer.gateways?.()
    // Spare connections are watched as closely as those in use, so that they are ready for a failover.
    if (this.#wasUsed) this.#wake()
    const warm = this.#warmGateways(gateways, nowMs)
    let isUnused = warm.size === 0
    for (const address of this.#addresses.values()) {
      address.isWarm = warm.has(address)
      address.check(nowMs, replaceBeforeMs)
      for (const connection of address.withInstances) {
        if (connection.link === undefined) continue
        if (connection.link.isStalled && this.#dialer.isHealthy?.(connection.endpoint) === false) connection.destroy()
        // The connection may have been silent until now, so offer it to the waiting requests again.
        else if (this.#line.size > 0 && this.#dialer.needsNewConnection?.(connection.endpoint) !== true) this.#offer(connection)
      }
      isUnused &&= address.isUnused
    }
    this.#dialSpares()
    if (gateways !== undefined) this.#leaveSilentGateways()
    if (gateways?.instances !== undefined) this.#leaveSlowDials()
    const needsPath = (this.#needsPath = this.#dialer.fenceSilent?.() === true)
    if (gateways !== undefined) this.setMinConnections(gateways.minConnections)
    const hasRequests = warm.size > 0 && this.busyCount > 0
    const use = { hasRequests, sinceRequestMs: nowMs - this.#usedAtMs, isSinglePath: gateways?.isSinglePath === true }
    for (const [address, endpoint] of warm) {
      const { rttMs } = address
      if (rttMs < Infinity) gateways!.measured(endpoint, rttMs)
      // An ejected endpoint is not dialed here, because the probes already do that.
      if (this.#dialer.needsNewConnection?.(endpoint) === true) continue
      // A standby gateway has a single connection, and needs its minimum number to reach every instance.
      if (address.takeRewarm(nowMs, use) || (needsPath && rttMs < Infinity && address.growAt === 0)) this.#dial(endpoint, true)
    }
    if (isUnused) this.#timers.delete(this)
  }

  #dialSpares(): void {
    for (const { spareEndpoint } of this.#groups()) if (spareEndpoint !== undefined && !this.#isClosed) this.#dial(spareEndpoint, true)
  }

  /** Serves the requests without a hash that still wait for a connection to their instance, if another instance has one by now. */
  #leaveSlowDials(): void {
    for (const waiter of this.#line) {
      if (waiter.endpoint.keyed === undefined || waiter.attempts.hash !== undefined) continue
      const connection = this.#addressOf(this.preferOpen(waiter.endpoint)).choose(false)
      if (connection?.rank === 0) this.#serve(waiter, connection)
    }
  }

  /** Serves the requests that wait for a gateway without a responding connection through another one, if the load balancer now picks that. */
  #leaveSilentGateways(): void {
    // Iterate over a copy, because a request that starts again joins the line anew.
    for (const waiter of Array.from(this.#line)) {
      if (waiter.dial?.isExtra !== true || this.#addressOf(waiter.endpoint).rttMs < Infinity) continue
      const picked = this.#pick(waiter.attempts, false)
      if ('reset' in picked || !this.#line.has(waiter)) continue
      const connection = this.#addressOf(picked).choose(false)
      if (connection?.isSilent === false && !connection.isAvoided) this.#serve(waiter, connection)
      // The instance of a hashed request may have no connection through the other gateway yet.
      else if (picked.keyed && connection === undefined && addressOf(picked) !== addressOf(waiter.endpoint)) this.#restart(waiter)
    }
  }

  #warmGateways(gateways: PoolGateways | undefined, nowMs: number): Map<AddressConnections<Lease>, Endpoint> {
    if (this.#wasUsed) this.#usedAtMs = nowMs
    const warmMs = gateways && this.#dialer.staysWarm?.(this.#wasUsed) === false ? this.#limits.idleMultiplexedMs : this.#limits.warmMs
    this.#wasUsed = false
    const endpoints = this.#isClosed || nowMs >= this.#usedAtMs + warmMs ? undefined : gateways?.warm
    return new Map(endpoints?.map(endpoint => [this.#addressOf(endpoint), endpoint]))
  }

  #add(stream: Stream, endpoint: Endpoint, key: string): PooledConnection<Lease> {
    const address = this.#addressOf(endpoint)
    const openedAtMs = this.#timers.clock.monotonicMs()
    const expiresAtMs = openedAtMs + this.#limits.maxAgeMs * (1 - Math.random() * 0.2)
    const { outageToleranceMs } = this.#dialer
    const facts = { group: address, endpoint, key, openedAtMs, expiresAtMs, limits: this.#limits, outageToleranceMs }
    const connection = this.#dialer.connection(stream, facts)
    this.#streams.set(connection, stream)
    if (connection.link) connection.link.onAwake = () => this.#offer(connection)
    // The key may have changed during the dial, for example because the leaf certificate was renewed.
    const isOutdated = key !== this.#key
    connection.isExpiring = isOutdated
    address.add(connection)
    if (isOutdated) connection.expire()
    // Move the pool to the end of the timer wheel, so that it is checked after its sessions and acts on their findings in the same tick.
    this.#timers.delete(this)
    this.#timers.add(this)
    return connection
  }

  #addressOf(endpoint: Endpoint): AddressConnections<Lease> {
    if (endpoint.keyed) return this.#instanceGroup(this.#addressOf(endpoint.keyed.gateway), endpoint.keyed.instance.id)
    let address = this.#byEndpoint.get(endpoint)
    if (address !== undefined) return address
    const name = addressOf(endpoint)
    address = this.#addresses.get(name)
    if (address === undefined) {
      this.#addresses.set(name, (address = new AddressConnections(name, this.#owner, this.#limits)))
      this.#size(address)
    }
    this.#byEndpoint.set(endpoint, address)
    return address
  }

  #instanceGroup(gateway: AddressConnections<Lease>, key: string): AddressConnections<Lease> {
    let group = gateway.instances.get(key)
    if (group === undefined) {
      gateway.instances.set(key, (group = new AddressConnections(gateway.address, this.#owner, this.#limits, gateway)))
      this.#size(group)
    }
    return group
  }

  /** The groups of all addresses, and of the instances behind them. */
  #groups(): AddressConnections<Lease>[] {
    return [...this.#addresses.values()].flatMap(address => [...address.instances.values(), address])
  }

  #connections(): PooledConnection<Lease>[] {
    return [...this.#addresses.values()].flatMap(address => address.withInstances)
  }
}
