/** Reports settings that some connected proxies cannot apply, because they are Envoys or have not been upgraded. */
import { gatewayRoute, routeProblem } from '../../mesh/sharing/app-reach.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { allowedOrigins, registeredUrl } from '../../../mesh/catalog/managed-service.ts'
import { customLogNote, hasCustomLog } from '../../../mesh/config/envoy-limits.ts'
import { hostSource, sidecarSourceAddress, sourceAddressMeta } from '../../../mesh/catalog/source-address.ts'
import { importedHosts } from '../../../mesh/authorization/imports.ts'
import { metricsSettings } from '../../../mesh/config/metrics-settings.ts'
import { isHttpLike } from '../../../mesh/config/protocol.ts'
import { consumersIn } from '../../../mesh/routing/exported.ts'
import type { NodeService } from '../../../mesh/catalog/service.ts'
import { proxyKey } from '../../../wire/proxies/traffic-report.ts'
import { namesLeadingTo } from '../../state/catalog/entries/chains.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { servicesOf, skippedQuotas } from '../../mesh/sharing/envoy-quotas.ts'
import { isOpenToPartners, localPartnerProblem } from '../../mesh/sharing/local-partners.ts'
import { ignoresVirtualPorts } from '../../mesh/traffic/ignored-ports.ts'
import type { TrafficScene } from '../../mesh/traffic/traffic-rows.ts'
import { type ServingProxy, forgedPartnerNote } from './forged-partner.ts'
import type { Found } from './problems.ts'
import { isOutdated, lacksHostSource, streamCapabilities, type Capabilities } from '../../../wire/snapshots/proxy-capabilities.ts'
import { problemOf } from './unenforced-problems.ts'

interface Rule {
  /** Selects the proxies by the capabilities of their streams. */
  affects: (capabilities: Capabilities) => boolean
  /** Returns a problem if this proxy needs what it lacks. */
  find: (proxy: NodeService, tables: Tables, by: Authorizer, serving: ServingProxy) => Found | undefined
  /** True if one example is reported, instead of one problem for each service. */
  isOnce?: boolean
}

const runsEnvoy = (capabilities: Capabilities) => capabilities.has('envoy')
const firstHost = (tables: Tables) => importedHosts(tables.configEntries('imported-services').value)[0]

/** A limitation of Envoy is only a warning, because no configured restriction is violated. */
function envoyLimit(advice: string, textOf: (proxy: NodeService, tables: Tables) => string | false | undefined): Rule {
  const find: Rule['find'] = (proxy, tables) => {
    const text = textOf(proxy, tables)
    return text ? { kind: 'not-enforced', text: `${proxy.service} is an Envoy: ${text}.`, advice } : undefined
  }
  return { affects: runsEnvoy, find, isOnce: true }
}

const rules: Rule[] = [
  { affects: isOutdated, find: outdatedProxy },
  { affects: runsEnvoy, find: skippedQuota },
  envoyLimit('Use a proxy of isthmus for exported services, or start Envoy with a shorter --drain-time-s.', (proxy, tables) => {
    const exports = tables.configEntry('exported-services', tables.partitionName).value
    const isShared = servicesOf(proxy, tables).some(
      each => isHttpLike(tables.protocol(each).value) && consumersIn(exports, each).length > 0,
    )
    return isShared && "after a revocation, a peer's in-flight requests continue until its drain time"
  }),
  envoyLimit(
    'Remove it, and set AccessLogs in proxy-defaults.',
    ({ proxy }, tables) =>
      hasCustomLog({ ...tables.configEntry('proxy-defaults', 'global').value?.config, ...proxy.config }) && customLogNote,
  ),
  envoyLimit('Use a sidecar of isthmus for apps that call these hosts.', ({ kind }, tables) => {
    const host = kind === 'connect-proxy' && firstHost(tables)?.host
    return host && `it serves no DNS, so imported hosts such as ${host} are not enforced, and its app resolves them outside the mesh`
  }),
  envoyLimit(
    'Give it an envoy_prometheus_bind_addr with a port other than 0 in the Config of its registration, and restart it.',
    (proxy, tables) => {
      const metrics = metricsSettings(proxy.proxy.config, tables.configEntry('proxy-defaults', 'global').value?.config)
      return metrics?.freeScrapeHost !== undefined && 'it cannot take a free port for its metrics, so Prometheus lacks them'
    },
  ),
  { affects: capabilities => runsEnvoy(capabilities) || isOutdated(capabilities), find: ignoredPorts },
  { affects: lacksHostSource, find: closedSidecar },
  { affects: runsEnvoy, find: unservedApp },
  { affects: runsEnvoy, find: forgedPartner },
]

