/** The listeners at which the app of an Envoy calls its upstreams. */
import type { SidecarPlan } from '../plan.ts'
import { isHttpLike } from '../protocol.ts'
import { Clusters } from './clusters.ts'
import type { Configuration } from './configuration.ts'
import { httpManager, tcpProxy } from './filters.ts'
import { listenerAt } from './forms.ts'
import { Called, routeTable } from './routes.ts'

export function addOutbound(into: Configuration, plan: SidecarPlan): void {
  const { self } = plan
  const clusters = new Clusters(into, self)
  for (const [name, { resource }] of [...plan.upstreams, ...plan.chains]) {
    const { listen } = resource
    if (listen === undefined) continue
    const called = new Called(name, plan, clusters)
    const [service, peer] = name.split('?peer=') as [string, string?]
    const stats =
      peer === undefined ? `upstream.${service}.default.default.${self.datacenter}` : `upstream_peered.${service}.default.${peer}`
    const cluster = isHttpLike(called.protocol) ? undefined : called.cluster()
    if (cluster === undefined) {
      const table = routeTable(name, called.routes())
      into.add('routes', name, () => table, [JSON.stringify(table)])
    }
    const make = () => {
      const filters = [cluster === undefined ? httpManager(self, stats, name) : tcpProxy(self, stats, cluster)]
      return listenerAt(name, listen, { filter_chains: [{ filters }], traffic_direction: 'OUTBOUND' })
    }
    into.add('listener', listenerAt(name, listen, {}).name, make, [self, resource, cluster])
  }
}
