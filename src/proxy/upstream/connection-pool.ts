/**
 * A connection pool for all protocols. `acquire` gives a request a connection that has room for it. If there is none, the request waits in
 * a FIFO queue for a connection that is being opened or that another request releases. The protected members are for gateway-pool.ts.
 * How a connection carries requests is up to its class: http1-connection.ts, mux-connection.ts, http2-channel.ts.
 */
import type { PooledConnection } from './pooled-connection.ts'
import type { AttemptConnection, RequestAttempts } from '../../mesh/balance/request-attempts.ts'
import { addressOf, type Endpoint } from '../../mesh/snapshot/snapshot.ts'
import type { ConnectFailure } from '../http1/request-handler.ts'
import { sharedTimers, type TimerWheel, type Watched } from '../io/timer-wheel.ts'
import { AddressConnections, type AddressOwner, type Dial } from './address-connections.ts'
import { poolLimits, type PoolLimits } from './pool-limits.ts'
import { alwaysHealthy, unlimited, type EndpointHealth, type PoolCircuit, type PoolDialer } from './pool-roles.ts'
import { overflow } from './upstream-limits.ts'

export interface PoolOptions {
  limits?: Partial<PoolLimits>
  timers?: TimerWheel
  circuit?: PoolCircuit
  health?: EndpointHealth
}

export interface PoolStream {
  readonly destroyed: boolean
  destroy(): unknown
}

/** The action to take on an open connection when the plan changes. */
export type Verdict = 'keep' | 'drain' | 'close'

type Acquired<Lease> = Lease | ConnectFailure | Promise<Lease | ConnectFailure>

export interface Waiter<Lease> {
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

export class ConnectionPool<Lease extends object, Stream extends PoolStream> implements Watched {
  protected readonly limits: PoolLimits
  protected readonly health: EndpointHealth
  protected readonly owner: AddressOwner<Lease>
  protected readonly addresses = new Map<string, AddressConnections<Lease>>()
  /** The queue of waiting requests, oldest first. */
  protected readonly line = new Set<Waiter<Lease>>()
  /** True if a request has arrived since the last check. */
  protected wasUsed = false
  protected isClosed = false
  readonly #dialer: PoolDialer<Lease, Stream>
  readonly #circuit: PoolCircuit
  readonly #timers: TimerWheel
  /** Cache of `addresses` by endpoint, so that a request does not have to build an address string. */
  #byEndpoint = new WeakMap<Endpoint, AddressConnections<Lease>>()
  /** The underlying stream of each connection, for `update`. */
  readonly #streams = new WeakMap<AttemptConnection, Stream>()
  #key = ''
  #minConnections = 1

  constructor(dialer: PoolDialer<Lease, Stream>, options: PoolOptions = {}) {
    const { limits, timers = sharedTimers, circuit = unlimited, health = alwaysHealthy } = options
    this.#dialer = dialer
    this.#circuit = circuit
    this.#timers = timers
    this.limits = { ...poolLimits, ...limits }
    this.health = health
    this.owner = {
      clock: timers.clock,
      available: connection => {
        if (this.line.size > 0) this.#offer(connection)
      },
      draining: () => {
        if (this.line.size > 0) this.dialForWaiting()
      },
      stalled: endpoint => health.stalled(endpoint),
      silent: (address, isSilent) => health.silent(address, isSilent),
    }
  }

  /**
   * Returns a connection, or a stream of one, for the next attempt of a request; synchronously if one is ready. If the attempt ends while
   * it waits, the promise stays pending. `fresh`: the last attempt broke, so the stream must not have carried a request before.
   */
  acquire(attempts: RequestAttempts, fresh = false): Acquired<Lease> {
    const endpoint = this.pick(attempts, fresh)
    if ('reset' in endpoint) return this.#unlessReturned(attempts, endpoint)
    return this.take(endpoint, attempts, fresh) ?? this.#wait(endpoint, attempts)
  }

  protected pick(attempts: RequestAttempts, fresh: boolean): Endpoint | ConnectFailure {
    return this.#dialer.pick(attempts, fresh)
  }

