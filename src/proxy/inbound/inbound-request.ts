/**
 * One inbound request, of either HTTP version: authorizes it (inbound-authorizer.ts), sets its timeouts and records its outcome. An HTTP/1.1
 * connection reuses one object for all its requests, and HTTP/2 has one for each.
 */
import { restoreCookieDomains, type CookieHead } from '../../mesh/match/cookie-rewrite.ts'
import type { CallerRule, Principal } from '../../mesh/authorization/authorize.ts'
import type { CalledAs } from '../../mesh/authorization/called-header.ts'
import type { HttpFacts } from '../../mesh/match/http-facts.ts'
import { RequestAttempts } from '../../mesh/balance/request-attempts.ts'
import type { Carried } from '../../wire/jwt/jwt-verifier.ts'
import type { SidecarBinding } from '../control/binding.ts'
import type { RequestHead } from '../http1/head.ts'
import type { Outcome, Refused, ConnectFailure } from '../http1/request-handler.ts'
import { limitHeader } from '../../mesh/config/header-names.ts'
import type { RequestFields } from '../http2/fields.ts'
import type { Admitted, QuotaGate } from '../quotas/call-quotas.ts'
import type { FailureLog } from '../telemetry/failure-log.ts'
import { recordRequest, type DecisionLabel, type RequestTallies } from '../telemetry/metrics.ts'
import { RequestRecord, type RecordedConnection } from '../telemetry/request-record.ts'
import { appTimeoutCause, reportUnanswered, type AppDialer } from './app-dialer.ts'
import type { InboundAuthorizer, RequestAuthorization } from './inbound-authorizer.ts'
import type { Usage } from '../telemetry/caller-usage.ts'
import type { InboundMeter } from './inbound-meter.ts'
import type { ByCaller } from './app-pools.ts'
import { asSent, type OutsideService } from './outside-service.ts'
import {
  downgradeDestination,
  restoreHost,
  rewriteHost,
  restoreScheme,
  upgradeScheme,
  forwardedHostHeaders,
  hostForApp,
} from '../../mesh/match/host-rewrite.ts'

export interface InboundRequestOptions<Pool> {
  authorizer: InboundAuthorizer
  quotas: QuotaGate
  binding: () => SidecarBinding
  /** Connections to the app. */
  pools: ByCaller<Pool>
  dialer?: AppDialer
  /** At a terminating gateway: the outside service, which takes the place of the app. */
  outside?: OutsideService | undefined
  /** The client is an isthmus proxy. */
  isIsthmusClient: boolean
  /** Request counters by decision; `none` is for requests without one. */
  requests: Readonly<Record<DecisionLabel | 'none', RequestTallies>>
  failures: FailureLog
  connection: RecordedConnection
  meter: InboundMeter
  internalError: (error: unknown) => void
}

const noHead: HttpFacts = { method: '', path: '', headers: [] }

export class InboundRequest<Pool> implements RequestAuthorization {
  readonly attempts = new RequestAttempts()
  readonly record: RequestRecord
  /** The head of the current request. Valid until `finished`. */
  head = noHead
  xfcc: string | undefined
  caller: Principal | undefined
  called: CalledAs | undefined
  calledRule: CallerRule | undefined
  tokens: Carried | undefined
  decision: DecisionLabel | 'none' = 'none'
  /** The app's configured host, the Host that it got, and the one that the caller sent. */
  private rewritten: { host: string; sent: string; asked: string } | undefined
  /** The Host that a plaintext caller sent, if the app serves TLS. */
  private plaintextHost: string | undefined
  private usage: Usage | undefined
  private admitted: Admitted | undefined
  /** The connections for the caller of the current request. */
  protected pool: Pool
  protected outside: OutsideService | undefined
  protected readonly options: InboundRequestOptions<Pool>

  constructor(options: InboundRequestOptions<Pool>) {
    this.options = options
    this.pool = options.pools.partners
    this.outside = options.outside
    this.record = new RequestRecord(options.connection)
  }

