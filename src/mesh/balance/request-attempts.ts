/**
 * The retry state of one request, for every protocol: its attempts, its endpoint, its hash, its timeouts, and the upstream's counters that
 * it holds. The codec reports how an attempt ended, and this class decides whether the request is retried. Invariant: `end` releases each
 * of those counters (requests, retry budget, load) exactly once, whatever the outcome of the request.
 */
import type { Endpoint } from '../snapshot/snapshot.ts'
import { addressOf } from '../snapshot/snapshot.ts'
import type { Circuit } from './circuit.ts'
import { defaultRetryLimits, type OutlierLimits, type RetryLimits } from '../routing/balance-settings.ts'
import type { Load } from './load.ts'
import type { Picker } from './picker.ts'
import type { Affinity } from './request-hash.ts'
import type { RetryBudget } from './retry-budget.ts'

export const attemptLimits = {
  /** Number of retries for a request that the server refused without processing it. A route may allow more, but not fewer. */
  refused: 2,
  /** Maximum number of times that a request moves to another endpoint because no app was reached, or because its connection drains (GOAWAY). */
  failovers: 8,
} as const

/** How long a shared app may take to begin its response. It equals the drain time of a hot restart, so an upgrade cuts no such call. */
export const longWaitMs = 600_000

/**
 * The ways in which an attempt can end without a response to forward:
 * - `broken`: the stream ended before a response.
 * - `timeout`: the per-try timeout passed.
 * - `status`, `grpc-status`: the response has an HTTP or gRPC status that the route retries.
 * - `refused`: the server did not process the request (REFUSED_STREAM).
 * - `draining`: the server did not process the request, because it is closing the whole connection.
 */
export type AttemptEnd = 'broken' | 'timeout' | 'status' | 'grpc-status' | 'refused' | 'draining'

/** How a request ended, as far as its upstream is concerned. */
export interface AttemptOutcome {
  status: number
  source: 'downstream' | 'upstream' | 'internal' | 'app'
  /** Status of a gRPC response; -1 if there is none. */
  grpcStatus: number
}

/** The timeouts of a request: for the whole request, for one attempt, and for inactivity. */
export type TimeLimit = 'request' | 'attempt' | 'idle'

/** The connection of an attempt. proxy/upstream/pooled-connection.ts describes its members. */
export interface AttemptConnection {
  readonly endpoint: Endpoint
  readonly state: 'READY' | 'BUSY' | 'DRAINING' | 'CLOSED'
  readonly link: { readonly isStalled: boolean } | undefined
  readonly isMultiplexed: boolean
  /** True if the server is an isthmus proxy. */
  readonly own: boolean
  /** True if the reset of a request means that the server has refused it, for a limit or a revocation, and not that anything is broken. */
  readonly resetsToRefuse: boolean
  readonly isFenceable: boolean
  readonly openedAtMs: number
  readonly silentForMs: number
  failures: number
  unrepeatable: number
  nowMs(): number
  erred(limits: OutlierLimits, instances: number): boolean
}

/** The state that all requests to one upstream have in common. */
export interface UpstreamShare {
  readonly circuit: Circuit
  readonly budget: RetryBudget
  /** Set if the proxy chooses among the instances behind a peer's gateways. */
  readonly instances?: { readonly picker: Picker } | undefined
  readonly retries: Readonly<Record<'ok' | 'failed' | 'over-budget', { count: number }>>
  readonly plan: { readonly picker: Picker; readonly retry: RetryLimits }
  /** The endpoint has completed a request without a server error. */
  answered(endpoint: Endpoint): void
  /** The sidecar at this endpoint could not reach its app. */
  unreached(endpoint: Endpoint, isFirstReport: boolean): void
  /** The endpoint responded with a server error, or aborted the request. */
  erred(endpoint: Endpoint, connection: AttemptConnection | undefined): void
}

const noneTried: ReadonlySet<string> = new Set()

