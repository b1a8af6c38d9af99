/**
 * The retry state of one request, the same for every protocol: how often it was sent, to which endpoint, by which hash, what it counts for at its
 * upstream, and how long it may take. The codec reports how an attempt ended; the answer is whether the request is sent again. Invariant: every
 * count that is begun at an upstream (requests, retry budget, load) is ended once, by `end`, however the request went.
 */
import type { Endpoint } from '../snapshot/snapshot.ts'
import { addressOf } from '../snapshot/snapshot.ts'
import type { Circuit } from './circuit.ts'
import { defaultRetryLimits, type RetryLimits } from '../routing/balance-settings.ts'
import type { Load } from './load.ts'
import type { Outlier } from './outlier.ts'
import type { Picker } from './picker.ts'
import type { PooledConnection } from './pooled-connection.ts'
import type { Affinity } from './request-hash.ts'
import type { RetryBudget } from './retry-budget.ts'

export const attemptLimits = {
  /** Retries if the server did not process the request. A route may allow more, but not fewer. */
  refused: 2,
  /** Times that a request is sent to another endpoint because no app was reached, or because its connection ends (GOAWAY). */
  failovers: 8,
} as const

/**
 * How an attempt ended that gave no response to forward. `broken`: its stream ended before a response. `timeout`: the time of one attempt is up.
 * `status`: the response has a status that the route retries. `grpc-status`: the same of a gRPC status. `refused`: the server did not process it
 * (REFUSED_STREAM). `draining`: the same, because its whole connection ends.
 */
export type AttemptEnd = 'broken' | 'timeout' | 'status' | 'grpc-status' | 'refused' | 'draining'

/** How a request ended, as far as its upstream is concerned. */
export interface AttemptOutcome {
  status: number
  source: 'downstream' | 'upstream' | 'internal' | 'app'
  /** Of a gRPC response; -1 where there is none. */
  grpcStatus: number
}

/** A limit on the time of a request: for its response, for one attempt, or for silence. */
export type TimeLimit = 'request' | 'attempt' | 'idle'

/** What the requests of one upstream share. */
export interface UpstreamShare {
  readonly circuit: Circuit
  readonly budget: RetryBudget
  readonly outlier: Outlier
  readonly retries: Readonly<Record<'ok' | 'failed' | 'over-budget', { count: number }>>
  readonly plan: { readonly picker: Picker; readonly retry: RetryLimits }
  /** The sidecar at this endpoint could not reach its app. */
  unreached(endpoint: Endpoint, isFirstReport: boolean): void
  /** The endpoint answered with a server error, or broke off. */
  erred(endpoint: Endpoint, connection: PooledConnection | undefined): void
}

const noneTried: ReadonlySet<string> = new Set()

/** The requests of an HTTP/1.1 connection share one object. */
export class RequestAttempts implements Affinity {
  /** Leads equal requests to the same endpoint, if the load-balancing policy of the upstream hashes requests. */
  hash: number | undefined
  setCookie = ''
  /** Differs for every attempt, so that a late result is not assigned to the next attempt. */
  attemptId = 0
  /** The last attempt reached no app: the next one goes to another endpoint or target. */
  isFailover = false
  /** Ends the wait for a connection that this attempt no longer needs. */
  cancelWait: (() => void) | undefined
  /** From the end of the request to the end of the response; 0 is no limit. If undefined, the codec's default limits only the wait for the response to begin. */
  timeoutMs: number | undefined
  /** Without a byte in either direction; 0 is no limit, undefined the default (`idleLimitMs`). */
  idleTimeoutMs: number | undefined
  /** Set if the request is routed: whether a new attempt would go to an endpoint that is not suspected. */
  routing: { readonly hasReachableTarget: boolean } | undefined
  private route: RetryLimits | undefined
  private upstream: UpstreamShare | undefined
  /** Where the attempt went; undefined while it has no connection. */
  endpoint: Endpoint | undefined
  private connection: PooledConnection | undefined
  private load: Load | undefined
  /** The attempt has a connection and has not ended. */
  private isConnected = false
  private begunMs = 0
  /** When the timeout of the request is reached; 0 is never. */
  private endsMs = 0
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
    this.isFailover = false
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

  /** The attempt of that id has a connection to this endpoint. */
  connected(endpoint: Endpoint, attemptId: number, connection?: PooledConnection): void {
    if (attemptId !== this.attemptId) return
    this.endpoint = endpoint
    this.connection = connection
    this.isConnected = true
    this.isFailover = false
    const loads = this.upstream?.plan.picker.loads
    if (loads === undefined) return
    this.load = loads.of(endpoint)
    this.load?.begin()
    this.begunMs = performance.now()
  }

  /** The address that the last attempt went to: the next one prefers another. */
  get tried(): ReadonlySet<string> {
    return this.endpoint === undefined ? noneTried : new Set([addressOf(this.endpoint)])
  }

  /** The connection of the attempt has stalled, and there is another way. */
  get isStranded(): boolean {
    return this.isConnected && this.connection?.link?.isStalled === true && this.routing?.hasReachableTarget === true
  }

