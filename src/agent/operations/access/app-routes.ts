/** Asks the sidecars of the services that `share` opens how they reach their apps, so that a share which cannot work is refused. */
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

/** A sidecar that has not reported by then is left to `check`. */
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
  const testing = streams.filter(each => !isOutdated(each.capabilities) && !isXdsClient(each.capabilities))
  const routes = await reportedRoutes(call, new Set(testing.map(each => proxyKey(each.node, each.proxyId))).intersection(services))
  const warnings = new Set<string>()
  for (const [proxy, route] of routes) {
    const problem = routeProblem(services.get(proxy)!, route, tables)
    if (problem && route === 'dropped') throw new MeshError('bad-request', `Nothing was changed. ${problem.text} ${problem.advice}`)
    if (problem && route !== 'host-address') warnings.add(`${problem.text} ${problem.advice}`)
  }
  return [...warnings]
}

async function reportedRoutes(call: AccessRequest, proxies: ReadonlySet<string>): Promise<Map<string, string | undefined>> {
  const routes = new Map<string, string | undefined>()
  for (const endMs = performance.now() + maxWaitMs; routes.size < proxies.size && performance.now() < endMs;) {
    const { heard } = await call.agent.traffic.scene()
    for (const { proxy, report } of heard.flatMap(each => each.reports))
      if (proxies.has(proxy) && report.appRoute !== 'testing') routes.set(proxy, report.appRoute)
    if (routes.size < proxies.size) await delay(100)
  }
  return routes
}