/** The requests of an HTTP/1.1 connection reuse one instance of this class. */
export class RequestAttempts implements Affinity {
  /** The request's hash, if the upstream has a hashing load-balancing policy. Equal hashes go to the same endpoint. */
  hash: number | undefined
  setCookie = ''
  /** Differs for every attempt, so that a late result is not assigned to the next attempt. */
  attemptId = 0
  /** True if the last attempt reached no app, so that the next attempt goes to another endpoint or target. */
  isFailover = false
  /** Ends the wait for a connection that this attempt no longer needs. */
  cancelWait: (() => void) | undefined
  /**
   * Request timeout, from the end of the request to the end of the response; 0 means none. If it is undefined, the codec's default applies,
   * and limits only the wait for the response to begin.
   */
  timeoutMs: number | undefined
  /** Lets `extendWait` prolong the codec's default timeout. */
  waitsLong = false
  /** Longest time without a byte in either direction. 0 means no limit; undefined selects the default (`idleLimitMs`). */
  idleTimeoutMs: number | undefined
  /**
   * Set if the request is routed. `hasReachableTarget` is true if a new attempt would go to an endpoint that is not suspected of failing.
   */
  routing: { readonly hasReachableTarget: boolean } | undefined
  private route: RetryLimits | undefined
  private upstream: UpstreamShare | undefined
  /** Endpoint of the attempt; undefined while it has no connection. */
  endpoint: Endpoint | undefined
  connection: AttemptConnection | undefined
  /** The attempt has a connection and has not ended. */
  isConnected = false
  /** The client has sent the whole request, so a response is due. */
  isComplete = false
  private load: Load | undefined
  private instanceLoad: Load | undefined
  private isUnrepeatable = false
  private begunMs = 0
  /** Deadline of the request; 0 means none. */
  private endsMs = 0
  private isExtended = false
  private retries = 0
  /** When the last attempt broke, by the clock of the pool. */
  private retriedAtMs = -Infinity
  private failovers = 0
  private isAdmitted = false
  private isRetrying = false
  private isCharged = false

  /** Begins a new request. `route` has the retry limits of its route, which replace those of the upstream. */
  begin(route?: RetryLimits): void {
    this.route = route
    this.retries = this.failovers = this.endsMs = 0
    this.timeoutMs = this.idleTimeoutMs = undefined
    this.isFailover = this.waitsLong = this.isExtended = this.isComplete = false
    this.attemptId += 1
  }

  /** Assigns the request to an upstream. Returns false if the upstream's limit of concurrent requests is reached. */
  enter(upstream: UpstreamShare): boolean {
    this.upstream = upstream
    this.attemptId += 1
    this.isFailover = false
    this.hash = undefined
    if (this.setCookie !== '') this.setCookie = ''
    this.isAdmitted = upstream.circuit.beginRequest()
    return this.isAdmitted
  }

  /** Records that the attempt `attemptId` has a connection to this endpoint. Ignored if the attempt is no longer the current one. */
  connected(endpoint: Endpoint, attemptId: number, connection?: AttemptConnection): void {
    if (attemptId !== this.attemptId) return
    this.endpoint = endpoint
    this.connection = connection
    this.isConnected = true
    this.isFailover = false
    this.load = this.upstream?.plan.picker.loads?.of(endpoint)
    this.instanceLoad = endpoint.keyed && this.upstream?.instances?.picker.loads?.of(endpoint.keyed.instance)
    if (this.load === undefined && this.instanceLoad === undefined) return
    this.load?.begin()
    this.instanceLoad?.begin()
    this.begunMs = performance.now()
  }

  /** The addresses of the endpoint and the instance that the last attempt went to. The next attempt prefers others. */
  get tried(): ReadonlySet<string> {
    const { endpoint } = this
    return endpoint === undefined ? noneTried : new Set([addressOf(endpoint), addressOf(endpoint.keyed?.instance ?? endpoint)])
  }

  /** True if the attempt's connection has stalled, and a new attempt could reach another endpoint. */
  get isStranded(): boolean {
    return this.isConnected && this.connection?.link?.isStalled === true && this.routing?.hasReachableTarget === true
  }

  /**
   * Call this when the body exceeds the replay buffer. Returns true if it must be buffered anyway, because nothing arrives on the
   * connection. Flow control bounds the buffer, since no window is granted meanwhile. After false, the caller must discard the buffer.
   */
  keepsLargeBody(): boolean {
    const { connection } = this
    if (!this.isConnected || connection?.isFenceable !== true || this.isUnrepeatable) return false
    if (connection.silentForMs > 0) return true
    this.isUnrepeatable = true
    connection.unrepeatable += 1
    return false
  }

  /** Statuses (4xx, 5xx) that are retried. */
  get statuses(): readonly number[] {
    return this.policy.statuses
  }

