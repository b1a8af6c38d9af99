/**
 * One request to an upstream, independent of its protocol: chooses route and target, and applies failover, retries, limits, timeouts and
 * metrics. The codec (proxy/http1 or proxy/http2) sends the request and reports how each attempt ended. The server's sidecar authorizes
 * it.
 */
import type { CookieHead } from '../../mesh/match/cookie-rewrite.ts'
import type { CallResult } from '../../mesh/balance/call-result.ts'
import { RequestAttempts, streamMs, type AttemptRouting } from '../../mesh/balance/request-attempts.ts'
import { servedByHeader } from '../../mesh/config/header-names.ts'
import { servedByValue } from '../../mesh/routing/served-by.ts'
import type { Logger } from '../../lib/log.ts'
import { addCookie, pointOf, pointSeeds, type Affinity, type Hashable, type RequestHash } from '../../mesh/balance/request-hash.ts'
import { applyHeaderEdit, type EditableHead } from '../../mesh/match/header-edit.ts'
import { isRefusal, type UpstreamProblem } from '../../mesh/plan/plan.ts'
import type { RouteFacts, HttpFacts } from '../../mesh/match/http-facts.ts'
import { hostOfRoute, rewritten, type Leg, type RequestLimits } from '../../mesh/routing/routing.ts'
import type { ConnectFailure, Outcome, Refused } from '../http1/request-handler.ts'
import { xfccHeader } from '../identity/xfcc.ts'
import { failureText, timeoutCause, type FailureLog, type TimeSettings } from '../telemetry/failure-log.ts'
import { recordRequest, type RequestTallies } from '../telemetry/metrics.ts'
import { overflow, tooMany } from '../upstream/upstream-limits.ts'
import type { Upstream } from '../upstream/upstream.ts'
import type { Candidate, RoutedCall } from './call-moves.ts'
import type { PageGuard } from './foreign-page.ts'
import type { HashedCall, Routed, Router } from './router.ts'
import { isUnreached } from '../telemetry/call-facts.ts'
import { RequestRecord, type Cause, type RecordedConnection, type RecordedHead } from '../telemetry/request-record.ts'
import { restoreHost, rewriteHost } from '../../mesh/match/host-rewrite.ts'

export const unrouted: Refused = { ok: false, status: 404, body: '', reason: 'no-route' }
/** The failure when the server's sidecar has reported that it cannot reach its app. */
const appUnreached: ConnectFailure = { reset: 'remote connection failure' }
const appUnreachable: Cause = { reason: 'app-unreachable', detail: 'the sidecar of the server cannot reach its app' }
export const noUpstream: ConnectFailure = { reset: 'no healthy upstream', status: 503, body: 'no healthy upstream' }
const settings: TimeSettings = {
  request: 'RequestTimeout of its service-router or service-resolver',
  attempt: 'PerTryTimeout of its service-router',
  idle: 'IdleTimeout of its service-router',
}
const edgeSettings: TimeSettings = {
  ...settings,
  request: `TimeoutFilter of its http-route, or ${settings.request}`,
  idle: `TimeoutFilter of its http-route, or ${settings.idle}`,
}
/** The result of the last hash. All requests reuse it, so that hashing allocates nothing. */
const affinity: Affinity = { hash: undefined, setCookie: '' }
/** Delay of a retry after a broken stream. By then it is known which other connections to the instance broke with it. */
const retryAfterMs = 10
/** The methods that are repeated after a failed trial, if the request has no body. */
const readMethods = new Set(['GET', 'HEAD', 'OPTIONS'])

/**
 * Returns 403 for a call that no import allows, or to a service that the peer no longer shares. Returns 503, which clients retry, while the
 * peer offers no address for a service that it exports. Undefined for other problems.
 */
export function refusalOf(problem: UpstreamProblem | undefined): Refused | undefined {
  if (isRefusal(problem)) return { ok: false, status: 403, body: `isthmus: ${problem.text}\n`, text: problem.text, reason: problem.code }
  if (problem?.code !== 'peer-unavailable') return undefined
  const { text, code, expiresAt = '' } = problem
  if (Date.parse(expiresAt) <= Date.now()) return refusalOf({ code: 'share-ended', text: `the share expired at ${expiresAt}` })
  return { ok: false, status: 503, body: `isthmus: ${text}\n`, text, reason: code }
}

