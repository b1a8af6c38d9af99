/**
 * The attempts of one request, for every protocol: its endpoint, its hash, its timeouts, and the upstream's counters that it holds. The codec
 * reports how an attempt ended. This class classifies it once (call-result.ts), and decides whether the request is retried. Invariant: `end`
 * releases each of those counters (requests, retry budget, load) exactly once, whatever the outcome of the request.
 */
import { limitHeader, retriesHeader } from '../config/header-names.ts'
import type { Endpoint } from '../snapshot/snapshot.ts'
import { addressOf } from '../snapshot/snapshot.ts'
import { isLimit, isOutage, isServerFault, resultOfStatus, type CallResult } from './call-result.ts'
import type { Circuit } from './circuit.ts'
import { defaultRetryLimits, type OutlierLimits, type RetryLimits } from '../routing/balance-settings.ts'
import type { Load } from './load.ts'
import type { Picker } from './picker.ts'
import type { Affinity } from './request-hash.ts'
import type { RetryBudget } from './retry-budget.ts'
import type { Silence } from './silence.ts'

export const attemptLimits = {
  /** Number of retries for a request that the server refused without processing it. A route may allow more, but not fewer. */
  refused: 2,
  /** Maximum number of times that a request moves to another endpoint because no app was reached, or because its connection drains (GOAWAY). */
  failovers: 8,
} as const

/** How long a shared app may take to begin its response. It equals the drain time of a hot restart, so an upgrade cuts no such call. */
export const longWaitMs = 600_000

/** A response without a length is a stream. It has succeeded once it has lasted this long, however it ends. */
export const streamMs = 5000

/** After such a wait, a 504 may come from the default timeout of the next proxy, which also cuts long polls. */
const defaultTimeoutsFromMs = 10_000

/**
 * The ways in which an attempt can end without a response to forward:
 * - `broken`: the stream ended before a response.
 * - `timeout`: the per-try timeout passed.
 * - `status`: the response has an HTTP or gRPC status that the route may retry, or fails a trial.
 * - `refused`: the server did not process the request (REFUSED_STREAM).
 * - `draining`: the server did not process the request, because it is closing the whole connection.
 */
export type AttemptEnd = 'broken' | 'timeout' | 'status' | 'refused' | 'draining'

/** How a request ended, as far as its upstream is concerned. */
export interface AttemptOutcome {
  source: 'downstream' | 'upstream' | 'internal' | 'app'
  reason: string
  /** Status of a gRPC response; -1 if there is none. */
  grpcStatus: number
}

/** The head of a final response, of HTTP/1.1 or HTTP/2. */
export interface AttemptResponse {
  readonly status: number
  get(name: string): string | undefined
  remove(name: string): void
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

export type EndedAttempt = Pick<RequestAttempts, 'endpoint' | 'connection' | 'hash' | 'respondedMs'>

/** The state that all requests to one upstream have in common. */
export interface UpstreamShare {
  readonly circuit: Circuit
  readonly budget: RetryBudget
  /** Set if the proxy chooses among the instances behind a peer's gateways. */
  readonly instances?: { readonly picker: Picker } | undefined
  readonly retries: Readonly<Record<'ok' | 'failed' | 'over-budget', { count: number }>>
  readonly plan: { readonly picker: Picker; readonly retry: RetryLimits; readonly resource: { readonly protocol: string } }
  /** The number of healthy instances that are not ejected. */
  readonly usableInstances: number
  /** Returns the record of when the endpoint's instance has responded. */
  silenceOf(endpoint: Endpoint): Pick<Silence, 'responded' | 'unanswered'>
  /** The sidecar at this endpoint could not reach its app. */
  unreached(endpoint: Endpoint, isFirstReport: boolean): void
  /** Takes the result of an attempt. Returns false if it says nothing about the target, because only its instance is at fault. */
  ended(attempt: EndedAttempt, result: CallResult): boolean
}

/** The choice of targets for a request that is routed. */
export interface AttemptRouting {
  /** True if a new attempt would go to an endpoint that is not suspected of failing. */
  readonly hasReachableTarget: boolean
  /** True if the request may go to a further target whose calls succeed. */
  readonly hasWorkingTarget: boolean
  /** Takes the result of an attempt at the current target. */
  ended(result: CallResult): void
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
  /** True if the next attempt goes to a further working target. */
  leavesTarget = false
  /** Set if the attempt tests a target that calls have left, and is repeated at a working one after an outage. */
  isTrial = false
  /** When the attempt began, and when its response began or it ended without one. */
  begunMs = 0
  respondedMs = 0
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
  routing: AttemptRouting | undefined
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
  private connectedMs = 0
  private response: AttemptResponse | undefined
  /** The result that the head of `response` shows, and its gRPC status or -1. */
  private headResult: CallResult = 'good'
  private grpcStatus = -1
  /** Deadline of the request; 0 means none. */
  private endsMs = 0
  private isExtended = false
  private retries = 0
  /** The retries that later proxies have reported. */
  private innerRetries = 0
  /** The endpoints of the current target at which attempts have failed, the last one at the end. */
  private failedAt: Endpoint[] | undefined
  /** When the last attempt broke, by the clock of the pool. */
  private retriedAtMs = -Infinity
  private failovers = 0
  private isAdmitted = false
  private isRetrying = false
  /** The retry budget that the request has charged. It stays charged if the request moves to another target. */
  private budget: RetryBudget | undefined