  /** Statuses (4xx, 5xx) that are retried. */
  get statuses(): readonly number[] {
    return this.policy.statuses
  }

  get grpcStatuses(): readonly number[] {
    return this.policy.grpcStatuses
  }

  /**
   * Whether the request is sent again after an attempt that ended so. `isSafe`: that can do nothing twice, because nothing of it was sent, or it
   * is idempotent and has no body. `isWhole`: all of it can still be sent.
   */
  retryAfter(end: AttemptEnd, isSafe: boolean, isWhole: boolean): boolean {
    if (end === 'draining') return isWhole && this.failover()
    if (end === 'broken' && isSafe && this.wasRetriedOnDeadConnection()) return this.failover()
    // The server did not process a refused request. A route that retries gRPC statuses is for calls, which are never idempotent by their method.
    const allowed = end === 'refused' || end === 'grpc-status' ? isWhole : isSafe
    const most = end === 'refused' ? Math.max(attemptLimits.refused, this.policy.retries) : this.policy.retries
    if (!allowed || this.retries >= most || !this.charge(end)) return false
    this.retries += 1
    this.retriedAtMs = end === 'broken' ? (this.connection?.nowMs() ?? -Infinity) : -Infinity
    // A broken stream is no error of the endpoint: the server may have closed it because it was idle.
    this.endAttempt(true, end !== 'broken' && end !== 'refused')
    return true
  }

  /**
   * The sidecar at the endpoint could not reach its app, so nothing was processed. True: the request goes to another endpoint, whatever its method,
   * and `isFailover` is set. `isFirstReport`: the connection had not reported it lately.
   */
  failoverAfterUnreached(isFirstReport: boolean, isWhole: boolean): boolean {
    if (this.endpoint !== undefined) this.upstream?.unreached(this.endpoint, isFirstReport)
    if (!isWhole || !this.failover()) return false
    this.isFailover = true
    return true
  }

  /** The request was sent whole: until when to wait for the response, or for this attempt; 0 is never. */
  startTimeout(defaultMs: number, nowMs: number): number {
    const { timeoutMs = defaultMs } = this
    this.endsMs = timeoutMs === 0 ? 0 : nowMs + timeoutMs
    return this.attemptEndsMs(nowMs)
  }

  /** Call it once the response has begun and the request was sent whole. Returns when the response must be complete; 0 is never. */
  responseEndsMs(): number {
    if (this.timeoutMs === undefined) this.endsMs = 0
    return this.endsMs
  }

  /** Until when an attempt that begins now may be without a response; 0 is never. */
  attemptEndsMs(nowMs: number): number {
    const { perTryMs } = this.policy
    if (perTryMs === 0) return this.endsMs
    return this.endsMs === 0 ? nowMs + perTryMs : Math.min(nowMs + perTryMs, this.endsMs)
  }

  /**
   * How long nothing may move in either direction; 0 is no limit. Without a setting of its own a request may be silent, as event streams are; the default
   * holds only while it `stalls`: the client has not sent all of it, or one side does not take what is there for it.
   */
  idleLimitMs(defaultMs: number, stalls: boolean): number {
    return this.idleTimeoutMs ?? (stalls ? defaultMs : 0)
  }

  /** True if attempts have a time limit of their own, and that of the whole request is not reached. */
  hasTimeLeft(nowMs: number): boolean {
    return this.policy.perTryMs > 0 && (this.endsMs === 0 || nowMs < this.endsMs)
  }

  /** Which limit has ended a request that took too long, and how long that is. The defaults are those of the codec. */
  limitReached(nowMs: number, defaultMs: number, defaultIdleMs: number): { limit: TimeLimit; ms: number } {
    if (this.endsMs !== 0 && nowMs >= this.endsMs) return { limit: 'request', ms: this.timeoutMs ?? defaultMs }
    const { perTryMs } = this.policy
    const idleMs = this.idleTimeoutMs || defaultIdleMs
    return perTryMs > 0 && perTryMs <= idleMs ? { limit: 'attempt', ms: perTryMs } : { limit: 'idle', ms: idleMs }
  }

  /** The request has ended, or leaves this upstream for another one. */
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
      upstream.outlier.answered(endpoint!)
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
   * Reserves retry budget. The first retry after a broken connection is not charged: when a gateway dies, all its requests retry at once. A
   * refused request costs its server next to nothing.
   */
  private charge(end: AttemptEnd): boolean {
    if (this.upstream === undefined || this.isCharged) return true
    if (end === 'refused' || (end === 'broken' && !this.isRetrying)) return true
    const { budget, circuit, retries } = this.upstream
    this.isCharged = budget.begin(circuit.requests)
    if (!this.isCharged) retries['over-budget'].count += 1
    return this.isCharged
  }

  /** A dying instance closes all its connections, but a busy proxy may send a retry on one before it has noticed that. */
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
    if (this.load !== undefined) {
      const now = performance.now()
      this.load.end(now - this.begunMs, failed, now)
      this.load = undefined
    }
    if (erred && this.isConnected) upstream.erred(this.endpoint!, this.connection)
    this.isConnected = false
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