  get grpcStatuses(): readonly number[] {
    return this.policy.grpcStatuses
  }

  /**
   * Decides whether the request is retried after an attempt that ended with `end`. `isSafe`: a retry cannot repeat a side effect, because
   * nothing was sent yet, or the request is idempotent and has no body. `isWhole`: the whole request can still be sent.
   */
  retryAfter(end: AttemptEnd, isSafe: boolean, isWhole: boolean): boolean {
    if (end === 'draining') return isWhole && this.failover()
    if (end === 'broken' && isSafe && this.wasRetriedOnDeadConnection()) return this.failover()
    // Two cases do not need `isSafe`. A refused request was not processed. A gRPC call never has an idempotent method, so a route that
    // retries gRPC statuses would otherwise never retry.
    const allowed = end === 'refused' || end === 'grpc-status' ? isWhole : isSafe
    const most = end === 'refused' ? Math.max(attemptLimits.refused, this.policy.retries) : this.policy.retries
    if (!allowed || this.retries >= most || !this.charge(end)) return false
    this.retries += 1
    this.retriedAtMs = end === 'broken' ? (this.connection?.nowMs() ?? -Infinity) : -Infinity
    // A broken stream does not count as an error of the endpoint, because the server may have closed the stream for being idle.
    this.endAttempt(true, end !== 'broken' && end !== 'refused')
    return true
  }

  /**
   * Call this when the endpoint's sidecar could not reach its app, so nothing was processed. Returns true and sets `isFailover` if the
   * request goes to another endpoint, whatever its method. `isFirstReport`: the connection had not reported this recently.
   */
  failoverAfterUnreached(isFirstReport: boolean, isWhole: boolean): boolean {
    if (this.endpoint !== undefined) this.upstream?.unreached(this.endpoint, isFirstReport)
    if (!isWhole || !this.failover()) return false
    this.isFailover = true
    return true
  }

  /** Starts the request timeout; call it once the whole request was sent. Returns the deadline of this attempt, or 0 for none. */
  startTimeout(defaultMs: number, nowMs: number): number {
    const { timeoutMs = defaultMs } = this
    this.isComplete = true
    this.endsMs = timeoutMs === 0 ? 0 : nowMs + timeoutMs
    return this.attemptEndsMs(nowMs)
  }

  /**
   * Call this when a deadline has passed. Returns a later deadline if the request may wait for `longWaitMs`, and otherwise 0. The wait is
   * extended only if the next proxy still answers pings, so that a call to a dead partner fails after `defaultMs`.
   */
  extendWait(defaultMs: number, nowMs: number): number {
    if (!this.waitsLong || this.isExtended || this.timeoutMs !== undefined || this.endsMs === 0 || nowMs < this.endsMs) return 0
    if (this.routing !== undefined) {
      const link = this.connection?.link
      if (!this.isConnected || (link ? link.isStalled : !this.routing.hasReachableTarget)) return 0
    }
    this.isExtended = true
    this.endsMs += longWaitMs - defaultMs
    return this.attemptEndsMs(nowMs)
  }

  /**
   * Call this once the response has begun and the whole request was sent. Returns the deadline for the end of the response, or 0 for none.
   */
  responseEndsMs(): number {
    if (this.timeoutMs === undefined) this.endsMs = 0
    return this.endsMs
  }

  /** Returns the deadline for the response to an attempt that begins now, or 0 for none. */
  attemptEndsMs(nowMs: number): number {
    const { perTryMs } = this.policy
    if (perTryMs === 0) return this.endsMs
    return this.endsMs === 0 ? nowMs + perTryMs : Math.min(nowMs + perTryMs, this.endsMs)
  }

  /**
   * Returns the idle timeout, or 0 for none. Without a configured one, a request may be idle, as event streams are. The default applies
   * only while the request `stalls`: the client has not sent all of it, or one side does not read the data that waits for it.
   */
  idleLimitMs(defaultMs: number, stalls: boolean): number {
    return this.idleTimeoutMs ?? (stalls ? defaultMs : 0)
  }

  /** True if a per-try timeout is set, and the deadline of the whole request has not passed. */
  hasTimeLeft(nowMs: number): boolean {
    return this.policy.perTryMs > 0 && (this.endsMs === 0 || nowMs < this.endsMs)
  }