  /** Begins a new request. `route` has the retry limits of its route, which replace those of the upstream. */
  begin(route?: RetryLimits, startedMs = 0): void {
    this.route = route
    this.begunMs = startedMs
    this.retries = this.innerRetries = this.failovers = this.endsMs = 0
    this.timeoutMs = this.idleTimeoutMs = undefined
    this.isFailover = this.leavesTarget = this.isTrial = this.waitsLong = this.isExtended = this.isComplete = false
    this.attemptId += 1
  }

  /**
   * Assigns the request to an upstream, or moves it there between two attempts. Returns false if the upstream's limit of concurrent
   * requests is reached.
   */
  enter(upstream: UpstreamShare): boolean {
    this.release()
    this.upstream = upstream
    this.isFailover = this.isTrial = false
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
    this.connectedMs = performance.now()
  }

  /** The addresses of the endpoints and instances that the next attempt avoids. Once all were tried, it avoids only the last. */
  get tried(): ReadonlySet<string> {
    if (this.failedAt === undefined) return noneTried
    const avoided = this.failedAt.length < (this.upstream?.usableInstances ?? 0) ? this.failedAt : this.failedAt.slice(-1)
    return new Set(avoided.flatMap(endpoint => [addressOf(endpoint), addressOf(endpoint.keyed?.instance ?? endpoint)]))
  }

  /** The value of `retriesHeader` for a failed request. */
  get repeats(): number {
    return this.retries + this.innerRetries
  }

