/**
 * The part of `why` about one target: its endpoints with health and age, the gateways of a peer, protocol, server name and identities, and
 * the roots that verify the server. It reads the plan of the caller's proxy.
 */
import { podCheck } from '../catalog/kubernetes.ts'
import { isHttp2, isHttpLike } from '../config/protocol.ts'
import { describeFreshness, type Freshness } from '../peering/freshness.ts'
import type { UpstreamPlan } from '../plan/plan.ts'
import type { Endpoint } from '../snapshot/snapshot.ts'
import type { WhyCertificate, WhyEndpoint, WhyStep } from './why-report.ts'

export interface ServingInstances {
  healthy: number
  /** Number of healthy instances whose agent has lost contact with all servers. They still get calls. */
  lost: number
}

/** The instances of a peer's service, and the age of that data. */
export interface ImportedFacts extends ServingInstances {
  /** Number of the service's instances, without its proxies. */
  instances: number
  /** True if these instances are down, and the peer routes the calls to another service. */
  isServedElsewhere?: boolean
  /** True if no instance in the peer can serve a call. */
  isDown?: boolean
  freshness: Freshness
}

export interface TargetFacts {
  /** The target's name in the steps; absent if there is only one. */
  target: string | undefined
  /** Returns `passing`, or a description of the endpoint's problem. */
  health: (endpoint: Endpoint) => string
  imported: ImportedFacts | undefined
  /** The protocol configured for the called service; undefined if unknown here. */
  served: string | undefined
  certificates(pems: readonly string[]): WhyCertificate[]
  nowMs: number
}

/** A certificate that expires within this time causes a warning. */
const soonMs = 3 * 86_400_000

export function explainTarget(plan: UpstreamPlan, facts: TargetFacts): WhyStep[] {
  const isOutage = plan.problem?.code === 'peer-unavailable'
  const identitySteps = [
    isOutage ? outageStep(plan.resource, facts.imported) : tlsStep(plan),
    trustStep(plan.rootPems, ownerOf(plan), facts),
  ]
  // An upstream that the proxy refuses has no endpoints.
  const steps =
    plan.problem === undefined
      ? [endpointsStep(plan, facts), ...lostSteps(plan, facts.imported), protocolStep(plan, facts), ...identitySteps]
      : identitySteps
  return facts.target === undefined ? steps : steps.map(step => ({ ...step, target: facts.target }))
}

/**
 * Warns about instances whose agent does not respond. Used for a service of a peer or another partition, whose checks the reader cannot
 * see.
 */
export function lostSteps({ resource: { service, peer, partition } }: UpstreamPlan, instances: ServingInstances | undefined): WhyStep[] {
  if (!instances?.lost) return []
  const text = `the agent of ${instances.lost} of ${instances.healthy} instances of ${service} does not answer; they count as healthy, but calls to them time out if their host is down`
  const next = `ask the operator of ${partition ?? peer} whether the hosts of ${service} run; isthmus top there names them`
  return [{ step: 'endpoints', state: 'warning', code: 'endpoint-unreachable', text, next }]
}

/** Returns the failed step for a service that a peer exports without an instance, or without an address. */
export function outageStep({ service, peer }: { service: string; peer: string }, imported: ImportedFacts | undefined): WhyStep {
  if (!imported?.instances) {
    const text = `${peer} exports ${service} to us, but no instance was received`
    const next = `the operator of ${peer} must register an instance of ${service} there, or check the warnings of the peering there: the service may be too large to send`
    return { step: 'import', state: 'failed', code: 'no-endpoint', text, next }
  }
  const text = `${peer} exports no address for ${service}: it has no mesh gateway there, or no sidecar`
  const next = `the operator of ${peer} must start the one that is missing: a mesh gateway, or a sidecar for ${service}; isthmus why there says which`
  return { step: 'import', state: 'failed', code: 'no-gateway', text, next }
}

function ownerOf({ resource: { peer } }: UpstreamPlan): string {
  return peer === '' ? 'this cluster' : `peer ${peer}`
}

export function endpointViews(endpoints: readonly Endpoint[], health: TargetFacts['health']): WhyEndpoint[] {
  return endpoints.map(endpoint => {
    const { id, address, port, healthy } = endpoint
    return { id, address, port, healthy, health: health(endpoint) }
  })
}

function endpointsStep(plan: UpstreamPlan, facts: TargetFacts): WhyStep {
  const { service, peer } = plan.resource
  const endpoints = endpointViews(plan.endpoints, facts.health)
  const healthy = endpoints.filter(each => each.healthy).length
  if (peer !== '') return withGatewaySide(gatewayStep(plan, endpoints, healthy, facts.imported), plan)
  if (plan.endpoints.length === 0) {
    return {
      step: 'endpoints',
      state: 'failed',
      code: 'no-endpoint',
      text: `no instance of ${service} in the mesh matches this target`,
      next: `check the name, or register ${service} with a sidecar (Connect.SidecarService); if it has a service-resolver, check the filter of the subset`,
    }
  }
  const text = `${endpoints.length} endpoint${endpoints.length === 1 ? '' : 's'} of ${service}, ${healthy} healthy, by the catalog of this agent`
  const lost = plan.endpoints.filter(each => each.healthy && each.isLost).length
  const doubt = lost === 0 ? '' : `; the agent of ${lost} of these does not answer, and calls to them time out if their host is down`
  if (healthy > 0) return { step: 'endpoints', state: 'ok', text: text + doubt, endpoints }
  const next = endpoints.every(each => each.health.includes(podCheck.checkId))
    ? `no pod of ${service} is ready; see why: kubectl describe pods -A -l isthmus.mesh/service=${service}`
    : `find the failing checks with GET /v1/health/connect/${service}, which has those of its sidecars`
  return { step: 'endpoints', state: 'failed', code: 'no-healthy-endpoint', text, endpoints, next }
}

