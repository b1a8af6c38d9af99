/**
 * Authorizes the requests of one inbound connection, for HTTP/1.1 and HTTP/2, by the head that will be forwarded to the app. If the TLS
 * peer is a mesh gateway of this partition, X-Forwarded-Client-Cert names the original caller, which is authorized as well. From all other
 * peers this header is removed. The app receives the header with an element for the TLS peer appended, unless the mesh config entry forbids
 * that. The app also receives our name for a calling partner, and the headers by which apps correlate their logs.
 */
import { randomUUID } from 'node:crypto'
import { setTimeout as delay } from 'node:timers/promises'
import { refusalFields } from '../../mesh/failures/refusal-header.ts'
import { forwardedUri, isOwnGateway, toldOf, type CallerRule, type Decision, type Principal } from '../../mesh/authorization/authorize.ts'
import { calledHeader, parseCalledHeader, type CalledAs } from '../../mesh/authorization/called-header.ts'
import { needsJwt } from '../../mesh/authorization/called-name.ts'
import { isSameName } from '../../mesh/names/service-name.ts'
import { partnerHeader } from '../../mesh/config/header-names.ts'
import type { HttpFacts } from '../../mesh/match/http-facts.ts'
import { denyHeader } from '../telemetry/caller.ts'
import type { SidecarBinding } from '../control/binding.ts'
import { denied, type Refused } from '../http1/request-handler.ts'
import type { DecisionLabel } from '../telemetry/metrics.ts'
import type { PeerIdentity } from '../identity/peer-identity.ts'
import type { Carried, JwtVerifier } from '../../wire/jwt/jwt-verifier.ts'
import { callerHeader, withoutCertificates, xfccElement, xfccHeader, xfccOf } from '../identity/xfcc.ts'
import type { RequestRecord } from '../telemetry/request-record.ts'
import { unknownTerms, type CalledTerms } from './called-terms.ts'
import type { DrainingCallers } from './draining-callers.ts'
import { asSent } from './outside-service.ts'
import type { EditableRequest } from '../../mesh/match/header-edit.ts'
import { normalizeInbound } from '../../mesh/match/normalization.ts'
import { guestDenial } from './guest-denial.ts'

export interface InboundAuthorizerOptions {
  tlsPeer: PeerIdentity
  /** Set if the TLS server name of a peer's connection is that of another service. */
  called?: CalledAs | undefined
  calledTerms?: CalledTerms
  binding: () => SidecarBinding
  former?: Pick<DrainingCallers, 'forNewRequests' | 'forOpenRequests'>
  /** True if the proxy runs in the process of its app. */
  isInApp?: boolean
  /** Counts a decision and returns its metric label. */
  countDecision: (decision: Decision, xfcc: string | undefined) => DecisionLabel
}

/** The facts that a request was authorized on. They are kept to authorize an open tunnel or stream again after the plan has changed. */
export interface RequestAuthorization {
  head: HttpFacts
  xfcc: string | undefined
  /** Set if the request is allowed, and the current plan knows its caller. */
  caller?: Principal | undefined
  /** Set if a partner has called another name than this service's. */
  called?: CalledAs | undefined
  /** The intention of that name for the caller, if it has one. */
  calledRule?: CallerRule | undefined
  /** JWTs that the request carried. Undefined if the plan has no jwt-provider. */
  tokens: Carried | undefined
  /** Metric label of the decision; `none` until the request was authorized. */
  decision: DecisionLabel | 'none'
  /** The access log record. Each decision is written to it, and so is the original caller behind a gateway. */
  record?: RequestRecord
}

export const malformedPath: Refused = {
  ok: false,
  status: 400,
  body: 'malformed request path',
  reason: 'malformed-path',
  headers: refusalFields({ reason: 'malformed-path' }),
}
/** A gateway may apply a new route before its target knows the calling peer or the called name. Such requests wait for `limitMs`, at most once in `everyMs`. */
export const planWait = { limitMs: 1000, pollMs: 50, everyMs: 10_000 }
const refusals = new WeakMap<Decision, Refused>()

function refusalOf(decision: Decision): Refused {
  let refusal = refusals.get(decision)
  if (refusal === undefined) {
    const { reason, rule, permission, unproven } = decision
    const text = toldOf(decision)
    const fields = refusalFields(reason === 'default' ? { reason } : { reason: 'intention', rule, permission, unproven })
    refusals.set(decision, (refusal = text === undefined ? denied : { ...denied, headers: [denyHeader, text, ...fields] }))
  }
  return refusal
}

/** The decision for a caller whose identity no intention could match. */
export const unknownCaller: Decision = { allow: false, reason: 'identity', rule: '' }
export const expiredCaller: Decision = { ...unknownCaller, expired: true }