  /** True if the route retries requests that have reached an app, so that their bodies must be buffered for any server. */
  get hasConditions(): boolean {
    const { statuses, grpcStatuses, onNoResponse } = this.policy
    return statuses.length > 0 || grpcStatuses.length > 0 || onNoResponse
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

  /**
   * Records the head of a final response, which must stay valid until the attempt ends. Returns true if the caller must ask `retryAfter`
   * before it forwards the response.
   */
  responded(head: AttemptResponse): boolean {
    const { upstream, endpoint } = this
    if (upstream === undefined || !this.isConnected) return false
    this.response = head
    this.respondedMs = performance.now()
    // A gRPC call that fails before its first message has its status in the head.
    this.grpcStatus = upstream.plan.resource.protocol === 'http' ? -1 : Number(head.get('grpc-status') ?? -1)
    const isFailure = head.status >= 400 || this.grpcStatus > 0
    const result = (this.headResult = isFailure ? this.readFailure(head) : 'good')
    // A proxy's refusal or timeout does not show that its app responds.
    if (result !== 'unanswered' && result !== 'denied' && !isLimit(result)) upstream.silenceOf(endpoint!).responded(this.respondedMs)
    return isFailure && (this.isListed || this.isTrial)
  }

  private readFailure(head: AttemptResponse): CallResult {
    if (this.connection?.own !== true) head.remove(limitHeader)
    this.innerRetries += Math.max(0, Number.parseInt(head.get(retriesHeader) ?? '', 10) || 0)
    head.remove(retriesHeader)
    const result = resultOfStatus(head.status, this.grpcStatus)
    return result === 'unavailable' && head.get(limitHeader) !== undefined ? 'overloaded' : result
  }

  private get isListed(): boolean {
    const { statuses, grpcStatuses } = this.policy
    return statuses.includes(this.response!.status) || grpcStatuses.includes(this.grpcStatus)
  }

  /**
   * Decides whether the request is retried after an attempt that ended with `end`. `isSafe`: a retry cannot repeat a side effect, because
   * nothing was sent yet, or the request is idempotent and has no body. `isWhole`: the whole request can still be sent.
   */
  retryAfter(end: AttemptEnd, isSafe: boolean, isWhole: boolean): boolean {
    if (end === 'draining') return isWhole && this.failover()
    if (end === 'refused') return isWhole && this.retries < Math.max(attemptLimits.refused, this.policy.retries) && this.retry('unknown')
    if (end === 'broken' && isSafe && this.wasRetriedOnDeadConnection()) return this.failover()
    const result = end === 'status' ? this.headResult : end === 'timeout' ? 'unanswered' : this.resultOfReset
    if (this.isTrial && isSafe && isOutage(result) && this.routing!.hasWorkingTarget) {
      this.endAttempt(result)
      this.isTrial = false
      this.leavesTarget = true
      return true
    }
    const isNamed = end === 'status' ? this.isListed : this.policy.onNoResponse
    if (isNamed ? !isWhole : end === 'status' || !isSafe) return false
    // The server may have closed the stream for being idle. So the automatic retry of a broken one stays at its target, and blames nobody.
    const isAutomatic = end === 'broken' && !isNamed
    const isSpent = this.repeats >= this.policy.retries
    // The retries of later proxies cannot reach another target, so they do not use up the first retry that does.
    const wantsTarget = isSpent ? this.retries === 0 && this.innerRetries > 0 : !this.hasUntriedInstance
    const leavesTarget = wantsTarget && !isAutomatic && !isLimit(result) && this.routing?.hasWorkingTarget === true
    if ((isSpent && !leavesTarget) || !this.charge(end)) return false
    this.retry(isAutomatic ? 'unknown' : result)
    if (end === 'broken') this.retriedAtMs = this.connection?.nowMs() ?? -Infinity
    this.leavesTarget = leavesTarget
    return true
  }

  private get hasUntriedInstance(): boolean {
    return (this.failedAt?.length ?? 0) + 1 < (this.upstream?.usableInstances ?? 0)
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

  /** Reports the result of the last attempt, and releases the upstream's counters. Call it when the request has ended. */
  end(outcome: AttemptOutcome): void {
    const { upstream } = this
    if (upstream !== undefined) {
      const hasFailed = outcome.source === 'upstream'
      const result = this.isConnected ? this.resultOf(outcome) : 'unknown'
      this.settle(upstream, result, hasFailed)
      if (this.isRetrying) upstream.retries[hasFailed || isServerFault(result) ? 'failed' : 'ok'].count += 1
      this.budget?.end()
      this.budget = undefined
      this.isRetrying = false
    }
    this.release()
  }

  private resultOf({ source, reason, grpcStatus }: AttemptOutcome): CallResult {
    const { response } = this
    if (source === 'internal') return 'unknown'
    if (response !== undefined && this.headResult !== 'good') return this.headResult === 'unanswered' ? this.resultOfWait : this.headResult
    if (response === undefined) {
      if (source !== 'downstream')
        return reason === 'timeout' ? this.resultOfWait : reason === 'upstream-reset' ? this.resultOfReset : 'unavailable'
      return reason === 'client-abort' && this.isComplete && this.hangs(performance.now()) ? 'unanswered' : 'unknown'
    }
    if (source === 'downstream') return 'unknown'
    const result = source === 'app' ? resultOfStatus(200, grpcStatus) : 'broken'
    if (!isOutage(result)) return result
    const nowMs = performance.now()
    if (!this.isStream || (this.endsMs !== 0 && nowMs >= this.endsMs)) return 'broken'
    // Only the idle timeout is left to end a stream, and a quiet stream is no failure.
    if (reason === 'timeout') return 'unknown'
    return nowMs - this.respondedMs < streamMs ? 'broken' : 'error'
  }

  /** True if the response has begun well, and has no length. */
  get isStream(): boolean {
    return this.response !== undefined && this.headResult === 'good' && this.response.get('content-length') === undefined
  }

  private get resultOfReset(): CallResult {
    return this.connection?.resetsToRefuse === true ? 'overloaded' : 'unavailable'
  }

  /** A timeout that the operator has set is always an outage. A default one may have cut a long poll. */
  private get resultOfWait(): CallResult {
    const nowMs = performance.now()
    const mayBeLongPoll = this.timeoutMs === undefined && this.policy.perTryMs === 0 && nowMs - this.begunMs >= defaultTimeoutsFromMs
    return mayBeLongPoll && !this.hangs(nowMs) ? 'error' : 'unanswered'
  }

  private hangs(nowMs: number): boolean {
    return this.upstream!.silenceOf(this.endpoint!).unanswered(this.begunMs, nowMs)
  }

  private get policy(): RetryLimits {
    return this.route ?? this.upstream?.plan.retry ?? defaultRetryLimits
  }

  /**
   * Reserves retry budget, and returns false if none is left. The first retry after a broken connection needs none, because all requests
   * through a gateway retry at once when it dies.
   */
  private charge(end: AttemptEnd): boolean {
    if (this.upstream === undefined || this.budget !== undefined || (end === 'broken' && !this.isRetrying)) return true
    const { budget, circuit, retries } = this.upstream
    if (budget.begin(circuit.requests)) this.budget = budget
    else retries['over-budget'].count += 1
    return this.budget !== undefined
  }

  /**
   * True if the retry was sent on a connection that predates the previous failure and is now closed too. A dying instance closes all its
   * connections, but a busy proxy may send a retry on one of them before it notices.
   */
  private wasRetriedOnDeadConnection(): boolean {
    const { connection } = this
    return this.retries > 0 && connection?.state === 'CLOSED' && connection.isMultiplexed && connection.openedAtMs < this.retriedAtMs
  }

  private retry(result: CallResult): true {
    this.retries += 1
    this.retriedAtMs = -Infinity
    this.endAttempt(result)
    return true
  }

  private failover(): boolean {
    if (this.failovers >= attemptLimits.failovers) return false
    this.failovers += 1
    this.endAttempt('unknown')
    return true
  }

  private endAttempt(result: CallResult): void {
    const { upstream } = this
    this.leavesTarget = false
    if (upstream !== undefined) {
      if (this.isRetrying) upstream.retries.failed.count += 1
      this.isRetrying = true
      if (this.isConnected) (this.failedAt ??= []).push(this.endpoint!)
      this.settle(upstream, result, true)
      this.begunMs = performance.now()
    }
    this.leave()
  }

  /** Reports the attempt's result to its instance and its target. */
  private settle(upstream: UpstreamShare, result: CallResult, hasFailed: boolean): void {
    if (this.load !== undefined || this.instanceLoad !== undefined) {
      const now = performance.now()
      // A limit counts here, or an instance that refuses at once would attract more requests.
      const failed = hasFailed || isServerFault(result)
      this.load?.end(now - this.connectedMs, failed, now)
      this.instanceLoad?.end(now - this.connectedMs, failed, now)
      this.load = this.instanceLoad = undefined
    }
    if (this.isConnected && result !== 'unknown') {
      if (this.response === undefined) this.respondedMs = performance.now()
      if (upstream.ended(this, result)) this.routing?.ended(result)
    }
    if (this.isUnrepeatable) this.connection!.unrepeatable -= 1
    this.isConnected = this.isUnrepeatable = false
    this.response = undefined
  }

  /** Gives up the request's place at its upstream. */
  private release(): void {
    if (this.isAdmitted) this.upstream!.circuit.endRequest()
    this.isAdmitted = false
    this.upstream = this.endpoint = this.connection = this.failedAt = undefined
    this.leave()
  }

  /** Makes late results of this attempt invalid, and cancels its wait for a connection. */
  private leave(): void {
    this.attemptId += 1
    if (this.cancelWait !== undefined) this.cancelWait()
  }
}