export function withGatewaySide(step: WhyStep, { behind }: UpstreamPlan): WhyStep {
  return behind === undefined ? step : { ...step, isLocalGateway: true }
}

/** A peer is reached through gateways: its own, or local ones that forward the call. */
function gatewayStep(
  { resource: { service, peer } }: UpstreamPlan,
  endpoints: WhyEndpoint[],
  healthy: number,
  imported: ImportedFacts | undefined,
): WhyStep {
  const { instances = 0, healthy: alive = 0, freshness, isServedElsewhere } = imported ?? {}
  const age = freshness === undefined ? '' : `; ${describeFreshness(freshness)}`
  const behind =
    instances === 0
      ? ''
      : `; ${alive} of ${instances} instances behind them healthy${isServedElsewhere ? ', so another service there takes the calls' : ''}`
  const text = `${endpoints.length} gateway${endpoints.length === 1 ? '' : 's'} towards ${peer}, ${healthy} healthy${behind}${age}`
  if (endpoints.length === 0) {
    const next = 'register a mesh gateway: in this cluster if the mesh gateway mode is local, otherwise in the cluster of the peer'
    return { step: 'gateway', state: 'failed', code: 'no-gateway', text, next }
  }
  if (imported?.isDown && instances === 0) return outageStep({ service, peer }, imported)
  if (imported?.isDown) {
    const next = `no instance of ${service} in ${peer} is healthy: its operator finds the failing checks with GET /v1/health/service/${service}`
    // Blame the instances, not the gateways: the peer reports its gateways as unhealthy for a service without a healthy instance.
    const cause = `0 of ${instances} instances in ${peer} healthy${age}`
    return { step: 'endpoints', state: 'failed', code: 'no-healthy-endpoint', text: cause, endpoints, next }
  }
  if (healthy === 0)
    return { step: 'gateway', state: 'failed', code: 'no-gateway', text, endpoints, next: `no gateway is healthy: look at their checks` }
  return { step: 'gateway', state: 'ok', text, endpoints }
}

/** Reports when caller and service are configured for different protocols. */
function protocolStep({ resource: { protocol, service } }: UpstreamPlan, { served }: TargetFacts): WhyStep {
  if (served === undefined) return { step: 'protocol', state: 'ok', text: `calls to ${service} use ${protocol}` }
  if (served === protocol) return { step: 'protocol', state: 'ok', text: `both sides use ${protocol}` }
  const text = `the caller uses ${protocol}, but ${service} is configured as ${served}`
  const next = `set the same protocol on both sides: service-defaults/${service}, and "protocol" in the upstream's Config`
  const broken = isHttpLike(protocol) && isHttpLike(served) && isHttp2(protocol) !== isHttp2(served)
  return { step: 'protocol', state: broken ? 'failed' : 'warning', code: 'protocol-mismatch', text, next }
}

function tlsStep(plan: UpstreamPlan): WhyStep {
  const { sni, spiffeIds, peer } = plan.resource
  const details = spiffeIds.map(id => `accepts ${id}`)
  if (plan.problem === undefined || plan.problem.code === 'no-trust-bundle') {
    return {
      step: 'tls',
      state: 'ok',
      text: `server name ${sni}, ${spiffeIds.length} accepted ${spiffeIds.length === 1 ? 'identity' : 'identities'}`,
      details,
    }
  }
  const next =
    peer === ''
      ? 'this is a bug in isthmus; please report it'
      : `the proxy rejects the data that ${peer} exports for this service: the operator of ${peer} must correct it`
  return {
    step: 'tls',
    state: 'failed',
    code:
      plan.problem.code === 'share-ended' ? 'not-exported' : plan.problem.code === 'peer-unavailable' ? 'no-gateway' : plan.problem.code,
    text: plan.problem.text,
    details,
    next,
  }
}

/** Returns the step about the CA roots that verify the certificates of `owner`. */
export function trustStep(
  pems: readonly string[],
  owner: string,
  { certificates, nowMs }: Pick<TargetFacts, 'certificates' | 'nowMs'>,
): WhyStep {
  const list = certificates(pems)
  if (list.length === 0) {
    const next = `wait for the trust bundle of ${owner}; if it does not arrive, check the peering`
    return { step: 'trust', state: 'failed', code: 'no-trust-bundle', text: `no trust bundle of ${owner}`, next }
  }
  const last = list
    .map(({ notAfter }) => notAfter)
    .sort()
    .at(-1)!
  const text = `${list.length} root${list.length === 1 ? '' : 's'} of ${owner}, valid until ${last}`
  if (list.every(({ expired }) => expired)) {
    const next = `every root of ${owner} has expired: its CA must be rotated`
    return { step: 'trust', state: 'failed', code: 'certificate-expired', text, certificates: list, next }
  }
  if (Date.parse(last) - nowMs < soonMs)
    return { step: 'trust', state: 'warning', code: 'certificate-expired', text: `${text}: less than 3 days from now`, certificates: list }
  return { step: 'trust', state: 'ok', text, certificates: list }
}
