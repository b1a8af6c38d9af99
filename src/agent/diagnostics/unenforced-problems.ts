/**
 * Reports stored restrictions that no proxy enforces. They were written by an earlier release, restored from a backup, or left behind by a
 * deletion.
 */
import type { Authorizer } from '../../mesh/acl/authorizer.ts'
import { mayReadEntry } from '../../mesh/acl/entry-permissions.ts'
import { configEntryName } from '../../mesh/validation/config-entry-check.ts'
import type { ConfigEntry } from '../../mesh/config/config-entry.ts'
import { customLogNote, hasCustomLog } from '../../mesh/config/envoy-limits.ts'
import { limitOfPeer, type Quota } from '../../mesh/config/quotas.ts'
import { unenforcedOfProxy } from '../../mesh/catalog/unenforced-extension.ts'
import type { Unenforced } from '../../mesh/config/entry-problems.ts'
import { unboundGuard, unenforcedSetting } from '../../mesh/validation/unenforced.ts'
import { hostSource, sidecarSourceAddress, sourceAddressKey, sourceAddressMeta } from '../../mesh/catalog/source-address.ts'
import { hostHeaderOf } from '../../mesh/match/host-rewrite.ts'
import { importedHosts } from '../../mesh/authorization/imports.ts'
import { isHttpLike } from '../../mesh/config/protocol.ts'
import { consumersIn } from '../../mesh/routing/exported.ts'
import type { CheckServiceNode, NodeService } from '../../mesh/catalog/service.ts'
import { captureSettings } from '../../mesh/plan/transparent.ts'
import { proxyKey, type HeardProxies } from '../../wire/traffic-report.ts'
import { entriesTo } from '../catalog/intention-entries.ts'
import type { Tables } from '../catalog/tables.ts'
import type { Found } from './problems.ts'

/** Caches the result for each entry, so that the regexes of routes are not compiled again for each summary. */
const known = new WeakMap<ConfigEntry, Unenforced | undefined>()

export function* unenforcedProblems(tables: Tables, by: Authorizer, heard: readonly HeardProxies[]): Generator<Found> {
  const outdated = new Set(heard.flatMap(each => each.outdated ?? []))
  yield* skippedQuotas(tables, by, outdated, false)
  const envoys = new Set(heard.flatMap(each => each.envoys ?? []))
  yield* skippedQuotas(tables, by, envoys, true)
  yield* limitsOfEnvoys(tables, by, envoys)
  yield* skippedNormalization(tables, by, outdated)
  const lackingAppSettings = new Set(heard.flatMap(each => each.lackingAppSettings ?? []))
  yield* skippedAppSettings(tables, by, lackingAppSettings)
  yield* skippedHosts(tables, by, lackingAppSettings)
  yield* closedSidecars(tables, by, new Set([...envoys, ...heard.flatMap(each => each.lackingHostSource ?? [])]))
  const gateways = tables.configEntries('api-gateway').value
  for (const entry of tables.configEntries().value) {
    if (!known.has(entry)) known.set(entry, unenforcedSetting(entry))
    let found = known.get(entry)
    if (entry.kind === 'http-route') found ??= unboundGuard(entry, gateways)
    if (entry.kind === 'mesh' && entry.transparentProxy.meshDestinationsOnly) found ??= uncapturedApps(tables, by)
    const name = configEntryName(entry)
    if (found && mayReadEntry(by, entry.kind, name)) yield problemOf(`${entry.kind}/${name}`, found)
  }
  for (const name of tables.services().value.keys()) {
    const instance = tables.instances(name).value.find(({ service }) => unenforcedOfProxy(service.proxy))
    if (instance && by.allows('service', 'read', name))
      yield problemOf(`the registration of ${name}`, unenforcedOfProxy(instance.service.proxy)!)
  }
}

/**
 * Reports apps that can bypass MeshDestinationsOnly because they have no transparent proxy. The write of that setting is not refused, so
 * that it can be in place before the first transparent sidecar starts.
 */
function uncapturedApps(tables: Tables, by: Authorizer): Unenforced | undefined {
  const global = tables.configEntry('proxy-defaults', 'global').value
  const proxies = [...tables.services().value.keys()].flatMap(name =>
    tables.instances(name).value.flatMap(({ service: { proxy } }) => (proxy.destinationServiceName ? proxy : [])),
  )
  const direct = proxies.flatMap(proxy => {
    const service = proxy.destinationServiceName!
    return captureSettings(proxy, tables.configEntry('service-defaults', service).value, global).transparent ? [] : service
  })
  if (proxies.length > 0 && direct.length === 0) return undefined
  const example = direct.find(service => by.allows('service', 'read', service))
  return {
    text: `MeshDestinationsOnly needs a transparent proxy, so apps${example ? ` such as ${example}` : ''} can still dial any address`,
    advice: 'set Mode = "transparent" and run isthmus connect redirect-traffic, or remove the setting',
  }
}