export function* capabilityProblems(scene: TrafficScene, by: Authorizer, isTemporary: boolean): Generator<Found> {
  const { tables, heard } = scene
  const streams = streamCapabilities(heard)
  const proxies = [...tables.services().value.keys()]
    .flatMap(name => (by.allows('service', 'read', name) ? tables.instances(name).value : []))
    .flatMap(
      ({ node, service }) =>
        streams.get(proxyKey(node.node, service.id))?.map(capabilities => ({ node: node.node, proxy: service, capabilities })) ?? [],
    )
  if (!isTemporary) yield* localPartners(proxies, scene, by)
  for (const { affects, find, isOnce } of rules) {
    const reported = new Set<string>()
    for (const serving of proxies) {
      const { proxy, capabilities } = serving
      const found = affects(capabilities) && !reported.has(proxy.service) && find(proxy, tables, by, serving)
      if (!found) continue
      yield found
      if (isOnce) break
      reported.add(proxy.service)
    }
  }
}

function outdatedProxy(proxy: NodeService): Found {
  return {
    kind: 'not-enforced',
    severity: 'critical',
    text: `An instance of ${proxy.service} or its agent has not been upgraded, so it lacks the fixes of this release.`,
    advice: 'Upgrade and restart both; on a host of "isthmus up", repeat that command.',
  }
}

function ignoredPorts(proxy: NodeService, tables: Tables, by: Authorizer, { capabilities }: ServingProxy): Found | undefined {
  const listed = tables.virtualPorts().value.find(each => by.allows('service', 'read', each.name))
  if (!listed || !ignoresVirtualPorts(proxy, capabilities, tables)) return undefined
  return {
    kind: 'not-enforced',
    text: `An instance of ${proxy.service} ignores VirtualPorts, so for its app, every port of a name such as ${listed.host} leads to ${listed.name}.`,
    advice: `${runsEnvoy(capabilities) ? 'Replace that Envoy with a sidecar of isthmus' : 'Upgrade that sidecar'}, or let the app call each port's service by its own name.`,
  }
}

function* localPartners(proxies: readonly ServingProxy[], scene: TrafficScene, by: Authorizer): Generator<Found> {
  const reported = new Set<string>()
  const routes = new Map(scene.heard.flatMap(each => each.reports).map(({ proxy, report }) => [proxy, report.appRoute]))
  for (const { node, proxy, capabilities } of proxies)
    for (const service of servicesOf(proxy, scene.tables)) {
      const traits = { isLinux: capabilities.has('host-source'), isEnvoy: capabilities.has('envoy') }
      const route = traits.isEnvoy ? undefined : (routes.get(proxyKey(node, proxy.id)) ?? gatewayRoute(service, proxy, scene.tables))
      const problem =
        !reported.has(service) && (localPartnerProblem(service, proxy, scene.tables, traits) ?? routeProblem(service, route, scene.tables))
      if (!problem || !by.allows('service', 'read', service) || !isOpenToPartners(service, scene)) continue
      reported.add(service)
      yield { kind: 'not-enforced', severity: 'critical', ...problem }
    }
}

function unservedApp({ service, proxy }: NodeService): Found | undefined {
  const isGuarded = proxy.upstreams?.some(each => allowedOrigins(each))
  if (!isGuarded && registeredUrl(proxy)?.scheme !== 'https') return undefined
  return {
    kind: 'not-enforced',
    severity: 'critical',
    text: `An instance of ${service} is an Envoy, so ${isGuarded ? "other partners' web pages can use its ports" : 'it cannot reach its https:// app'}.`,
    advice: 'Run a sidecar of isthmus.',
  }
}

function forgedPartner(proxy: NodeService, tables: Tables, by: Authorizer, serving: ServingProxy): Found | undefined {
  if (!by.allows('node', 'read', serving.node)) return undefined
  const exports = tables.configEntry('exported-services', tables.partitionName).value
  const isShared = (service: string) => namesLeadingTo(tables, service).value.some(name => consumersIn(exports, name).length > 0)
  const [note] = servicesOf(proxy, tables)
    .filter(service => isShared(service) && by.allows('service', 'read', service))
    .flatMap(service => forgedPartnerNote(service, serving, tables) ?? [])
  return note && { kind: 'not-enforced', ...note }
}

function sourceAddressIn(tables: Tables, sidecar: NodeService): string | undefined {
  const defaults = tables.configEntry('service-defaults', sidecar.proxy.destinationServiceName ?? '').value
  return sidecarSourceAddress(sidecar, defaults?.meta?.[sourceAddressMeta])
}

function closedSidecar(sidecar: NodeService, tables: Tables): Found | undefined {
  if (sidecar.proxy.localServiceSocketPath || sourceAddressIn(tables, sidecar) !== hostSource) return undefined
  return {
    kind: 'not-enforced',
    severity: 'critical',
    text: `An instance of ${sidecar.service} refuses all callers, because it cannot apply the source address "host".`,
    advice: 'Run a sidecar of isthmus on Linux, or set the source address 127.0.0.6.',
  }
}

function skippedQuota(proxy: NodeService, tables: Tables): Found | undefined {
  const [quota] = skippedQuotas(proxy, tables)
  const text = `an instance of ${proxy.service} is an Envoy, which ignores these limits`
  return quota && problemOf(quota.entry, { text, advice: 'replace it with a proxy of isthmus' })
}
