/**
 * Converts a request record to `CallFacts`, using the vocabulary of `isthmus why`. Requests with the same route and outcome get the same
 * object, so that their log text is built only once.
 */
import { readRefusal, refusalHeader } from '../../mesh/failures/refusal-header.ts'
import { hostPort } from '../../lib/net/address.ts'
import type { Decision } from '../../mesh/authorization/authorize.ts'
import { decisionCode } from '../../mesh/explain/decision-facts.ts'
import { shown } from '../../mesh/names/service-name.ts'
import type { Plan, UpstreamPlan } from '../../mesh/plan/plan.ts'
import { isFailureReason, type FailureReason } from '../../mesh/failures/failure-reasons.ts'
import type { CallFacts } from '../../mesh/telemetry/request-facts.ts'
import { isGuestTrustDomain, parseGuestHost } from '../../mesh/names/guest-names.ts'
import { parseSpiffeId, realmOf } from '../../mesh/names/spiffe.ts'
import { names } from '../../mesh/snapshot/snapshot.ts'
import { denied, noWebSockets } from '../http1/request-handler.ts'
import { callerOf } from './caller.ts'
import { mayBeDenial, type Cause, type RequestRecord } from './request-record.ts'

/**
 * Limits on cached descriptions: in total, and for one endpoint and kind of connection. Each description retains its last log line and
 * request head. The whole cache is therefore cleared when a description is added more than `ageMs` after the last clearing, so that the
 * entries of departed callers do not accumulate.
 */
const limits = { all: 1024, alike: 16, ageMs: 60_000 } as const

/** A cached description, with the inputs that it was built from and that `call` does not contain. */
interface Known extends Pick<RequestRecord, 'decision' | 'xfcc' | 'upstream' | 'cause'> {
  call: CallFacts
  source: string
  reason: string
  told: string | undefined
}

/** A cache of call descriptions. Create a new one for each plan. */
export class Calls {
  readonly #plan: Plan
  readonly #known = new Map<string, Map<RequestRecord['endpoint'], Known[]>>()
  #count = 0
  #clearedAtMs = performance.now()

  constructor(plan: Plan) {
    this.#plan = plan
  }

  of(record: RequestRecord): CallFacts {
    const { decision, xfcc, upstream, cause, route, head } = record
    const { status, grpcStatus, source, reason, retried } = record.outcome
    const told = mayBeDenial(record.outcome) ? toldDenial(record) : undefined
    const alike = this.#alike(record)
    for (const known of alike) {
      const { call } = known
      if (call.status !== status || call.grpcStatus !== grpcStatus || call.retried !== retried || call.route !== route) continue
      if (call.method !== (head?.method ?? '') || call.protocol !== protocolOf(record)) continue
      if (known.decision !== decision || known.xfcc !== xfcc || known.upstream !== upstream || known.cause !== cause) continue
      if (known.source === source && known.reason === reason && known.told === told) return call
    }
    const call = describe(record, record.connection.plan?.() ?? this.#plan, told)
    if (alike.unshift({ call, decision, xfcc, upstream, cause, source, reason, told }) > limits.alike) alike.pop()
    else if (++this.#count > limits.all || performance.now() - this.#clearedAtMs > limits.ageMs) {
      this.#known.clear()
      this.#count = 0
      this.#clearedAtMs = performance.now()
    }
    return call
  }

  #alike({ connection, endpoint }: RequestRecord): Known[] {
    const { kind } = connection.addresses
    let byEndpoint = this.#known.get(kind)
    if (byEndpoint === undefined) this.#known.set(kind, (byEndpoint = new Map()))
    let alike = byEndpoint.get(endpoint)
    if (alike === undefined) byEndpoint.set(endpoint, (alike = []))
    return alike
  }
}

function protocolOf({ head }: RequestRecord): string {
  if (head === undefined) return ''
  return head.version === undefined ? 'HTTP/2' : head.version === 1 ? 'HTTP/1.1' : 'HTTP/1.0'
}

/**
 * Returns the refusal header with which the destination's sidecar denied the request, or undefined if it did not deny the request. A sidecar
 * of a peer or another partition names no rule. Its denial is recognized by the form of Envoy's response, and yields an empty string.
 */
function toldDenial(record: RequestRecord): string | undefined {
  if (record.connection.door === 'inbound') return undefined
  const header = (name: string) => record.responseHeader(name)
  const isText = header('content-type') === 'text/plain' && header('content-length') === String(denied.body.length)
  return header(refusalHeader) ?? (isText || header('grpc-message')?.replaceAll('%20', ' ') === denied.body ? '' : undefined)
}