  protected admit(head: RequestHead | RequestFields, startedMs: number): Refused | undefined {
    const { attempts, record } = this
    const { authorizer, binding, pools } = this.options
    record.begin(head, startedMs)
    const denied = authorizer.authorize(head, this) ?? this.enterQuotas(head)
    record.trace()
    this.usage = this.options.meter.beginRequest(this.xfcc)
    const { self } = binding().plan
    attempts.begin(undefined, startedMs)
    attempts.timeoutMs = self.isLocalRequestTimeoutDefault ? undefined : self.localRequestTimeoutMs
    attempts.waitsLong = self.isManaged === true
    attempts.idleTimeoutMs = self.localIdleTimeoutMs
    this.rewritten = this.plaintextHost = undefined
    if (denied !== undefined) return denied
    // A caller that the plan no longer knows is a partner whose route has just been removed.
    const isPartner = this.caller?.peer !== ''
    this.pool = isPartner ? pools.partners : pools.local
    const outside = (this.outside = this.options.outside?.forCaller(isPartner))
    const refused = outside?.enter(attempts, head, record)
    if (self.app?.tls !== undefined) {
      this.head = asSent(this.head)
      if (upgradeScheme(head)) this.plaintextHost = head.get('host')
    } else if (self.isManaged && (head.method === 'MOVE' || head.method === 'COPY')) {
      this.head = asSent(this.head)
      downgradeDestination(head)
    }
    const host = self.hostHeader ?? self.appHost
    if (host !== undefined) {
      this.head = asSent(this.head)
      const sent = self.hostHeader ?? hostForApp(head, host, self.passesMeshNames ? self.service : undefined)
      this.rewritten = { host, sent, asked: rewriteHost(head, sent) }
      if (self.isOnlyHost) for (const name of forwardedHostHeaders) head.remove(name)
      return refused
    }
    if (outside?.host === undefined) return refused
    this.head = asSent(this.head)
    if ('authority' in head) head.authority = outside.host
    else head.set('host', outside.host)
    return refused
  }

  /** Fails a retry if the app's Host has been set meanwhile, because the former one could select another site of a moved app's server. */
  protected staleHost(): ConnectFailure | undefined {
    const { self } = this.options.binding().plan
    const host = self.hostHeader ?? self.appHost
    return host === undefined || host === this.rewritten?.host ? undefined : { reset: 'remote connection failure' }
  }

  private enterQuotas(head: HttpFacts): Refused | undefined {
    const entered = this.caller && this.options.quotas.enter(this.caller, head, this.calledRule)
    if (entered?.ok === false) return entered
    this.admitted = entered
    return undefined
  }

  editResponse(head: CookieHead): void {
    this.record.responded(head)
    head.remove(limitHeader)
    const { rewritten, plaintextHost } = this
    const asked = rewritten?.asked ?? plaintextHost
    if (asked === undefined) return
    const { app } = this.options.binding().plan.self
    const isForeign = this.caller?.peer !== ''
    if (rewritten !== undefined && rewritten.sent !== rewritten.host && rewritten.sent !== asked)
      restoreHost(head, rewritten.sent, asked, isForeign)
    if (rewritten !== undefined) restoreHost(head, rewritten.host, asked, isForeign)
    else if (app?.tls) restoreCookieDomains(head, app.tls.serverName, asked, isForeign)
    // Whatever Host it gets, an appliance may set cookies for its own address.
    if (app) restoreCookieDomains(head, app.address, asked, false)
    if (plaintextHost !== undefined) restoreScheme(head, plaintextHost)
  }

  reauthorize(): Refused | undefined {
    return this.options.authorizer.reauthorize(this)
  }

  allowedUntilMs(): number {
    return this.options.authorizer.allowedUntilMs(this)
  }

  private endAtApp(outcome: Outcome): void {
    const { record, options } = this
    const host = this.rewritten ? undefined : (this.plaintextHost ?? record.authority)
    const isTranslated = (this.rewritten ?? this.plaintextHost) !== undefined
    if (outcome.source === 'app') options.connection.recorder.noteAppStatus(host, outcome.status, isTranslated)
    else if (outcome.source !== 'downstream' && outcome.reason === 'timeout') record.cause = appTimeoutCause(this.attempts)
    else if (outcome.reason === 'remote connection failure') record.cause = options.dialer?.lastCause
    record.end(outcome)
  }

  finished(outcome: Outcome): void {
    const { binding, failures, meter, requests } = this.options
    const { outside } = this
    if (outside === undefined) this.endAtApp(outcome)
    else outside.leave(this.attempts, this.record, outcome)
    if (outcome.source === 'upstream') reportUnanswered(binding().plan.self, this.record, this.attempts, failures)
    this.attempts.end(outcome)
    if (this.admitted !== undefined) this.options.quotas.leave(this.admitted)
    this.admitted = undefined
    recordRequest(requests[this.decision], outcome)
    meter.endRequest(this.usage!, outcome)
    this.decision = 'none'
  }
}
