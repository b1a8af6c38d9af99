/**
 * Collects the load balancing, timeouts, limits and outlier detection of a sidecar's upstream from the places where Consul configures them:
 * the resolver of the dialled service, and the caller's service-defaults or registration. Settings that are not configured are left out, so
 * that the proxy's defaults apply.
 */
import { decode, type Decoded } from '../../../lib/shape.ts'
import { Balance, balancePolicies, CircuitLimits, OutlierLimits, type HashPolicy } from '../../../mesh/routing/balance-settings.ts'
import { PassiveHealthCheck, UpstreamLimits, type ServiceDefaults } from '../../../mesh/config/config-entry.ts'
import type { LoadBalancer } from '../../../mesh/config/entry-members.ts'
import type { Locality } from '../../../mesh/catalog/node.ts'
import { numberOf } from '../../../mesh/config/proxy-settings.ts'
import type { ServiceResolver } from '../../../mesh/config/routing-entry.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import type { Upstream } from '../../../mesh/catalog/service.ts'
import type { UpstreamResource } from '../../../mesh/snapshot/snapshot.ts'
import { otherPartition } from '../../../mesh/names/partition-name.ts'

export interface TrafficSources {
  upstream: Upstream
  /** Service-defaults of the caller. */
  client: ServiceDefaults | undefined
  /** Settings of the resolver; local upstreams only. */
  resolver: Pick<ServiceResolver, 'loadBalancer' | 'connectTimeoutMs' | 'requestTimeoutMs'> | undefined
  /** True if the endpoints are gateways, as they are for an upstream in a peer. */
  peered: boolean
  /** Locality of the caller, if known. */
  locality: Locality | undefined
  /** True if `PrioritizeByLocality` has the mode `failover` for this upstream. */
  isNearFirst?: boolean
}

const weak = { weak: true }

type Traffic = Pick<
  UpstreamResource,
  'connectTimeoutMs' | 'requestTimeoutMs' | 'balance' | 'limits' | 'passiveHealthCheck' | 'tcpMultiplexing' | 'hasOwnPolicy'
>

export function trafficOf({ upstream, client, resolver, peered, locality, isNearFirst }: TrafficSources): Traffic {
  const traffic: Traffic = { connectTimeoutMs: connectTimeoutMs(upstream, client, resolver?.connectTimeoutMs) }
  if (resolver?.requestTimeoutMs) traffic.requestTimeoutMs = Math.max(0, resolver.requestTimeoutMs)
  const isNear = isNearFirst || upstream.config?.['prioritize_by_locality'] === 'failover'
  const balance = balanceOf(resolver?.loadBalancer, upstream.config, isNear ? locality : undefined)
  if (balance) traffic.balance = balance
  if (peered && resolver?.loadBalancer?.policy) traffic.hasOwnPolicy = true
  const { config = {} } = upstream
  if (config['tcp_multiplexing'] === false) traffic.tcpMultiplexing = false
  const override = overrideFor(upstream, client)
  const defaults = client?.upstreamConfig?.defaults
  const limits = readable(config['limits'], given => decode(UpstreamLimits, given, weak)) ?? override?.limits ?? defaults?.limits
  if (limits) traffic.limits = CircuitLimits.parse(limits)
  const check =
    readable(config['passive_health_check'], given => decode(PassiveHealthCheck, given, weak)) ??
    override?.passiveHealthCheck ??
    defaults?.passiveHealthCheck
  if (check) traffic.passiveHealthCheck = outlierOf(check, peered)
  return traffic
}

/** Returns the upstream with `destinationPartition` cleared if it names the proxy's own partition, `own`. */
export function upstreamIn(upstream: Upstream, own: string): Upstream {
  const given = upstream.destinationPartition
  return given === undefined ? upstream : { ...upstream, destinationPartition: otherPartition(given, own) }
}

/**
 * Finds the override for this upstream in the caller's service-defaults. Both the override and the upstream name a partition only if it is
 * not the caller's.
 */
export function overrideFor(upstream: Upstream, client: ServiceDefaults | undefined) {
  return client?.upstreamConfig?.overrides?.find(
    each =>
      isSameName(each.name ?? '', upstream.destinationName) &&
      (each.peer ?? '') === (upstream.destinationPeer ?? '') &&
      each.partition === upstream.destinationPartition,
  )
}

function connectTimeoutMs(upstream: Upstream, client: ServiceDefaults | undefined, resolverMs: number | undefined): number {
  const configured =
    numberOf(upstream.config?.['connect_timeout_ms']) ||
    overrideFor(upstream, client)?.connectTimeoutMs ||
    client?.upstreamConfig?.defaults?.connectTimeoutMs
  return configured || resolverMs || 5000
}

/** Decodes one value of the upstream's Config, written in Consul's spelling. An invalid value is ignored. */
function readable<T>(given: unknown, read: (given: unknown) => Decoded<T>): T | undefined {
  if (given === undefined) return undefined
  const decoded = read(given)
  return decoded.ok ? decoded.value : undefined
}

/** Zero means "not set" for a time and a number of failures, but is a valid percentage. */
function outlierOf(check: PassiveHealthCheck, peered: boolean): OutlierLimits {
  const given: Partial<OutlierLimits> = {}
  if (check.intervalMs) given.intervalMs = check.intervalMs
  if (check.maxFailures) given.maxFailures = check.maxFailures
  if (check.enforcingConsecutive5xx !== undefined) given.enforcingPercent = check.enforcingConsecutive5xx
  // Consul sets 100 for peers, because a single gateway could otherwise never be ejected. The isthmus proxy never ejects the last endpoint.
  if (peered) given.maxEjectionPercent = 100
  if (check.maxEjectionPercent !== undefined) given[peered ? 'maxInstancePercent' : 'maxEjectionPercent'] = check.maxEjectionPercent
  if (check.baseEjectionTimeMs) given.baseEjectionMs = check.baseEjectionTimeMs
  return OutlierLimits.parse(given)
}

/** Builds the load balancing settings. Instances in the locality `near` are preferred. `slow_start_ms` in an upstream's Config is an extension. */
export function balanceOf(given: LoadBalancer | undefined, config?: Upstream['config'], near?: Locality): Balance | undefined {
  const slowStartMs = numberOf(config?.['slow_start_ms']) ?? 0
  const policy = balancePolicies.find(each => each === given?.policy)
  if (policy === undefined && slowStartMs === 0 && near === undefined) return undefined
  const { ringHashConfig: ring, leastRequestConfig: least, hashPolicies = [] } = given ?? {}
  return Balance.parse({
    policy,
    slowStartMs,
    ...(near && { near }),
    hashPolicies: hashPolicies.map(hashPolicyOf),
    ...(least?.choiceCount ? { choiceCount: least.choiceCount } : {}),
    ...(ring?.minimumRingSize ? { minimumRingSize: ring.minimumRingSize } : {}),
    ...(ring?.maximumRingSize ? { maximumRingSize: ring.maximumRingSize } : {}),
  })
}

function hashPolicyOf({
  field,
  fieldValue = '',
  cookieConfig,
  terminal = false,
}: NonNullable<LoadBalancer['hashPolicies']>[number]): HashPolicy {
  const policy: HashPolicy = { field: 'source_ip', name: '', terminal }
  if (field !== 'header' && field !== 'cookie' && field !== 'query_parameter') return policy
  policy.field = field
  policy.name = fieldValue
  const { session = false, ttlMs = 0, path = '' } = cookieConfig ?? {}
  // Without session or TTL, Envoy does not create a cookie.
  if (field === 'cookie' && (session || ttlMs > 0)) policy.generate = { ttlMs, path }
  return policy
}
