/** Replays what a listener of an ingress or API gateway does with a request, in the order of proxy/edge/edge-call.ts and with the same `EdgeRoutes`. */
import type { JwtRequirement } from '../config/intention-entry.ts'
import { EdgeRoutes, hasDotSegment, withoutDotSegments, type TargetPlan } from '../edge/edge-routes.ts'
import type { EdgeHost, EdgeListener, EdgeRule } from '../edge/listener.ts'
import { anyRequest } from '../edge/sources.ts'
import { edited } from '../routing/forwarded.ts'
import type { RouteFacts } from '../routing/route-table.ts'

/** How a client dials a gateway. */
export interface Origin {
  /** `tcp` is a connection with or without TLS. */
  scheme: 'http' | 'https' | 'tcp'
  host: string
  /** Undefined for the default of the scheme. */
  port: number | undefined
}

export const defaultPorts = { http: 80, https: 443, tcp: undefined } as const

/** Unlike `new URL`, it leaves dot segments and escapes for the gateway to judge. */
export function parseUrl(text: string): { origin: Origin; target: string } | undefined {
  const [, given, host, digits, rest = ''] =
    /^(https?|tcp):\/\/([\w.-]+|\[[\da-f:.]+\])(?::(\d{1,5}))?([/?][^#]*)?(?:#.*)?$/i.exec(text) ?? []
  if (given === undefined || host === undefined) return undefined
  const origin = { scheme: given.toLowerCase() as Origin['scheme'], host: host.toLowerCase(), port: digits ? Number(digits) : undefined }
  return { origin, target: rest.startsWith('/') ? rest : `/${rest}` }
}

/** As a browser writes the Host header. */
export function authorityOf({ scheme, host, port }: Origin): string {
  return port === undefined || port === defaultPorts[scheme] ? host : `${host}:${port}`
}

export const originText = (origin: Origin) => `${origin.scheme}://${authorityOf(origin)}`

export function schemeOf({ protocol, tls }: EdgeListener): Origin['scheme'] {
  return protocol === 'tcp' ? 'tcp' : tls ? 'https' : 'http'
}

/** A TCP listener without TLS passes on whatever it gets. */
export function speaks(listener: EdgeListener, scheme: Origin['scheme']): boolean {
  if (listener.protocol === 'http') return scheme === schemeOf(listener)
  return listener.tls === undefined || scheme !== 'http'
}

export interface AdmittedTarget {
  service: string
  percent: number
  /** As it leaves the rule. Undefined if the rewritten path has a dot segment, which is answered with 400. */
  request: RouteFacts | undefined
}

/** `request` is the one that the rules have seen. The targets get it only if it has the tokens that are `needed`. */
export type Admission =
  | { result: 'redirect' }
  | { result: 'bad-path' }
  | { result: 'no-host'; authority: string }
  | { result: 'no-rule'; host: EdgeHost; request: RouteFacts }
  | { result: 'routed'; host: EdgeHost; rule: EdgeRule; request: RouteFacts; needed: readonly JwtRequirement[]; targets: AdmittedTarget[] }

/** Edits the headers with tokens and claims as the gateway does. `areRead` is false if no token is needed. */
export type PassTokens = (request: RouteFacts, areRead: boolean) => RouteFacts

/** Stands for the address of the client (RFC 5737). */
const someClient = '192.0.2.1'
const notFromClients = ['x-forwarded-for', 'x-forwarded-proto', 'x-envoy-internal', 'x-envoy-original-path', 'x-envoy-external-address']

export class EdgeAdmission {
  readonly listener: EdgeListener
  readonly #routes: EdgeRoutes
  /** The same matches, but each leads to its own position, and a last rule of each host matches everything. */
  readonly #positions: EdgeRoutes

  constructor(listener: EdgeListener) {
    this.listener = listener
    this.#routes = new EdgeRoutes(listener, [])
    const hosts = listener.hosts.map(({ name, rules }, host) => ({
      name,
      rules: [...rules.map(({ match }) => match), anyRequest].map((match, rule) => ({
        entry: '',
        match,
        targets: [{ service: `${host} ${rule}`, weight: 1, requestHeaders: [], responseHeaders: [] }],
      })),
    }))
    this.#positions = new EdgeRoutes({ hosts }, [])
  }

  /** A Host header of the request goes before the host of `origin`. */
  admit(origin: Origin, sent: RouteFacts, passTokens?: PassTokens): Admission {
    const { protocol, hosts, redirectPort } = this.listener
    if (protocol === 'tcp') return connected(hosts[0], sent)
    if (redirectPort !== undefined) return { result: 'redirect' }
    const path = hasDotSegment(sent.path) ? withoutDotSegments(sent.path) : sent.path
    if (path === undefined) return { result: 'bad-path' }
    const valuesOf = (name: string) => sent.headers.filter((_, i) => i % 2 === 1 && sent.headers[i - 1] === name)
    const authority = valuesOf('host')[0] ?? authorityOf(origin)
    const clients = [...valuesOf('x-forwarded-for'), someClient].join(', ')
    const append = ['host', authority, 'x-forwarded-for', clients, 'x-forwarded-proto', origin.scheme]
    const request = edited(sent, { length: Infinity, to: path }, [{ remove: ['host', ...notFromClients], append }])
    const [hostAt, ruleAt] = this.#positions.rule(authority, request)?.targets[0]!.service.split(' ').map(Number) ?? []
    const host = hosts[hostAt ?? -1]
    if (host === undefined) return { result: 'no-host', authority }
    const plan = this.#routes.rule(authority, request)
    if (plan === undefined) return { result: 'no-rule', host, request }
    const needed = plan.targets.length === 0 ? [] : this.#routes.requirements(plan, authority, request)
    if (needed === undefined) return { result: 'bad-path' }
    const passed = passTokens?.(request, needed.length > 0) ?? request
    const targets = plan.targets.map(each => admitted(each, plan.weight, passed))
    return { result: 'routed', host, rule: host.rules[ruleAt!]!, request, needed, targets }
  }
}

function connected(host: EdgeHost | undefined, request: RouteFacts): Admission {
  const rule = host?.rules[0]
  if (host === undefined || rule === undefined) return { result: 'no-host', authority: '' }
  return { result: 'routed', host, rule, request, needed: [], targets: [{ service: rule.targets[0]!.service, percent: 100, request }] }
}

function admitted({ service, weight, rewrite, requestHeaders }: TargetPlan, total: number, before: RouteFacts): AdmittedTarget {
  const request = edited(before, rewrite, requestHeaders)
  return { service, percent: (100 * weight) / total, request: rewrite !== undefined && hasDotSegment(request.path) ? undefined : request }
}
