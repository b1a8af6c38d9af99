/** Runs the admission of an ingress or API gateway (edge/admission.ts) on a simulated request to a URL, for every target of its rule. */
import type { JwtRequirement } from '../config/intention-entry.ts'
import { admitAtEdge, applyTarget, type EdgeClient, type TargetRefusal } from '../edge/admission.ts'
import { EdgeRoutes } from '../edge/edge-routes.ts'
import type { EdgeHost, EdgeListener, EdgeRule } from '../snapshot/edge-listener.ts'
import { SimulatedRequest } from '../routing/forwarded.ts'
import type { RouteFacts } from '../match/http-facts.ts'

/** How a client dials a gateway. */
export interface Origin {
  /** `tcp` is a connection with or without TLS. */
  scheme: 'http' | 'https' | 'tcp'
  host: string
  /** Undefined for the scheme's default port. */
  port: number | undefined
}

export const defaultPorts = { http: 80, https: 443, tcp: undefined } as const

/** Unlike `new URL`, this keeps dot segments and escapes, so that the gateway's rules see them. */
export function parseUrl(text: string): { origin: Origin; target: string } | undefined {
  const [, given, host, digits, rest = ''] =
    /^(https?|tcp):\/\/([\w.-]+|\[[\da-f:.]+\])(?::(\d{1,5}))?([/?][^#]*)?(?:#.*)?$/i.exec(text) ?? []
  if (given === undefined || host === undefined) return undefined
  const origin = { scheme: given.toLowerCase() as Origin['scheme'], host: host.toLowerCase(), port: digits ? Number(digits) : undefined }
  return { origin, target: rest.startsWith('/') ? rest : `/${rest}` }
}

/** Formats an origin as a browser writes it in the Host header. */
export function authorityOf({ scheme, host, port }: Origin): string {
  return port === undefined || port === defaultPorts[scheme] ? host : `${host}:${port}`
}

export const originText = (origin: Origin) => `${origin.scheme}://${authorityOf(origin)}`

export function schemeOf({ protocol, tls }: EdgeListener): Origin['scheme'] {
  return protocol === 'tcp' ? 'tcp' : tls ? 'https' : 'http'
}

/** Whether a listener accepts a scheme. A TCP listener without TLS forwards any bytes, so it accepts all schemes. */
export function speaks(listener: EdgeListener, scheme: Origin['scheme']): boolean {
  if (listener.protocol === 'http') return scheme === schemeOf(listener)
  return listener.tls === undefined || scheme !== 'http'
}

export interface AdmittedTarget {
  service: string
  percent: number
  /** The request after the rule's rewrites and header changes. */
  request: RouteFacts
  refusal?: TargetRefusal | undefined
}

/** The result of admission. `request` is the request as the rules saw it. It reaches the targets only if it has the `needed` tokens. */
export type Admission =
  | { result: 'redirect' }
  | { result: 'bad-path' }
  | { result: 'no-host'; authority: string }
  | { result: 'no-rule'; host: EdgeHost; request: RouteFacts }
  | { result: 'routed'; host: EdgeHost; rule: EdgeRule; request: RouteFacts; needed: readonly JwtRequirement[]; targets: AdmittedTarget[] }

/** Edits the headers that carry JWTs and their claims, as the gateway does. `areRead` is false if the request needs no JWT. */
export type PassTokens = (head: SimulatedRequest, areRead: boolean) => void

/** Placeholder for the client's address, from a documentation range (RFC 5737). */
const someClient = '192.0.2.1'

export class EdgeAdmission {
  readonly listener: EdgeListener
  readonly #routes: EdgeRoutes

  constructor(listener: EdgeListener) {
    this.listener = listener
    this.#routes = new EdgeRoutes(listener, [])
  }

  /** A Host header in the request takes precedence over the host of `origin`. */
  admit(origin: Origin, sent: RouteFacts, protocolOf: (service: string) => string | undefined, passTokens?: PassTokens): Admission {
    const { protocol, hosts, redirectPort } = this.listener
    if (protocol === 'tcp') return connected(hosts[0], sent)
    const request = new SimulatedRequest(sent)
    const authority = request.get('host') ?? authorityOf(origin)
    request.remove('host')
    request.append('host', authority)
    const client = { address: someClient, scheme: origin.scheme as EdgeClient['scheme'] }
    const decision = admitAtEdge({ routes: this.#routes, redirectPort }, authority, request, client)
    if (decision.result === 'redirect' || decision.result === 'bad-path') return { result: decision.result }
    const host = this.#routes.host(authority)
    if (host === undefined) return { result: 'no-host', authority }
    if (decision.result !== 'routed') return { result: 'no-rule', host, request }
    const { rule, needed } = decision
    const targets = rule.targets.map(target => {
      const head = new SimulatedRequest(request)
      passTokens?.(head, needed.length > 0)
      const refusal = applyTarget(target, protocolOf(target.service) ?? '', head, client)
      return { service: target.service, percent: (100 * target.weight) / rule.weight, request: head, refusal }
    })
    return { result: 'routed', host, rule: rule.source, request, needed, targets }
  }
}

function connected(host: EdgeHost | undefined, request: RouteFacts): Admission {
  const rule = host?.rules[0]
  if (host === undefined || rule === undefined) return { result: 'no-host', authority: '' }
  return { result: 'routed', host, rule, request, needed: [], targets: [{ service: rule.targets[0]!.service, percent: 100, request }] }
}
