/** Asks the sidecars of the services that `share` opens how they reach their apps, so that a share which cannot work is refused. */
import type { ProxyStream } from '../../../wire/cluster/server-link.ts'
import { AppRouteAnswer } from '../../../wire/proxies/proxy-queries.ts'
import { setTimeout as delay } from 'node:timers/promises'
import { ipv4LoopbackOf } from '../../../lib/dial/loopback.ts'
import { MeshError } from '../../../lib/errors.ts'
import { podMeta } from '../../../mesh/catalog/kubernetes.ts'
import { proxyKey } from '../../../wire/proxies/traffic-report.ts'
import { isOutdated, isXdsClient } from '../../../wire/snapshots/proxy-capabilities.ts'
import { routeProblem } from '../../mesh/sharing/app-reach.ts'
import { isOpenToPartners } from '../../mesh/sharing/local-partners.ts'
import { sharingView } from '../../mesh/sharing/sharing-view.ts'
import { proxyStreams } from '../../mesh/traffic/confirm-change.ts'
import type { AccessRequest } from './request.ts'
import { partsOf, sharingSource } from './sharing-source.ts'

/** A sidecar that has not answered by then is left to `check`. */
const maxWaitMs = 3000

/** Returns warnings. Throws if a service is not shared yet, and partners could not reach its app. */
export async function reviewAppRoutes(call: AccessRequest, names: readonly string[]): Promise<string[]> {
  const source = sharingSource(call)
  const { tables, access } = sharingView(source)
  const services = new Map<string, string>()
  for (const service of names.flatMap(name => [name, ...access.otherTargets(name)])) {
    const sidecars = tables
      .connectInstances(service)
      .value.filter(({ service: { kind, meta } }) => kind === 'connect-proxy' && !meta?.[podMeta.uid])
      .filter(({ service: { proxy } }) => ipv4LoopbackOf(proxy.localServiceAddress || 'localhost'))
    if (sidecars.length > 0 && !isOpenToPartners(service, source))
      for (const each of sidecars) services.set(proxyKey(each.node.node, each.service.id), service)
  }
  if (services.size === 0) return []
  const { streams } = await proxyStreams(partsOf(call), { services: [...new Set(services.values())], meshGateways: false, revision: 0 })
  const testing = streams.filter(
    each => !isOutdated(each.capabilities) && !isXdsClient(each.capabilities) && services.has(proxyKey(each.node, each.proxyId)),
  )
  const routes = await Promise.all(testing.map(async each => [proxyKey(each.node, each.proxyId), await routeOf(call, each)] as const))
  const warnings = new Set<string>()
  for (const [proxy, route] of routes) {
    const problem = routeProblem(services.get(proxy)!, route, tables)
    if (problem && route === 'dropped') throw new MeshError('bad-request', `Nothing was changed. ${problem.text} ${problem.advice}`)
    if (problem && route !== 'host-address') warnings.add(`${problem.text} ${problem.advice}`)
  }
  return [...warnings]
}

/** A sidecar at another server cannot be queried, so its traffic report is awaited. */
async function routeOf({ agent: { traffic } }: AccessRequest, { node, proxyId }: ProxyStream): Promise<string | undefined> {
  const own = traffic.queries.on(node).find(each => each.proxyId === proxyId)
  if (own) return (await traffic.queries.ask(own, { kind: 'app-route' }, AppRouteAnswer, maxWaitMs))?.route
  for (const endMs = performance.now() + maxWaitMs; performance.now() < endMs; await delay(100)) {
    const reports = (await traffic.scene()).heard.flatMap(each => each.reports)
    const found = reports.find(({ proxy, report }) => proxy === proxyKey(node, proxyId) && report.appRoute !== 'testing')
    if (found) return found.report.appRoute
  }
  return undefined
}