/** A request head of HTTP/1.1 or HTTP/2. */
export interface OutboundHead extends RouteFacts, Hashable, EditableHead {
  readonly asksServedBy?: boolean
  get(name: string): string | undefined
  retarget(target: string): void
}

/** A request head with the members in which HTTP/1.1 and HTTP/2 differ. */
export interface AdmittedHead extends OutboundHead {
  /** `host` and `upgrade` are set only for HTTP/1.1. */
  readonly host?: string
  readonly upgrade?: string
}

/**
 * The hook by which an edge gateway matches each request to one of its rules. The rule determines the other `OutboundOptions` for that
 * request.
 */
export interface Admission {
  /** The config entry that contains the matched rule. */
  readonly entry: string
  /** Timeouts and retries of the matched rule. They replace those of the service's route. */
  readonly limits: RequestLimits | undefined
  /** Called before the request is routed. May edit it. */
  admit(head: AdmittedHead): Refused | undefined
  editResponse(head: CookieHead): void
  /** Returns the refusal if the current rules no longer admit the request. */
  readmit(): Refused | undefined
  /** Returns the wall-clock time at which one of the request's tokens expires. */
  admitsUntilMs(): number
}

export interface OutboundOptions {
  name: string
  /** Returns the router of the current plan. */
  router: () => Router
  requests: RequestTallies
  failures: FailureLog
  logger: Logger
  admission?: Admission | undefined
  /** Set at a sidecar. */
  pages?: PageGuard | undefined
}

/** The client that sends the requests of a connection. */
export interface Client {
  /** Remote address, which a hash policy may use. */
  address: string
  /** X-Forwarded-Client-Cert element of an authenticated client. Undefined for the app. */
  xfcc: string | undefined
  isIsthmus: boolean
  connection: RecordedConnection
  guard?: RouteGuard | undefined
  /** True if the app has dialled a name or a virtual address, and not the port of the upstream. */
  isByName?: boolean | undefined
}

/** The hook by which a mesh gateway keeps a partner's request from a target. */
export interface RouteGuard {
  /** Replaces the split that the weights have chosen. Set only if the caller has asked for a subset. */
  reroute?(routed: Routed): Routed
  /** Copies the request before its route edits it. Returns undefined if there is nothing to check. */
  capture(head: HttpFacts): HttpFacts | undefined
  refusal(sent: HttpFacts, targetService: string): Refused | undefined
  /** Names the terms that the target must enforce. Call it after the route's own edits. */
  tellTarget(sent: HttpFacts, head: EditableHead): void
}

/** Acquires a stream to an upstream for one attempt. `fresh`: the stream must not have carried a request before. */
export type Acquire<S extends { stream: unknown }> = (upstream: Upstream, attempts: RequestAttempts, fresh: boolean) => MaybePromise<S>
type MaybePromise<S> = S | ConnectFailure | Promise<S | ConnectFailure>

/** Reused for all requests of an HTTP/1.1 connection; HTTP/2 makes one for each request. */
export class OutboundRequest<S extends { stream: unknown }> implements AttemptRouting, RoutedCall, HashedCall {
  readonly attempts = new RequestAttempts()
  /** The target of the current or last attempt. */
  upstream: Upstream | undefined
  private readonly options: OutboundOptions
  private readonly acquire: Acquire<S>
  private readonly client: Client
  readonly record: RequestRecord
  /** A sidecar has reported that it cannot reach its app. */
  private wasAppUnreached = false
  private router: Router | undefined
  private routed: Routed | undefined
  /** The target that `routed` leads to by health checks and reachability. */
  private home: Upstream | undefined
  /** The leg of `upstream`. It differs from `routed` if the request has moved to another split. */
  private leg: Leg | undefined
  private knownPoint: number | undefined
  /** The Set-Cookie value of the cookie that a hash policy has generated for this request. */
  private setCookie: string | undefined
  private streamTimer: NodeJS.Timeout | undefined
  /** The Host that the client sent. Set only if the route has replaced it. */
  private askedHost: string | undefined
  private head: OutboundHead | undefined
  /** The request as the client sent it, if its guard needs that. */
  private sent: HttpFacts | undefined
  private tried: Set<Upstream> | undefined