/**
 * Sets the header that names the caller to an in-process app, replacing any that the caller sent. `mesh.caller` reads it only if
 * X-Forwarded-Client-Cert is missing.
 */
function nameCaller(head: EditableRequest, by: string, uri: string | undefined): void {
  head.remove(callerHeader)
  if (uri !== undefined) head.append(callerHeader, `By=${by};URI=${uri}`)
}

type ReceivedRequest = EditableRequest & { hasSeveral(name: string): boolean }

/** Avoids `headers` in the usual case, because an HTTP/1.1 head builds that list on demand. */
function receivedXfcc(head: ReceivedRequest): string | undefined {
  return head.hasSeveral(xfccHeader) ? xfccOf(head.headers) : head.get(xfccHeader)
}

let requestIds: string[] = []

/**
 * Returns a new UUID. They are generated in batches, then joined and split to flatten them: `randomUUID` returns a rope of 20 strings that
 * each use would have to walk.
 */
function newRequestId(): string {
  if (requestIds.length === 0)
    requestIds = Array.from({ length: 64 }, () => randomUUID())
      .join()
      .split(',')
  return requestIds.pop()!
}

export class InboundAuthorizer {
  readonly #options: InboundAuthorizerOptions
  /** The XFCC element for the TLS peer, and the URI of this proxy and the setting that it was built with. */
  #element = ''
  #elementBy = ''
  #omitsCerts = false
  /** The last XFCC from a gateway, and the value that the app gets for it. Joining the two again would copy kilobytes for each request. */
  #forwarded: { xfcc: string; toApp: string } | undefined
  #awaitsPlanSinceMs = -Infinity
  readonly #ownTokens = () => this.#options.binding().tokens

  constructor(options: InboundAuthorizerOptions) {
    this.#options = options
  }