  /** Returns which timeout has ended a request, and its duration. The caller passes the codec's defaults. */
  limitReached(nowMs: number, defaultMs: number, defaultIdleMs: number): { limit: TimeLimit; ms: number } {
    if (this.endsMs !== 0 && nowMs >= this.endsMs)
      return { limit: 'request', ms: this.timeoutMs ?? (this.isExtended ? longWaitMs : defaultMs) }
    const { perTryMs } = this.policy
    const idleMs = this.idleTimeoutMs || defaultIdleMs
    return perTryMs > 0 && perTryMs <= idleMs ? { limit: 'attempt', ms: perTryMs } : { limit: 'idle', ms: idleMs }
  }

  /** Releases the upstream's counters. Call it when the request has ended, or moves to another upstream. */
  end({ status, source, grpcStatus }: AttemptOutcome): void {
    const upstream = this.upstream
    if (upstream === undefined) {
      this.leave()
      return
    }
    this.upstream = undefined
    const failed = source === 'upstream' || (source === 'app' && ((status >= 500 && status < 600) || isServerError(grpcStatus)))
    const endpoint = this.endpoint
    if (this.isConnected && source === 'app' && !failed) {
      upstream.answered(endpoint!)
      if (this.connection !== undefined) this.connection.failures = 0
    }
    this.settle(upstream, failed, failed)
    this.endpoint = this.connection = undefined
    if (this.isRetrying) {
      this.isRetrying = false
      upstream.retries[failed ? 'failed' : 'ok'].count += 1
    }
    if (this.isCharged) {
      this.isCharged = false
      upstream.budget.end()
    }
    this.leave()
    if (!this.isAdmitted) return
    this.isAdmitted = false
    upstream.circuit.endRequest()
  }

  private get policy(): RetryLimits {
    return this.route ?? this.upstream?.plan.retry ?? defaultRetryLimits
  }

  /**
   * Reserves retry budget, and returns false if none is left. Two kinds of retries need no budget: the first retry after a broken
   * connection, because all requests through a gateway retry at once when it dies; and the retry of a refused request, which has cost the
   * server next to nothing.
   */
  private charge(end: AttemptEnd): boolean {
    if (this.upstream === undefined || this.isCharged) return true
    if (end === 'refused' || (end === 'broken' && !this.isRetrying)) return true
    const { budget, circuit, retries } = this.upstream
    this.isCharged = budget.begin(circuit.requests)
    if (!this.isCharged) retries['over-budget'].count += 1
    return this.isCharged
  }

  /**
   * True if the retry was sent on a connection that predates the previous failure and is now closed too. A dying instance closes all its
   * connections, but a busy proxy may send a retry on one of them before it notices.
   */
  private wasRetriedOnDeadConnection(): boolean {
    const { connection } = this
    return this.retries > 0 && connection?.state === 'CLOSED' && connection.isMultiplexed && connection.openedAtMs < this.retriedAtMs
  }

  private failover(): boolean {
    if (this.failovers >= attemptLimits.failovers) return false
    this.failovers += 1
    this.endAttempt(true, false)
    return true
  }

  private endAttempt(failed: boolean, erred: boolean): void {
    const upstream = this.upstream
    if (upstream !== undefined) {
      if (this.isRetrying) upstream.retries.failed.count += 1
      this.isRetrying = true
      this.settle(upstream, failed, erred)
    }
    this.leave()
  }

  private settle(upstream: UpstreamShare, failed: boolean, erred: boolean): void {
    if (this.load !== undefined || this.instanceLoad !== undefined) {
      const now = performance.now()
      this.load?.end(now - this.begunMs, failed, now)
      this.instanceLoad?.end(now - this.begunMs, failed, now)
      this.load = this.instanceLoad = undefined
    }
    if (erred && this.isConnected) upstream.erred(this.endpoint!, this.connection)
    if (this.isUnrepeatable) this.connection!.unrepeatable -= 1
    this.isConnected = this.isUnrepeatable = false
  }

  /** Makes late results of this attempt invalid, and cancels its wait for a connection. */
  private leave(): void {
    this.attemptId += 1
    if (this.cancelWait !== undefined) this.cancelWait()
  }
}

/** gRPC statuses that stand for a 5xx: unknown, deadline exceeded, unimplemented, internal, unavailable, data loss. */
export function isServerError(grpcStatus: number): boolean {
  return grpcStatus === 2 || grpcStatus === 4 || (grpcStatus >= 12 && grpcStatus <= 15)
}
