/** The listeners at which the app of an Envoy calls its upstreams. */
import { pageFilters } from './foreign-pages.ts'
import { partitionOf } from '../names/partition-name.ts'
import type { SidecarPlan } from '../plan/plan.ts'
import { isHttpLike } from '../config/protocol.ts'
import { names, type Self } from '../snapshot/snapshot.ts'
import { addCapture, type UpstreamWay } from './capture.ts'
import { Clusters } from './clusters.ts'
import type { Configuration } from './configuration.ts'
import { httpManager, tcpProxy, tracingOf } from './filters.ts'
import { balanced, type Json, listenerAt } from './forms.ts'
import { readEscapeHatch } from './escape-hatches.ts'
import { Called, routeTable } from './routes.ts'
import { filtersForHosts, setsHost } from './host-script.ts'
import { askingForUnreached } from './unreached-app.ts'

export function addOutbound(into: Configuration, plan: SidecarPlan): void {
  const { self } = plan
  const clusters = new Clusters(into, self)
  const tracing = tracingOf(into, self)
  const ways = new Map<string, UpstreamWay>()
  const wayTo = (name: string) => {
    if (ways.has(name)) return ways.get(name)!
    const called = new Called(name, plan, clusters)
    const cluster = isHttpLike(called.protocol) ? undefined : called.cluster()
    const routes = cluster === undefined ? called.routes() : undefined
    if (routes) into.put('routes', routeTable(name, routes, askingForUnreached))
    const { stats } = namesOf(name, self)
    const hasHosts = setsHost(routes ?? [])
    const filters = (guards: readonly Json[] = []) => [
      cluster === undefined
        ? httpManager(self, stats, name, [...guards, ...filtersForHosts(hasHosts)], tracing)
        : tcpProxy(self, stats, cluster),
    ]
    ways.set(name, { cluster, routes, filters, refusedMark: called.refusedMark })
    return ways.get(name)!
  }
  for (const [name, { resource }] of [...plan.upstreams, ...plan.chains]) {
    const { listen } = resource
    if (listen === undefined) continue
    const { listenerJson, clusterJson, isBalanced } = self.envoy?.upstreams?.[name] ?? {}
    const isChain = plan.chains.has(name)
    if (isChain && (clusterJson ?? listenerJson) !== undefined)
      into.problems.add(
        `the custom listener and cluster of ${name} are ignored, because a router, splitter or failover leads to several clusters`,
      )
    const { cluster, routes = [], filters, refusedMark } = wayTo(name)
    // Ignore a custom listener if no import allows the upstream. Envoy keeps a removed cluster for its drain time, and the custom listener
    // would still lead there.
    if (listenerJson !== undefined && !isChain && !refusedMark) {
      addOwnListener(into, name, listenerJson, clusters.renamed.has(name))
      continue
    }
    const { id } = namesOf(name, self)
    const { webAccess, portAccess, peer = '' } = plan.upstreams.get(name)?.resource ?? {}
    // With SO_REUSEPORT, another app's calls could arrive here and get this proxy's identity.
    const enable_reuse_port = into.around.hasExclusivePorts ? false : undefined
    const make = () =>
      listenerAt(id, listen, {
        filter_chains: [{ filters: filters(pageFilters(webAccess ?? portAccess, peer)), ...(refusedMark && { name: refusedMark }) }],
        traffic_direction: 'OUTBOUND',
        enable_reuse_port,
        ...balanced(isBalanced),
      })
    into.add('listener', listenerAt(id, listen, {}).name, make, [self, resource, cluster, refusedMark, setsHost(routes)])
  }
  addCapture(into, plan, wayTo)
}

/** Adds an upstream's custom listener, unless its cluster was renamed: the listener would then lead to the cluster of another upstream. */
function addOwnListener(into: Configuration, upstream: string, text: string, hasRenamedCluster: boolean): void {
  const key = `envoy_listener_json of ${upstream}`
  const own = readEscapeHatch(into, key, text, 'listener')
  if (own === undefined) return
  const name = own['name'] as string
  if (hasRenamedCluster || into.has('listener', name))
    into.problems.add(`${key} is left out, because its name or that of its cluster is taken`)
  else into.add('listener', name, () => own, [text])
}

/** Returns the listener's name and its stats prefix, as Consul forms them. */
function namesOf(upstream: string, self: Self): { id: string; stats: string } {
  const query = names.queryOf(upstream)
  if (query !== undefined) return { id: `prepared_query:${query}`, stats: `upstream.prepared_query_${query}` }
  const { service, peer, partition = partitionOf(self.partition) } = names.parse(upstream)
  return {
    id: upstream,
    stats: peer === '' ? `upstream.${service}.default.${partition}.${self.datacenter}` : `upstream_peered.${service}.default.${peer}`,
  }
}
