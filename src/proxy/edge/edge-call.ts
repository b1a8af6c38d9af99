/**
 * Admits a request from outside the mesh: finds its rule and target, edits the request, and adds the client's address to it. After that the
 * request is handled like a request from an app to its sidecar (outbound/outbound-request.ts). An HTTP/1.1 connection reuses one `EdgeCall`
 * for all its requests; HTTP/2 creates one for each request.
 */
import type { CookieHead } from '../../mesh/match/cookie-rewrite.ts'
import type { Logger } from '../../lib/log.ts'
import type { JwtRequirement } from '../../mesh/config/intention-entry.ts'
import { admitAtEdge, applyTarget, hostOfTarget, type EdgeClient } from '../../mesh/edge/admission.ts'
import { chooseTarget, withoutPort, type EdgeRoutes, type TargetPlan } from '../../mesh/edge/edge-routes.ts'
import { tokenRefusal } from '../../mesh/edge/edge-tokens.ts'
import { applyHeaderEdit } from '../../mesh/match/header-edit.ts'
import { isHttpLike } from '../../mesh/config/protocol.ts'
import type { RequestLimits } from '../../mesh/routing/routing.ts'
import type { Carried, JwtVerifier } from '../../wire/jwt/jwt-verifier.ts'
import type { FailureLog } from '../telemetry/failure-log.ts'
import { denied, noWebSockets, type Refused } from '../http1/request-handler.ts'
import { refuseUntranslatable } from '../outbound/any-http.ts'
import type { RequestTallies } from '../telemetry/metrics.ts'
import { unrouted, type Admission, type AdmittedHead, type OutboundOptions } from '../outbound/outbound-request.ts'
import { noRouter, type Router } from '../outbound/router.ts'
import { restoreHost } from '../../mesh/match/host-rewrite.ts'

/** A service that the gateway's listeners route to. */
export interface EdgeService {
  router: Router
  /** Protocol of the service. Empty if it has no upstream. */
  protocol: string
  requests: RequestTallies
}

/** One port of the gateway, as configured by the current plan. */
export interface EdgePort {
  readonly routes: EdgeRoutes
  readonly redirectPort: number | undefined
  /** Counts the requests that no rule matches. */
  readonly unrouted: RequestTallies
  readonly failures: FailureLog
  readonly logger: Logger
  service(name: string): EdgeService
  /** Returns the JWT verifier. Undefined if no rule of the gateway requires a token. */
  tokens(): JwtVerifier | undefined
}

const badPath: Refused = { ok: false, status: 400, body: 'apps read this path in different ways', reason: 'malformed-request' }
const withoutToken: Record<401 | 403, Refused> = {
  401: { ok: false, status: 401, body: 'a valid token is needed', reason: 'token-needed', headers: ['www-authenticate', 'Bearer'] },
  403: { ok: false, status: 403, body: 'the token lacks a required claim', reason: 'token-needed' },
}

export class EdgeCall implements OutboundOptions, Admission {
  name = ''
  entry = ''
  requests: RequestTallies
  readonly admission = this
  readonly failures: FailureLog
  readonly logger: Logger
  readonly #port: EdgePort
  readonly #client: EdgeClient
  #target: TargetPlan | undefined
  #router = noRouter
  /** The JWT requirements that the request had to meet, and the tokens that it carried. */
  #proof: { needed: readonly JwtRequirement[]; carried: Carried } | undefined
  /** The request, the routes that admitted it, and its URL before a rewrite. */
  #head: AdmittedHead | undefined
  #routes: EdgeRoutes | undefined
  #authority = ''
  #url = ''

  constructor(port: EdgePort, client: EdgeClient) {
    this.#port = port
    this.#client = client
    this.requests = port.unrouted
    this.failures = port.failures
    this.logger = port.logger
  }

  router(): Router {
    return this.#router
  }

  get limits(): RequestLimits | undefined {
    return this.#target?.limits
  }

  admit(head: AdmittedHead): Refused | undefined {
    const port = this.#port
    const authority = head.host ?? head.authority ?? ''
    this.name = this.entry = ''
    this.requests = port.unrouted
    this.#proof = undefined
    const decision = admitAtEdge(port, authority, head, this.#client)
    if (decision.result === 'redirect') return redirect(authority, port.redirectPort!, head.target)
    const untranslatable = refuseUntranslatable(head)
    if (untranslatable !== undefined) return untranslatable
    this.#head = head
    this.#routes = port.routes
    this.#authority = authority
    this.#url = head.target
    this.entry = decision.rule?.targets[0]?.entry ?? ''
    if (decision.result !== 'routed') return decision.result === 'bad-path' ? badPath : unrouted
    const target = (this.#target = chooseTarget(decision.rule, Math.random()))
    if (target === undefined) return unrouted
    const refused = this.#checkTokens(decision.needed, head)
    if (refused !== undefined) return refused
    const service = port.service(target.service)
    this.name = target.service
    this.requests = service.requests
    this.#router = isHttpLike(service.protocol) ? service.router : noRouter
    const refusal = applyTarget(target, service.protocol, head, this.#client)
    return refusal && (refusal === 'bad-path' ? badPath : noWebSockets)
  }

  editResponse(head: CookieHead): void {
    const host = hostOfTarget(this.#target!)
    if (host !== undefined) restoreHost(head, host, this.#authority)
    for (const edit of this.#target!.responseHeaders) applyHeaderEdit(edit, head, this.#client.address)
  }

  readmit(): Refused | undefined {
    return tokenRefusal(this.#changedRequirements() ?? this.#proof?.needed ?? [], this.#proof?.carried) === undefined ? undefined : denied
  }

  /**
   * Returns the JWT requirements of the current routes for this request. Undefined if they have not changed, or if the routes have no rule
   * for it.
   */
  #changedRequirements(): readonly JwtRequirement[] | undefined {
    if (this.#routes === undefined || this.#routes === this.#port.routes) return undefined
    const { method, headers } = this.#head!
    const facts = { method, headers, authority: this.#authority, target: this.#url, path: this.#url.split('?')[0]! }
    // Filters may have edited the headers since admission, so evaluate both the former and the current routes on the headers as they are
    // now.
    const [before, now] = [this.#routes, this.#port.routes].map(routes => {
      const rule = routes.rule(facts.authority, facts)
      return rule && routes.requirements(rule, facts.authority, facts)
    })
    return JSON.stringify(before) === JSON.stringify(now) ? undefined : now
  }

  admitsUntilMs(): number {
    return this.#proof?.carried.endsMs ?? Infinity
  }

  #checkTokens(needed: readonly JwtRequirement[], head: AdmittedHead): Refused | undefined {
    const port = this.#port
    const tokens = port.tokens()
    if (needed.length === 0) {
      tokens?.removeClaims(head)
      return undefined
    }
    if (tokens === undefined) return withoutToken[401]
    const carried = tokens.read(head, () => port.tokens())
    const status = tokenRefusal(needed, carried)
    if (status !== undefined) return { ...withoutToken[status], reopenAfter: carried.keyFetch }
    tokens.pass(carried, head)
    this.#proof = { needed, carried }
    return undefined
  }
}

/** Redirects to HTTPS. The status is 308, because a 301 would turn a POST into a GET. */
function redirect(authority: string, port: number, target: string): Refused {
  const location = `https://${withoutPort(authority)}${port === 443 ? '' : `:${port}`}${target.startsWith('/') ? target : '/'}`
  return { ok: false, status: 308, body: '', reason: 'ok', headers: ['location', location] }
}