  constructor(options: OutboundOptions, acquire: Acquire<S>, client: Client) {
    this.options = options
    this.acquire = acquire
    this.client = client
    this.record = new RequestRecord(client.connection)
    this.attempts.routing = this
  }

  get hasReachableTarget(): boolean {
    return this.routed !== undefined && this.router!.target(this.routed.resolver)?.reaches === true
  }

  get hasWorkingTarget(): boolean {
    return this.workingTarget() !== undefined
  }

  get configured(): Leg {
    return this.routed!
  }

  /** A hashed request has the same point as the others of its user. It is computed only while calls move. */
  get point(): number {
    if (this.knownPoint !== undefined) return this.knownPoint
    const policy = this.home?.plan.hash
    return (this.knownPoint = pointOf(policy && this.hashBy(policy, this.client.address), pointSeeds.move))
  }

  userHash(policy: RequestHash): number | undefined {
    return this.hashBy(policy, '')
  }

  private hashBy(policy: RequestHash, source: string): number | undefined {
    policy.of(this.head!, source, affinity)
    if (affinity.setCookie !== '' && this.setCookie === undefined) addCookie(this.head!, (this.setCookie = affinity.setCookie))
    return affinity.hash
  }

  get isRepeatable(): boolean {
    const head = this.head!
    return readMethods.has(head.method) && (head.get('content-length') ?? '0') === '0' && head.get('transfer-encoding') === undefined
  }

  admits(upstream: Upstream): boolean {
    return (this.guardRefusal(upstream) ?? this.pageRefusal(upstream)) === undefined
  }

  ended(result: CallResult): void {
    const { upstream, attempts } = this
    const { begunMs, respondedMs } = attempts
    this.router!.moves?.record(this, upstream!, { result, isMoved: upstream !== this.home, begunMs, respondedMs })
  }

  /** Routes a request and edits its head as its route says. Returns the refusal, if any. */
  open(head: OutboundHead & RecordedHead, startedMs: number): Refused | undefined {
    this.record.begin(head, startedMs)
    this.wasAppUnreached = false
    const refused = this.route(head)
    this.record.trace()
    return refused
  }

  private route(head: OutboundHead): Refused | undefined {
    // Set X-Forwarded-Client-Cert before routing, because a route may match this header.
    head.remove(xfccHeader)
    const { xfcc } = this.client
    if (xfcc !== undefined) head.append(xfccHeader, xfcc)
    this.routed = this.upstream = this.knownPoint = undefined
    const { admission } = this.options
    const refused = admission?.admit(head)
    if (refused !== undefined) return refused
    const router = this.options.router()
    this.head = head
    const matched = router.route(head, this)
    if (matched === undefined) return unrouted
    const routed = (this.routed = this.client.guard?.reroute?.(matched) ?? matched)
    const { route } = routed
    this.router = router
    const limits = admission?.limits
    const { begunMs } = this.record
    this.attempts.begin(limits?.retry ?? route.retry, begunMs)
    this.sent = this.client.guard?.capture(head)
    this.home = router.target(routed.resolver)
    const moved = router.moves?.place(this, begunMs)
    const upstream = moved?.upstream ?? this.home
    const { split } = (this.leg = moved ?? routed)
    const withheld = this.pageRefusal(upstream) ?? refusalOf(upstream?.plan.problem) ?? this.guardRefusal(upstream)
    if (withheld !== undefined) {
      this.upstream = upstream
      return withheld
    }
    if (upstream !== undefined && !this.reserveAt(upstream)) return tooMany
    if (upstream !== undefined && router.moves?.healthOf(upstream).isLeft) this.attempts.isTrial = this.isRepeatable
    this.attempts.timeoutMs = limits?.timeoutMs ?? route.timeoutMs ?? upstream?.plan.resource.requestTimeoutMs
    this.attempts.waitsLong = upstream?.plan.resource.waitsLong === true
    this.attempts.idleTimeoutMs = limits?.idleTimeoutMs ?? route.idleTimeoutMs
    if (route.rewrite !== undefined) head.retarget(rewritten(route.rewrite, head.target, head.path))
    const host = hostOfRoute(route, split)
    this.askedHost = host === undefined ? undefined : rewriteHost(head, host)
    if (route.requestHeaders !== undefined) applyHeaderEdit(route.requestHeaders, head, this.client.address)
    if (split?.requestHeaders !== undefined) applyHeaderEdit(split.requestHeaders, head, this.client.address)
    if (this.sent !== undefined) this.client.guard!.tellTarget(this.sent, head)
    return undefined
  }