/** `outdated` lists the proxies that ignore RequestNormalization because they, or their client agents, run an earlier release. */
function* skippedNormalization(tables: Tables, by: Authorizer, outdated: ReadonlySet<string>): Generator<Found> {
  if (outdated.size === 0 || !tables.configEntry('mesh', 'mesh').value?.http?.incoming?.requestNormalization) return
  for (const name of tables.services().value.keys()) {
    const isAffected = tables.instances(name).value.some(({ node, service: { id, kind, proxy } }) => {
      if (!outdated.has(proxyKey(node.node, id))) return false
      return (
        kind === 'terminating-gateway' ||
        (kind === 'connect-proxy' && isHttpLike(tables.protocol(proxy.destinationServiceName ?? '').value))
      )
    })
    if (isAffected && by.allows('service', 'read', name))
      yield problemOf('mesh/mesh', {
        text: `earlier releases ignore RequestNormalization, and an instance of ${name} or its client agent runs one`,
        advice: 'upgrade and restart both',
      })
  }
}

function sourceAddressIn(tables: Tables, sidecar: NodeService): string | undefined {
  const defaults = tables.configEntry('service-defaults', sidecar.proxy.destinationServiceName ?? '').value
  return sidecarSourceAddress(sidecar, defaults?.meta?.[sourceAddressMeta])
}

/** `lacking` lists the proxies that cannot apply the source address `host` (mesh/snapshot/without-host-source.ts). */
function* closedSidecars(tables: Tables, by: Authorizer, lacking: ReadonlySet<string>): Generator<Found> {
  if (lacking.size === 0) return
  const isClosed = ({ node, service }: CheckServiceNode) =>
    lacking.has(proxyKey(node.node, service.id)) && !service.proxy.localServiceSocketPath && sourceAddressIn(tables, service) === hostSource
  for (const name of tables.services().value.keys())
    if (by.allows('service', 'read', name) && tables.instances(name).value.some(isClosed))
      yield {
        kind: 'not-enforced',
        severity: 'critical',
        text: `An instance of ${name} refuses all callers, because it cannot apply the source address "host".`,
        advice: 'Run a current sidecar of isthmus on Linux, with a current agent, or set the source address 127.0.0.6.',
      }
}

function* skippedAppSettings(tables: Tables, by: Authorizer, lacking: ReadonlySet<string>): Generator<Found> {
  if (lacking.size === 0) return
  for (const name of tables.services().value.keys()) {
    const proxies = tables
      .instances(name)
      .value.flatMap(({ node, service }) => (lacking.has(proxyKey(node.node, service.id)) ? service : []))
    if (proxies.length === 0 || !by.allows('service', 'read', name)) continue
    const earlier = `an instance of ${name} or its client agent runs an earlier release`
    if (proxies.some(each => sourceAddressIn(tables, each)?.startsWith('127.')))
      yield problemOf(`the registration of ${name}`, {
        text: `${earlier}, which ignores ${sourceAddressKey}, so the app sees callers as 127.0.0.1`,
        advice: 'upgrade and restart both',
      })
    const services = proxies.flatMap(each => servicesOf(each, tables))
    const service = services.find(
      each => hostHeaderOf(tables.configEntry('service-defaults', each).value) && by.allows('service', 'read', each),
    )
    if (service)
      yield {
        kind: 'not-enforced',
        severity: 'warning',
        text: `The Host header of ${service} is not set: ${earlier}.`,
        advice: 'Upgrade and restart both.',
      }
  }
}

/** `earlier` lists the proxies that do not send `appSettingsHeader`. That header and imported hosts came in the same release. */
function* skippedHosts(tables: Tables, by: Authorizer, earlier: ReadonlySet<string>): Generator<Found> {
  const [imported] = earlier.size === 0 ? [] : importedHosts(tables.configEntries('imported-services').value)
  if (imported === undefined || !mayReadEntry(by, 'imported-services', imported.peer)) return
  const isEarlier = ({ node, service }: CheckServiceNode) =>
    service.kind === 'connect-proxy' && earlier.has(proxyKey(node.node, service.id))
  const name = [...tables.services().value.keys()].find(
    each => by.allows('service', 'read', each) && tables.instances(each).value.some(isEarlier),
  )
  if (name !== undefined)
    yield problemOf(`imported-services/${imported.peer}`, {
      text: `an instance of ${name} or its client agent runs an earlier release, so its app resolves imported hosts outside the mesh`,
      advice: 'upgrade and restart both',
    })
}

/**
 * Reports the limitations of Envoy proxies, each once with one example. They are only warnings, because no configured restriction is
 * violated.
 */