function toldDecision(told: string): Decision {
  const { reason, ...fields } = readRefusal(told)
  return reason === 'default' ? { allow: false, reason, rule: '' } : { allow: false, reason: 'intention', ...fields }
}

function describe(record: RequestRecord, plan: Plan, told: string | undefined): CallFacts {
  const { connection, outcome, upstream, head } = record
  const { door, serverName, peerUri } = connection
  const { service, partition, spiffeId, app } = plan.self
  const decision = told === undefined ? record.decision : toldDecision(told)
  const isInbound = door === 'inbound'
  const isForwarded = outcome.source === 'app' && outcome.reason !== 'denied'
  const endpoint: typeof app = isInbound && decision?.allow ? (app ?? record.endpoint) : record.endpoint
  const cause = causeOf(record, decision)
  const isAllowed = decision?.allow ?? (isForwarded && head !== undefined)
  return {
    door,
    service,
    ...(partition && { partition }),
    caller: door === 'outbound' ? service : callerName(record, plan),
    destination: isInbound ? service : shown(names.parse(connection.upstream)) || (upstream ? shown(upstream.resource) : ''),
    target: upstream ? targetName(upstream) : '',
    route: record.route,
    cluster: isInbound && app ? 'local_app' : (upstream?.resource.sni ?? ''),
    endpoint: endpoint ? (endpoint.socketPath ?? hostPort(endpoint.address, endpoint.port)) : '',
    protocol: protocolOf(record),
    method: head?.method ?? '',
    status: outcome.status,
    grpcStatus: outcome.grpcStatus,
    decision: decision?.audited ? 'audit' : isAllowed ? 'allow' : decision ? 'deny' : '',
    intention: `${decision?.rule ?? ''}${decision?.permission === undefined ? '' : `, permission ${decision.permission}`}`,
    reason: cause.reason,
    detail: cause.detail,
    mark: cause.mark,
    isForwarded,
    retried: outcome.retried,
    localAddress: connection.addresses.local,
    serverName,
    peerUri,
    localUri: spiffeId,
  }
}

function callerName({ connection: { peerUri, serverName }, xfcc }: RequestRecord, plan: Plan): string {
  if (plan.kind === 'sidecar') return shown(callerOf(plan.authorizer, peerUri, xfcc))
  const identity = parseSpiffeId(peerUri)
  if (identity?.kind !== 'service') return ''
  const peer = isGuestTrustDomain(identity.trustDomain)
    ? parseGuestHost(serverName, plan.self.guests?.domain ?? '')?.guest
    : plan.roots.get(realmOf(identity.trustDomain, identity.partition))?.peer
  return shown({ service: identity.service, peer: peer ?? '' })
}

function targetName(upstream: UpstreamPlan): string {
  const subset = subsetOf(upstream)
  return `${subset}${subset && '.'}${shown(upstream.resource)}`
}

/** Returns the upstream's resolver subset, which is the first part of its SNI name, or an empty string for a whole service. */
export function subsetOf({ resource: { peer, sni, service } }: UpstreamPlan): string {
  return peer === '' ? sni.slice(0, Math.max(0, sni.indexOf(`.${service}.default.`))) : ''
}

/** Maps the codecs' own texts for outcomes to the failure reasons that logs and metrics use. */
const synonyms = new Map<string, FailureReason>([
  ['request-timeout', 'timeout'],
  ['head timeout', 'timeout'],
  ['connection termination', 'upstream-reset'],
  [noWebSockets.reason, 'unsupported-upgrade'],
  ['closed', 'proxy-closed'],
  ['internal error', 'internal-error'],
])

function causeOf({ outcome: { source, reason }, cause, connection }: RequestRecord, decision: Decision | undefined): Cause {
  const code = decision && decisionCode(decision)
  if (decision?.allow === false) return { reason: code!, detail: '' }
  if (cause !== undefined) return cause
  if (reason === 'ok') return { reason: code ?? '', detail: '' }
  const known = isFailureReason(reason) ? reason : synonyms.get(reason)
  if (known !== undefined) return { reason: known, detail: '' }
  if (isUnreached(reason)) return { reason: connection.door === 'inbound' ? 'app-unreachable' : 'unreachable-target', detail: reason }
  return { reason: source === 'downstream' ? 'malformed-request' : 'malformed-response', detail: reason }
}

/** True for the outcome of a request that got no connection. */
export function isUnreached(reason: string): boolean {
  return reason === 'remote connection failure' || reason === 'connection timeout' || reason === 'no healthy upstream'
}