  /** Authorizes a request and edits its head for the app. Records in `request` what the decision was based on. Returns the refusal, if any. */
  authorize(head: ReceivedRequest, request: RequestAuthorization): Refused | undefined {
    const { tlsPeer, countDecision, binding, calledTerms } = this.#options
    const { plan, identity } = binding()
    // The chain was verified when the connection began, and may have expired since.
    const principal = Date.now() < tlsPeer.validUntilMs ? plan.authorizer.identify(tlsPeer.uri) : undefined
    request.xfcc = principal !== undefined && isOwnGateway(principal) ? receivedXfcc(head) : undefined
    head.remove(xfccHeader)
    const abnormal = normalizeInbound(plan.self.requestNormalization, head, newRequestId)
    request.head = head
    const called = (request.called = request.xfcc === undefined ? this.#options.called : this.#calledAtGateway(head))
    request.calledRule = called && calledTerms?.ruleOf(called, this.#partnerOf(request))
    const tokens = this.#readTokens(head, request)
    const lacksTerms = called !== undefined && calledTerms?.bindingOf(called.name) === undefined
    const decision = lacksTerms && called.duty === 'jwt' ? unknownTerms : this.#decide(principal, request, 'forNewRequests')
    const reopenAfter = lacksTerms ? this.#nextPlan() : decision.allow ? undefined : this.#pendingUpdate(decision, request)
    if (reopenAfter !== undefined) return { ...denied, reopenAfter }
    request.decision = countDecision(decision, request.xfcc)
    if (abnormal !== undefined) {
      const { status, text, target } = abnormal
      return { ...malformedPath, status, body: text, ...(status === 307 && { headers: ['location', target] }) }
    }
    if (decision.malformed === true) return malformedPath
    if (!decision.allow) return guestDenial(decision, request.xfcc, plan.authorizer) ?? refusalOf(decision)
    request.caller = request.xfcc === undefined ? principal : plan.authorizer.identify(forwardedUri(request.xfcc) ?? '')
    if (request.tokens !== undefined) {
      request.head = asSent(head)
      tokens!.pass(request.tokens, head)
    }
    const partner = (request.caller ?? this.#formerCaller(request))?.peer
    if (partner) head.append(partnerHeader, partner)
    if (plan.self.hidesClientCert === true) {
      if (this.#options.isInApp) nameCaller(head, identity.uri, request.xfcc === undefined ? tlsPeer.uri : forwardedUri(request.xfcc))
      return undefined
    }
    const { omitsCerts = false } = plan.self
    if (this.#elementBy !== identity.uri || this.#omitsCerts !== omitsCerts) {
      this.#elementBy = identity.uri
      this.#omitsCerts = omitsCerts
      this.#element = this.#forApp(xfccElement(identity.uri, tlsPeer))
      this.#forwarded = undefined
    }
    const { xfcc } = request
    if (xfcc !== undefined && xfcc !== this.#forwarded?.xfcc) this.#forwarded = { xfcc, toApp: `${this.#forApp(xfcc)},${this.#element}` }
    head.append(xfccHeader, xfcc === undefined ? this.#element : this.#forwarded!.toApp)
    return undefined
  }

  /**
   * Returns the wall-clock time at which one of the request's tokens expires. It then has to be authorized again even if the plan has not
   * changed.
   */
  allowedUntilMs({ tokens }: RequestAuthorization): number {
    return tokens === undefined ? Infinity : tokens.endsMs
  }

  /** Authorizes an in-flight request with the current plan. Returns the refusal, if any. */
  reauthorize(request: RequestAuthorization): Refused | undefined {
    const { tlsPeer, binding, countDecision } = this.#options
    const { authorizer } = binding().plan
    const { headers } = request.head
    // Leave out the headers with which this proxy has named the caller, because the first decision did not see them.
    const isSent = (name: string | undefined) => name !== xfccHeader && name !== partnerHeader
    const head = { ...asSent(request.head), headers: headers.filter((_, i) => isSent(headers[i - (i % 2)])) }
    const decision = this.#decide(authorizer.identify(tlsPeer.uri), { ...request, head }, 'forOpenRequests')
    if (decision.allow) return undefined
    request.decision = countDecision(decision, request.xfcc)
    return guestDenial(decision, request.xfcc, authorizer) ?? refusalOf(decision)
  }

  /** Reads and removes the header in which a mesh gateway names what the partner has called. */
  #calledAtGateway(head: ReceivedRequest): CalledAs | undefined {
    const value = head.get(calledHeader)
    if (value === undefined) return undefined
    head.remove(calledHeader)
    const called = parseCalledHeader(value)
    return called && !isSameName(called.name, this.#options.binding().plan.self.service) ? called : undefined
  }

  /** Sets the request's `tokens`, and returns the verifier that has read them. */
  #readTokens(head: ReceivedRequest, request: RequestAuthorization): JwtVerifier | undefined {
    const { binding, calledTerms } = this.#options
    const name = needsJwt(request.calledRule?.source) ? request.called!.name : undefined
    const current = name === undefined ? this.#ownTokens : () => (calledTerms!.bindingOf(name) ?? binding()).calledTokens
    const verifier = current()
    request.tokens = verifier?.read(head, current)
    return verifier
  }

  /** Identifies the original caller, also if its route has just been removed. */
  #partnerOf({ xfcc }: RequestAuthorization): Principal | undefined {
    const { binding, former, tlsPeer } = this.#options
    const uri = xfcc === undefined ? tlsPeer.uri : (forwardedUri(xfcc) ?? '')
    return binding().plan.authorizer.identify(uri) ?? former?.forOpenRequests?.identify(uri)
  }

  #forApp(xfcc: string): string {
    return this.#omitsCerts ? withoutCertificates(xfcc) : xfcc
  }

  /** Identifies a caller whose route has just been removed, so that the app does not take its last requests for local ones. */
  #formerCaller({ xfcc }: RequestAuthorization): Principal | undefined {
    const { former, tlsPeer } = this.#options
    return former?.forNewRequests?.identify(xfcc === undefined ? tlsPeer.uri : (forwardedUri(xfcc) ?? ''))
  }

  #pendingUpdate({ reason }: Decision, { xfcc, tokens }: RequestAuthorization): Promise<void> | undefined {
    return reason === 'identity' && xfcc !== undefined ? this.#nextPlan() : tokens?.keyFetch
  }

  #nextPlan(): Promise<void> | undefined {
    const nowMs = performance.now()
    if (nowMs - this.#awaitsPlanSinceMs > planWait.everyMs) this.#awaitsPlanSinceMs = nowMs
    return nowMs - this.#awaitsPlanSinceMs < planWait.limitMs ? delay(planWait.pollMs) : undefined
  }

  #decide(principal: Principal | undefined, request: RequestAuthorization, stage: 'forNewRequests' | 'forOpenRequests'): Decision {
    const { binding, tlsPeer } = this.#options
    const { authorizer } = binding().plan
    const { xfcc, head, tokens, record, called } = request
    let decision = principal
      ? authorizer.authorizeForwarded(principal, xfcc, head, tokens)
      : Date.now() < tlsPeer.validUntilMs
        ? unknownCaller
        : expiredCaller
    if (decision.reason === 'identity' && decision !== expiredCaller) {
      const former = this.#options.former?.[stage]
      const known = former?.identify(tlsPeer.uri)
      if (known) decision = former!.authorizeForwarded(known, xfcc, head, tokens)
    }
    if (decision.allow && called !== undefined)
      decision = this.#options.calledTerms?.refusal(called, this.#partnerOf(request), head, tokens) ?? decision
    if (record !== undefined) {
      record.decision = decision
      record.xfcc = xfcc
    }
    return decision
  }
}