  /** Fails a request for a timeout that it has not waited for itself, unless an endpoint turns out to be back. */
  #unlessReturned(attempts: RequestAttempts, failure: ConnectFailure): Acquired<Lease> {
    const { attemptId } = attempts
    if (failure.reset !== 'connection timeout' || attempts.routing?.hasReachableTarget) return failure
    return this.health.awaitReturn().then(isBack => (isBack && attempts.attemptId === attemptId ? this.acquire(attempts) : failure))
  }

  /**
   * Returns a connection, or a stream of one, that is ready now for a request to this endpoint. A TCP tunnel has no `attempts`. `first` is
   * tried before the endpoint's other connections.
   */
  protected take(
    endpoint: Endpoint,
    attempts: RequestAttempts | undefined,
    fresh: boolean,
    first?: PooledConnection<Lease>,
  ): Lease | undefined {
    this.wasUsed = true
    if (this.health.doubts(endpoint)) return undefined
    const address = this.groupOf(endpoint)
    for (let connection = first ?? address.choose(fresh); connection !== undefined; connection = address.choose(fresh)) {
      // Even the best connection has reported an unreachable app. A new one may lead to an instance whose app is up.
      if (connection.isAvoided && address.mayGrow) break
      if (connection.isQuiet) this.#wake()
      // A request cannot be recalled once it is sent, so it waits for a new connection, or for this one to respond.
      if (this.isInDoubt(connection, attempts === undefined)) {
        if (attempts !== undefined && address.dials.length === 0 && address.mayDial) this.dial(endpoint, true)
        break
      }
      const lease = this.lend(address, connection, fresh)
      if (lease === undefined) continue
      attempts?.connected(endpoint, attempts.attemptId, connection)
      if (address.requests >= address.growAt) this.dial(endpoint, true)
      return lease
    }
    return undefined
  }

  /** True if the network may be down. A tunnel may use a quiet connection, because it waits for its stream's acceptance. */
  protected isInDoubt(connection: PooledConnection<Lease>, isTunnel: boolean): boolean {
    return !isTunnel && connection.isQuiet
  }

