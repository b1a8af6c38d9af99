/** The listeners at which the app of an Envoy calls its upstreams. */
import type { SidecarPlan } from '../plan.ts'
import { isHttpLike } from '../protocol.ts'
import { Clusters } from './clusters.ts'
import type { Configuration } from './configuration.ts'
import { httpManager, tcpProxy, tracingOf } from './filters.ts'
import { balanced, listenerAt } from './forms.ts'
import { readOwn } from './own-json.ts'
import { Called, routeTable } from './routes.ts'

export function addOutbound(into: Configuration, plan: SidecarPlan): void {
  const { self } = plan
  const clusters = new Clusters(into, self)
  const tracing = tracingOf(into, self)
  for (const [name, { resource }] of [...plan.upstreams, ...plan.chains]) {
    const { listen } = resource
    if (listen === undefined) continue
    const { listenerJson, clusterJson, isBalanced } = self.envoy?.upstreams?.[name] ?? {}
    if (clusterJson !== undefined && plan.chains.has(name))
      into.problems.add(`envoy_cluster_json of ${name} is ignored, because a router, splitter or failover leads to several clusters`)
    const called = new Called(name, plan, clusters)
    const cluster = isHttpLike(called.protocol) ? undefined : called.cluster()
    if (cluster === undefined) into.put('routes', routeTable(name, called.routes()))
    if (listenerJson !== undefined) {
      const own = readOwn(into, `envoy_listener_json of ${name}`, listenerJson, 'listener')
      if (own) into.add('listener', own['name'] as string, () => own, [listenerJson])
      continue
    }
    const make = () => {
      const [service, peer] = name.split('?peer=') as [string, string?]
      const stats =
        peer === undefined ? `upstream.${service}.default.default.${self.datacenter}` : `upstream_peered.${service}.default.${peer}`
      const filters = [cluster === undefined ? httpManager(self, stats, name, [], tracing) : tcpProxy(self, stats, cluster)]
      return listenerAt(name, listen, { filter_chains: [{ filters }], traffic_direction: 'OUTBOUND', ...balanced(isBalanced) })
    }
    into.add('listener', listenerAt(name, listen, {}).name, make, [self, resource, cluster])
  }
}
