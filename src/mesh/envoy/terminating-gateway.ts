/** An Envoy as a terminating gateway: a filter chain for each server name of a linked service, with the certificate and the intentions of that service. */
import { compareText } from '../../lib/collections/order.ts'
import type { SidecarPlan, UpstreamPlan } from '../plan/plan.ts'
import { isHttp2, isHttpLike } from '../config/protocol.ts'
import type { Endpoint, LinkedService } from '../snapshot/snapshot.ts'
import { Callers } from './callers.ts'
import { Clusters } from './clusters.ts'
import type { Configuration } from './configuration.ts'
import { addByServerName } from './filters.ts'
import { extension, isIpAddress, type Json } from './forms.ts'
import type { Revoked } from './revocations.ts'
import { hashPolicyOf } from './routes.ts'
import { addLeaf, type EnvoyKeys } from './tls.ts'
import { partitionOf } from '../names/partition-name.ts'

export function addTerminatingGateway(into: Configuration, plan: SidecarPlan, keys: EnvoyKeys, revoked: Revoked | undefined): void {
  const clusters = new Clusters(into, plan.self)
  const chains = new Map<string, () => Json>()
  const from: unknown[] = []
  for (const [service, { resource, plan: own }] of plan.linked) {
    const leaf = keys.linked(service)
    if (leaf === undefined) continue
    addLeaf(into, `leaf:${service}`, leaf)
    const callers = new Callers(into, own, revoked?.services.has(service) === true, `:${service}`)
    from.push(resource, ...callers.from)
    for (const { name, upstream: to } of resource.serverNames) {
      const upstream = plan.upstreams.get(to)
      if (upstream === undefined || chains.has(name)) continue
      const { sni, requestTimeoutMs, balance, keepsHost } = upstream.resource
      const endpoints = endpointsOf(upstream)
      const action = {
        ...(!keepsHost && endpoints.some(hasName) && { auto_host_rewrite: true }),
        hash_policy: balance?.hashPolicies.map(hashPolicyOf),
      }
      const cluster = clusters.outside(service, upstream.resource, endpoints, tlsOf(resource, endpoints), resource)
      const chain = callers.chain({
        cluster,
        routes: sni,
        stats: `upstream.${service}.default.${partitionOf(plan.self.partition)}.${plan.self.datacenter}`,
        action,
        requestTimeoutMs,
      })
      chains.set(name, chain)
      from.push(name, cluster)
    }
  }
  // A deregistered gateway would miss revocations once its xDS stream ends, so it gets no listeners for callers.
  if (!plan.self.deregistered) addByServerName(into, plan.self, chains, from)
}

const hasName = ({ address }: Endpoint) => !isIpAddress(address)

/**
 * Returns the endpoints to use. An HTTP request gets its instance's host name as its Host header, so if the instances have several host
 * names, only the first healthy name is used.
 */
function endpointsOf({ endpoints, resource }: UpstreamPlan): readonly Endpoint[] {
  const first = isHttpLike(resource.protocol) ? endpoints.find(each => each.healthy && hasName(each)) : undefined
  return first === undefined ? endpoints : endpoints.filter(({ address }) => address === first.address)
}

/** Without the link's SNI, the certificate must name one of the instances, because a cluster has one TLS context for all of them. */
function tlsOf({ tls, self: { protocol } }: LinkedService, endpoints: readonly Endpoint[]): Json | undefined {
  if (tls === undefined) return undefined
  const { caFile, certFile, keyFile, sni } = tls
  const hosts = sni ? [sni] : [...new Set(endpoints.map(each => each.address.toLowerCase()))].sort(compareText)
  // Envoy would accept any name if the list were empty.
  const [first = 'no-instance.invalid', ...others] = hosts
  const names = [first, ...others].map(host => ({ san_type: isIpAddress(host) ? 'IP_ADDRESS' : 'DNS', matcher: { exact: host } }))
  return extension('tls', 'transport_sockets.tls.v3.UpstreamTlsContext', {
    sni: others.length > 0 || isIpAddress(first) ? undefined : first,
    common_tls_context: {
      tls_params: { tls_maximum_protocol_version: 'TLSv1_3' },
      alpn_protocols: isHttp2(protocol) ? ['h2'] : isHttpLike(protocol) ? ['http/1.1'] : [],
      tls_certificates: certFile && keyFile ? [{ certificate_chain: { filename: certFile }, private_key: { filename: keyFile } }] : [],
      validation_context: { trusted_ca: { filename: caFile }, match_typed_subject_alt_names: names },
    },
  })
}