  /** Begins a request that did not have to wait. */
  protected lend(address: AddressConnections<Lease>, connection: PooledConnection<Lease>, fresh: boolean): Lease | undefined {
    return address.lend(connection, fresh)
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
    if (this.isClosed) return poolClosed
    if (this.line.size >= this.limits.maxWaiting) return overflow
    const refused = this.#circuit.beginPending()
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
      this.line.add(waiter)
      attempts.cancelWait = () => this.#leave(waiter)
      this.#dialFor(waiter)
    })
  }

  /**
   * Opens a connection for a waiting request, unless one that is being opened will carry it too. If none may be opened, the request takes
   * any ready connection.
   */
  #dialFor(waiter: Waiter<Lease>): void {
    const address = this.groupOf(waiter.endpoint)
    // An extra dial (one that adds to existing connections) does not fall back to another endpoint. So a request waits for one only if the
    // address has an open connection, and is thus not likely to be dead.
    const hasRoom = ({ waiting, isExtra }: Dial) => waiting < address.expectedRequests && (!isExtra || address.isConnected)
    let dial: Dial | 'later' | ConnectFailure = address.dials.find(hasRoom) ?? 'later'
    waiter.hasJoined = dial !== 'later'
    if (dial === 'later' && address.mayDial) dial = this.dial(waiter.endpoint, false, waiter.attempts.hash)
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
  protected dial(endpoint: Endpoint, isExtra: boolean, hash?: number): Dial | 'later' | ConnectFailure {
    const address = this.groupOf(endpoint)
    const begun = this.#circuit.beginConnection()
    if (begun !== 'begun') {
      if (isExtra) address.extraFailed()
      return begun
    }
    const dial: Dial = { waiting: 0, isExtra }
    const key = this.#key
    address.dials.push(dial)
    address.recount()
    void this.#dialer.dial(endpoint, isExtra, hash).then(dialed => {
      address.dials.splice(address.dials.indexOf(dial), 1)
      const waiting = [...this.line].filter(waiter => waiter.dial === dial)
      if (!dialed.ok) this.#failed(address, dial, waiting, dialed.failure)
      // The server closed it right after the handshake.
      else if (dialed.stream.destroyed) this.#failed(address, dial, waiting, { reset: 'connection termination' })
      else if (this.isClosed) dialed.stream.destroy()
      else this.#opened(dialed.stream, dialed.endpoint, key, waiting)
    })
    return dial
  }

  #opened(stream: Stream, endpoint: Endpoint, key: string, waiting: Waiter<Lease>[]): void {
    for (const waiter of waiting) if (this.groupOf(waiter.endpoint) !== this.groupOf(endpoint)) this.#redirect(waiter, endpoint)
    // `#add` also offers the connection to the waiting requests.
    this.#add(stream, endpoint, key)
    // Some requests may still wait, because the connection carries fewer than expected or older requests were served first.
    for (const waiter of waiting) if (this.line.has(waiter)) this.#dialFor(waiter)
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
      const connection = this.health.doubts(waiter.endpoint) ? undefined : address.choose(false)
      if (connection !== undefined && this.serve(waiter, connection)) continue
      if (dial.isExtra) {
        this.dialAgain(waiter)
        continue
      }
      if (this.mayUseAnyConnection(failure)) this.#takeAny(waiter)
      if (this.line.has(waiter)) this.#resolve(waiter, waiter.hasJoined ? this.#unlessReturned(waiter.attempts, failure) : failure)
    }
    this.dialForWaiting()
  }

  /** True if a call may take an open connection to any endpoint after this failure, because a limit may have refused only the new one. */
  mayUseAnyConnection(failure: ConnectFailure): boolean {
    return failure === overflow
  }

  /** Opens a connection for a request that has waited in vain for an extra one. */
  protected dialAgain(waiter: Waiter<Lease>): void {
    this.#dialFor(waiter)
  }

  /** Starts again with a waiting request, so that another endpoint may be picked. */
  protected restart(waiter: Waiter<Lease>): void {
    this.#leave(waiter)
    waiter.resolve(this.acquire(waiter.attempts))
  }

  /** Offers a connection with room to the waiting requests, in order: to those that wait for its address, or for any connection. */
  #offer(connection: PooledConnection<Lease>): void {
    for (const waiter of this.line) {
      if (connection.state !== 'READY') return
      const isForIt = !connection.isAvoided && !connection.isSilent && this.groupOf(waiter.endpoint).all.has(connection)
      if (isForIt || waiter.dial === undefined) this.serve(waiter, connection)
    }
  }

  #takeAny(waiter: Waiter<Lease>): void {
    for (const address of this.groups()) {
      const connection = address.choose(false)
      if (connection === undefined || this.health.doubts(connection.endpoint)) continue
      if (this.serve(waiter, connection)) return
    }
  }

  #wake(): void {
    for (const { link } of this.#connections()) link?.wake()
  }

  /** Gives the connection to a waiting request. Returns false if the connection has just broken, or has yet to answer. */
  protected serve(waiter: Waiter<Lease>, connection: PooledConnection<Lease>): boolean {
    if (connection.isQuiet) return false
    const lease = this.groupOf(connection.endpoint).lend(connection, false)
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
    if (!this.line.delete(waiter)) return
    if (waiter.dial !== undefined) waiter.dial.waiting -= 1
    waiter.attempts.cancelWait = undefined
    this.#circuit.endPending()
  }

  /** Opens connections for requests that could not open one before. Call it when a connection has closed or the connection limit was raised. */
  dialForWaiting(): void {
    for (const waiter of this.line) if (waiter.dial === undefined) this.#dialFor(waiter)
  }

  /** Adds a connection that was opened with the current key, but for no request. */
  add(stream: Stream, endpoint: Endpoint): PooledConnection<Lease> | undefined {
    if (!this.isClosed && !stream.destroyed) return this.#add(stream, endpoint, this.#key)
    stream.destroy()
    return undefined
  }

  /** Adds a connection, and begins a request on it. */
  addAndTake(stream: Stream, endpoint: Endpoint): Lease | undefined {
    const connection = this.add(stream, endpoint)
    return connection && this.groupOf(endpoint).lend(connection, false)
  }

  /**
   * Sets the key that identifies the settings of new connections (leaf certificate, roots, server name). Connections that were opened with
   * another key are replaced; their in-flight requests continue.
   */
  setKey(key: string): void {
    this.#key = key
    for (const address of this.addresses.values()) address.setKey(key)
  }

  /** Sets the minimum number of multiplexed connections to each endpoint, for a server that spreads connections over several processes. */
  setMinConnections(count: number): void {
    this.#minConnections = count
    for (const group of this.groups()) this.resize(group)
  }

  /** Sets the number of connections that a group wants. */
  protected resize(group: AddressConnections<Lease>): void {
    group.setMinConnections(this.#minConnections)
  }

  /** Drains or closes the connections that a new plan no longer has. */
  update(verdict: (stream: Stream, endpoint: Endpoint) => Verdict): void {
    this.#byEndpoint = new WeakMap()
    for (const [name, address] of this.addresses) {
      for (const connection of address.connections) {
        const outcome = verdict(this.#streams.get(connection)!, connection.endpoint)
        if (outcome === 'close') connection.destroy()
        else if (outcome === 'drain') connection.drain()
      }
      if (address.isUnused) this.addresses.delete(name)
    }
  }

  close(): void {
    this.isClosed = true
    for (const waiter of this.line) this.#resolve(waiter, poolClosed)
    for (const connection of this.#connections()) connection.destroy()
  }

  /** Returns how many concurrent requests fit on the multiplexed connections to one address, with at most `maxStreams` on each. */
  capacity(maxStreams: number): number {
    let streams = maxStreams
    for (const { serverRequests } of this.addresses.values()) streams = Math.min(streams, serverRequests)
    return streams * this.limits.maxConnections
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
    return this.addresses.get(address)?.isHeard === true
  }

  /** True if a connection to an endpoint that `matches` accepts requests and answers its pings. */
  responds(matches: (endpoint: Endpoint) => boolean): boolean {
    return this.#connections().some(each => each.isMultiplexed && each.state === 'READY' && !each.isSilent && matches(each.endpoint))
  }

  check(nowMs: number): void {
    this.health.checked()
    // Spare connections are watched as closely as those in use, so that they are ready for a failover.
    if (this.wasUsed) this.#wake()
    if (!this.checkConnections(nowMs)) this.#timers.delete(this)
  }

  /** Returns false if the pool needs no further check until it gets a connection. */
  protected checkConnections(nowMs: number): boolean {
    this.wasUsed = false
    let isInUse = false
    for (const address of this.addresses.values()) {
      address.check(nowMs)
      for (const connection of address.connections) {
        if (connection.link === undefined) continue
        if (connection.link.isStalled && !this.health.isHealthy(connection.endpoint)) connection.destroy()
        // The connection may have been silent until now, so offer it to the waiting requests again.
        else if (this.line.size > 0 && !this.health.doubts(connection.endpoint)) this.#offer(connection)
      }
      isInUse ||= !address.isUnused
    }
    for (const { spareEndpoint } of this.groups()) if (spareEndpoint !== undefined && !this.isClosed) this.dial(spareEndpoint, true)
    return isInUse
  }

  #add(stream: Stream, endpoint: Endpoint, key: string): PooledConnection<Lease> {
    const address = this.groupOf(endpoint)
    const openedAtMs = this.#timers.clock.monotonicMs()
    const expiresAtMs = openedAtMs + this.limits.maxAgeMs * (1 - Math.random() * 0.2)
    const facts = { group: address, endpoint, key, openedAtMs, expiresAtMs, limits: this.limits }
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

  /** Returns the connections to an endpoint. */
  protected groupOf(endpoint: Endpoint): AddressConnections<Lease> {
    let address = this.#byEndpoint.get(endpoint)
    if (address !== undefined) return address
    const name = addressOf(endpoint)
    address = this.addresses.get(name)
    if (address === undefined) {
      this.addresses.set(name, (address = this.newGroup(name)))
      this.resize(address)
    }
    this.#byEndpoint.set(endpoint, address)
    return address
  }

  protected newGroup(address: string): AddressConnections<Lease> {
    return new AddressConnections(address, this.owner, this.limits)
  }

  protected groups(): AddressConnections<Lease>[] {
    return [...this.addresses.values()]
  }

  #connections(): PooledConnection<Lease>[] {
    return [...this.addresses.values()].flatMap(address => address.connections)
  }
}