  /** Acquires a stream for the next attempt. `fresh`: the previous attempt broke, or got a response that is retried. */
  connect(fresh: boolean): MaybePromise<S> {
    const { attempts } = this
    if (attempts.isFailover) return this.failover()
    if (!fresh) return this.acquireStream(false)
    const { attemptId } = attempts
    return new Promise(resolve => {
      setTimeout(() => resolve(attemptId === attempts.attemptId ? this.retry() : overflow), retryAfterMs)
    })
  }

  /**
   * Checks only this proxy's own rules. The server's identity needs no check here: when it is no longer trusted, its connection
   * is closed.
   */
  reauthorize(): Refused | undefined {
    return this.options.admission?.readmit() ?? this.guardRefusal(this.upstream) ?? this.pageRefusal(this.upstream)
  }

  private pageRefusal(upstream: Upstream | undefined): Refused | undefined {
    return this.head && this.options.pages?.refusal(this.head, upstream?.plan.resource, this.client.isByName === true)
  }

  private guardRefusal(upstream: Upstream | undefined): Refused | undefined {
    return this.sent && upstream && this.client.guard!.refusal(this.sent, upstream.plan.resource.service)
  }

  allowedUntilMs(): number {
    return this.options.admission?.admitsUntilMs() ?? Infinity
  }

  editResponse(head: CookieHead & { readonly status: number }): void {
    this.record.responded(head)
    this.watchStream()
    const shareEnd = this.upstream?.plan.resource.shareEnd
    if (shareEnd !== undefined && head.status === 403) head.append('x-isthmus-share', shareEnd)
    const { route } = this.routed!
    const { split } = this.leg!
    if (this.askedHost !== undefined) restoreHost(head, hostOfRoute(route, split)!, this.askedHost)
    if (split?.responseHeaders !== undefined) applyHeaderEdit(split.responseHeaders, head, this.client.address)
    if (route.responseHeaders !== undefined) applyHeaderEdit(route.responseHeaders, head, this.client.address)
    this.options.admission?.editResponse(head)
    if (this.setCookie !== undefined) head.append('set-cookie', this.setCookie)
    if (this.head?.asksServedBy) this.tellServedBy(head)
  }

  /** Only a sidecar names the target. A gateway must not reveal it to clients outside the cluster. */
  private tellServedBy(head: CookieHead): void {
    if (this.upstream === undefined || this.options.pages === undefined) return
    head.remove(servedByHeader)
    head.append(servedByHeader, servedByValue(this.upstream.plan.resource))
  }

  /** A stream may never end. If its target's health is in doubt, the stream therefore counts as a success once it has lasted for a while. */
  private watchStream(): void {
    const { upstream, attempts } = this
    if (upstream !== undefined && this.router!.moves?.healthOf(upstream).isInDoubt && attempts.isStream && !attempts.timeoutMs)
      this.streamTimer = setTimeout(() => this.ended('good'), streamMs).unref()
  }