function* limitsOfEnvoys(tables: Tables, by: Authorizer, envoys: ReadonlySet<string>): Generator<Found> {
  if (envoys.size === 0) return
  const global = tables.configEntry('proxy-defaults', 'global').value?.config
  const proxies = [...tables.services().value.keys()]
    .filter(name => by.allows('service', 'read', name))
    .flatMap(name =>
      tables.instances(name).value.flatMap(({ node, service }) => (envoys.has(proxyKey(node.node, service.id)) ? service : [])),
    )
  const warning = (proxy: NodeService | undefined, text: string, advice: string): Found[] =>
    proxy ? [{ kind: 'not-enforced', severity: 'warning', text: `${proxy.service} is an Envoy: ${text}.`, advice }] : []
  const isSharedByRequest = (service: string) =>
    isHttpLike(tables.protocol(service).value) &&
    consumersIn(tables.configEntry('exported-services', tables.partitionName).value, service).length > 0
  yield* warning(
    proxies.find(each => servicesOf(each, tables).some(isSharedByRequest)),
    "after a revocation, a peer's in-flight requests continue until its drain time",
    'Use a proxy of isthmus for exported services, or start Envoy with a shorter --drain-time-s.',
  )
  yield* warning(
    proxies.find(each => hasCustomLog({ ...global, ...each.proxy.config })),
    customLogNote,
    'Remove it, and set AccessLogs in proxy-defaults.',
  )
  const [imported] = importedHosts(tables.configEntries('imported-services').value)
  yield* warning(
    imported && proxies.find(each => each.kind === 'connect-proxy'),
    `it serves no DNS, so imported hosts such as ${imported?.host} are not enforced, and its app resolves them outside the mesh`,
    'Use a sidecar of isthmus for apps that call these hosts.',
  )
}

function servicesOf({ service, proxy }: NodeService, tables: Tables): string[] {
  if (proxy.destinationServiceName) return [proxy.destinationServiceName]
  return tables.configEntry('terminating-gateway', service).value?.services?.map(each => each.name) ?? []
}

function* skippedQuotas(tables: Tables, by: Authorizer, proxies: ReadonlySet<string>, areEnvoys: boolean): Generator<Found> {
  if (proxies.size === 0) return
  for (const name of tables.services().value.keys()) {
    const instance = tables.instances(name).value.find(({ node, service }) => proxies.has(proxyKey(node.node, service.id)))
    const where = instance && by.allows('service', 'read', name) && entryWithQuota(instance.service, tables, areEnvoys)
    const text = `an instance of ${name} ${areEnvoys ? 'is an Envoy' : 'or its client agent runs an earlier release'}, which ignores these limits`
    if (where) yield problemOf(where, { text, advice: areEnvoys ? 'replace it with a proxy of isthmus' : 'upgrade and restart both' })
  }
}

/** Returns the name of the first config entry with a rate or connection limit that this proxy cannot enforce. */
function entryWithQuota(instance: NodeService, tables: Tables, isEnvoy: boolean): string | undefined {
  const { peerLimits } = tables.configEntry('mesh', 'mesh').value ?? {}
  if (instance.kind === 'mesh-gateway')
    return peerLimits?.some(each => each.maxConnections || each.bytesPerSecond) ? 'mesh/mesh' : undefined
  const config = { ...tables.configEntry('proxy-defaults', 'global').value?.config, ...instance.proxy.config }
  for (const service of servicesOf(instance, tables)) {
    const hasRequests = isEnvoy && isHttpLike(tables.protocol(service).value)
    // Envoy's rate limits for callers, peers and routes are in the route table, which a custom public listener does not use.
    const hasRates = hasRequests && !config['envoy_public_listener_json']
    const isSkipped = (quota: Quota | undefined) => quota?.maxConcurrentRequests || (quota?.requestsPerSecond && !hasRates)
    const limited = entriesTo(tables, service).value.find(entry =>
      entry.sources.some(each => each.action !== 'deny' && isSkipped(each.limits)),
    )
    if (limited) return `service-intentions/${limited.name}`
    const peers = consumersIn(tables.configEntry('exported-services', tables.partitionName).value, service)
    if (peers.some(peer => isSkipped(limitOfPeer(peerLimits, peer)))) return 'mesh/mesh'
    const { routes, requestsPerSecond } = tables.configEntry('service-defaults', service).value?.rateLimits?.instanceLevel ?? {}
    if ((routes?.length && !hasRates) || (requestsPerSecond && !hasRequests)) return `service-defaults/${service}`
  }
  return undefined
}

function problemOf(where: string, { text, advice }: Unenforced): Found {
  return {
    kind: 'not-enforced',
    severity: 'critical',
    text: `A restriction in ${where} is not enforced: ${text}.`,
    advice: `${advice[0]!.toUpperCase()}${advice.slice(1)}.`,
  }
}
