/** An Envoy as a mesh gateway: a filter chain for each server name. At each address, it serves the names that callers of any cluster may use. */
import { partitionOf } from '../names/partition-name.ts'
import type { GatewayPlan, GatewayRoute } from '../plan/plan.ts'
import type { Self } from '../snapshot/snapshot.ts'
import { internalSni } from '../names/sni.ts'
import { nameKey } from '../names/service-name.ts'
import { tellingTargets } from './called-names.ts'
import { Clusters } from './clusters.ts'
import type { Configuration } from './configuration.ts'
import { addByServerName, alpnOf, httpManager, rbacFilter, tcpProxy } from './filters.ts'
import { extension, quoted, regex, type Json } from './forms.ts'
import { Called, routeTable } from './routes.ts'
import { serverTls, verifiedBy } from './tls.ts'
import { filtersForHosts, setsHost } from './host-script.ts'
import { askingForUnreached } from './unreached-app.ts'

const exported = 'exported~'

export function addMeshGateway(into: Configuration, plan: GatewayPlan): void {
  const { self } = plan
  const clusters = new Clusters(into, self, exported)
  const chains = new Map<string, () => Json>()
  const from: unknown[] = []
  for (const route of plan.shared.values()) {
    const { sni, upstream, scope } = route
    if (upstream === undefined) {
      const cluster = clusters.plain(passedTo(self, route), route.endpoints, scope === 'imported' || scope === 'peer-server')
      chains.set(sni, () => ({ filters: [tcpProxy(self, statsOf(self, route), cluster)] }))
      from.push(sni, scope, cluster)
      continue
    }
    const realm = [...plan.roots.values()].find(({ peer }) => peer === route.peer && peer !== '')?.realm
    if (realm === undefined) continue
    const called = new Called(upstream, plan, clusters)
    const routes = called.routes()
    into.put('routes', {
      ...routeTable(upstream, routes, askingForUnreached),
      ...tellingTargets(upstream, plan.calledNames.get(nameKey(upstream))),
    })
    chains.set(sni, () => endingTls(plan, route, called.protocol, realm, setsHost(routes)))
    from.push(sni, upstream, called.protocol, realm, setsHost(routes))
  }
  addByServerName(into, self, chains, from)
}

/**
 * Returns the cluster name for a route whose bytes pass through. An exported HTTP service uses its SNI as the name, because the name that
 * Consul would use is reserved for a cluster with TLS, which a service-router may need.
 */
function passedTo({ datacenter, trustDomain, partition }: Self, { sni, scope, service, peer, hasRequests }: GatewayRoute): string {
  return scope === 'exported' && peer !== '' && !hasRequests ? exported + internalSni(service, datacenter, trustDomain, partition) : sni
}

function statsOf({ datacenter, partition }: Self, { scope, service, peer }: GatewayRoute): string {
  if (scope === 'exported' && peer !== '') return `mesh_gateway_local_peered.${service}.default.${partitionOf(partition)}.${datacenter}`
  return scope === 'server' || scope === 'peer-server' ? `mesh_gateway_local.${service}.${peer}` : 'mesh_gateway_local.default'
}

/**
 * Builds a filter chain that terminates TLS. Sidecars trust the caller that the gateway names in X-Forwarded-Client-Cert, so the header
 * must hold exactly one URI, which belongs to this route's peer and its partition.
 */
function endingTls({ self }: GatewayPlan, route: GatewayRoute, protocol: string, realm: string, hasHosts: boolean): Json {
  const element = String.raw`By=[^;,]*;Hash=[0-9a-f]*;Cert="[^";,]*";URI=spiffe://${quoted(realm)}/ns/[^;,"\s]+`
  const policy = {
    permissions: [{ any: true }],
    principals: [{ header: { name: 'x-forwarded-client-cert', string_match: regex(element) } }],
  }
  const guard = extension(rbacFilter, 'filters.http.rbac.v3.RBAC', {
    rules: { action: 'ALLOW', policies: { [`peer:${route.peer}`]: policy } },
  })
  const naming = { forward_client_cert_details: 'SANITIZE_SET', set_current_client_cert_details: { cert: true, uri: true } }
  return {
    filters: [httpManager(self, statsOf(self, route), route.upstream!, [guard, ...filtersForHosts(hasHosts)], naming)],
    transport_socket: serverTls(alpnOf(protocol), verifiedBy(realm, [{ prefix: `spiffe://${realm}/` }]), self.incomingTls),
  }
}