  finished(outcome: Outcome): void {
    const { record, upstream } = this
    record.route = this.options.admission?.entry ?? this.routed?.route.entry ?? ''
    record.upstream = upstream?.plan
    record.endpoint = this.attempts.endpoint
    if (outcome.source === 'upstream' && isUnreached(outcome.reason))
      record.cause = this.wasAppUnreached ? appUnreachable : upstream?.unreachedCause
    const { name, failures, admission } = this.options
    if (outcome.source !== 'app' && outcome.source !== 'downstream' && outcome.reason === 'timeout')
      record.cause = timeoutCause(this.attempts, admission ? edgeSettings : settings)
    record.end(outcome)
    // `name` is empty if no rule of an edge gateway matched the request. That is not a failure of the mesh, so it is not logged.
    if ((outcome.source === 'upstream' || outcome.source === 'internal') && name !== '') {
      failures.report('info', name, failureText(name, outcome, this.attempts, admission ? edgeSettings : settings), record)
    }
    if (upstream?.served) recordRequest(upstream.served, outcome)
    if (upstream?.subsetCalls) recordRequest(upstream.subsetCalls, outcome)
    // A request that a limit has kept from any connection had no attempt. It still shows that its target has no room for moved calls.
    if (outcome.reason === 'overflow' && upstream !== undefined && !this.attempts.isConnected) this.ended('overloaded')
    this.attempts.end(outcome)
    if (this.streamTimer !== undefined) clearTimeout(this.streamTimer)
    this.tried = this.routed = this.head = this.sent = this.streamTimer = this.setCookie = undefined
    recordRequest(this.options.requests, outcome)
  }

  /** The failure that broke the stream may also have made the target unreachable. The retry then goes to any other one. */
  private retry(): MaybePromise<S> {
    const next = this.attempts.leavesTarget ? this.workingTarget() : this.upstream!.reaches ? undefined : this.reachableTarget()
    return next === undefined || this.switchTarget(next) ? this.acquireStream(true) : overflow
  }

  private acquireStream(fresh: boolean): MaybePromise<S> {
    const { upstream, attempts } = this
    if (upstream === undefined || this.guardRefusal(upstream) !== undefined) return this.nextTarget(noUpstream)
    const made = this.acquire(upstream, attempts, fresh)
    if (!(made instanceof Promise)) return this.withStream(made)
    const { attemptId } = attempts
    return made.then(got => (attemptId === attempts.attemptId ? this.withStream(got) : got))
  }

  /** Repeats a request that reached no app: at another endpoint of the same target, or at the next target. */
  private failover(): MaybePromise<S> {
    this.wasAppUnreached = true
    if (!this.upstream!.reaches) return this.nextTarget(appUnreached)
    this.attempts.isFailover = false
    return this.acquireStream(false)
  }

  private withStream(made: S | ConnectFailure): MaybePromise<S> {
    if (!('stream' in made)) return made === overflow ? made : this.nextTarget(made)
    return made
  }

  /** Fails over to the next target, or to another split. Without one, the failure is returned. Safe for any method, because nothing was sent. */
  private nextTarget(failure: ConnectFailure): MaybePromise<S> {
    const next = this.reachableTarget()
    if (next === undefined) return failure
    return this.switchTarget(next) ? this.acquireStream(false) : overflow
  }

  private workingTarget(): Candidate | undefined {
    return this.router!.moves?.working(this, { split: this.leg!.split, upstream: this.upstream! }, this.tried)
  }

  private reachableTarget(): Candidate | undefined {
    return this.router!.moves?.reachable(this, this.leg!.split, this.markTried())
  }

  private markTried(): ReadonlySet<Upstream> {
    this.tried ??= new Set()
    return this.upstream === undefined ? this.tried : this.tried.add(this.upstream)
  }

  /** Moves the request to another target. False if that target is at its limit. */
  private switchTarget(next: Candidate): boolean {
    this.markTried()
    this.leg = next
    return this.reserveAt(next.upstream)
  }

  /** Reserves a place for the request at a target. False if its limit on concurrent requests is reached. */
  private reserveAt(upstream: Upstream): boolean {
    this.upstream = upstream
    if (!this.attempts.enter(upstream.limits)) {
      upstream.limits.over('requests')
      return false
    }
    const { hash } = upstream.plan
    if (hash !== undefined) this.attempts.hash = this.hashBy(hash, this.client.address)
    return true
  }
}
