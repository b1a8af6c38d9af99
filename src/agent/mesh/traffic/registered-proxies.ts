/** The proxies and gateways of the catalog, and whether their checks say that they run. */
import { causeOf, tlsFaultOf } from '../../../mesh/catalog/check-cause.ts'
import { aggregateStatus, type HealthCheck } from '../../../mesh/catalog/check.ts'
import { podCheck, podMeta } from '../../../mesh/catalog/kubernetes.ts'
import { appTlsOf, shownAppUrl } from '../../../mesh/catalog/managed-service.ts'
import { isManaged } from '../../../mesh/catalog/single-host.ts'
import { hasConsumer } from '../../../mesh/routing/exported.ts'
import { grantsAccess } from '../../../mesh/sharing/shares.ts'
import { isEdgeKind } from '../../../mesh/snapshot/edge-listener.ts'
import type { Peering } from '../../../mesh/peering/peering.ts'
import type { CheckServiceNode, NodeService } from '../../../mesh/catalog/service.ts'
import { sidecarSuffix } from '../../../mesh/names/service-name.ts'
import type { RefusedProxy } from '../../../wire/proxies/traffic-report.ts'
import { namesLeadingTo } from '../../state/catalog/entries/chains.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { ipv4Loopback } from '../../../lib/dial/loopback.ts'
import { appTlsAdvice } from '../../../lib/dial/tls-fault.ts'
import { otherListenerAdvice } from '../../../lib/dial/other-listener.ts'

type CatalogTables = Pick<Tables, 'revision' | 'services' | 'instances'>

const lastListed = new WeakMap<CatalogTables, { revision: number; proxies: readonly CheckServiceNode[] }>()

/** The list is cached until the next write, because one scrape or summary reads it several times. */
export function registeredProxies(tables: CatalogTables): readonly CheckServiceNode[] {
  if (lastListed.get(tables)?.revision !== tables.revision)
    lastListed.set(tables, { revision: tables.revision, proxies: listProxies(tables) })
  return lastListed.get(tables)!.proxies
}

function listProxies(tables: CatalogTables): CheckServiceNode[] {
  return [...tables.services().value.keys()].flatMap(name =>
    // Compare the exact spelling, or an instance would be listed twice: service names that differ only in case have the same instances.
    tables.instances(name).value.filter(({ service }) => service.service === name && isProxy(service.kind)),
  )
}

export function isProxy(kind: string | undefined): boolean {
  return kind === 'connect-proxy' || kind === 'mesh-gateway' || isOtherGateway(kind)
}

function isOtherGateway(kind: string | undefined): boolean {
  return isEdgeKind(kind) || kind === 'terminating-gateway'
}

export function proxyNames(node: string, { id, kind, service, proxy }: NodeService): RefusedProxy {
  return {
    proxyId: id,
    node,
    service: proxy.destinationServiceName || service,
    kind: kind === 'mesh-gateway' ? 'mesh-gateway' : 'sidecar',
    ...(isOtherGateway(kind) && { isGateway: true }),
  }
}

/**
 * Ignores alias checks and pod readiness, which describe the app and not the proxy. Maintenance mode is intentional and does not count as
 * down.
 */
export function isProxyDown({ service, checks }: CheckServiceNode): boolean {
  const isOfApp = ({ type, checkId }: HealthCheck) => type === 'alias' || (checkId === podCheck.checkId && service.kind === 'connect-proxy')
  return aggregateStatus(checks.filter(each => !isOfApp(each))) === 'critical'
}

/** Returns the sidecar's pod as NAMESPACE/NAME if that pod is not ready. A terminating pod is not reported. */
export function unreadyPod({ service: { kind, meta }, checks }: CheckServiceNode): string | undefined {
  const isUnready = checks.some(each => each.checkId === podCheck.checkId && causeOf(each)?.kind === 'pod-not-ready')
  return isUnready && kind === 'connect-proxy' ? `${meta?.[podMeta.namespace]}/${meta?.[podMeta.name]}` : undefined
}

export function isAppDown({ node, service }: CheckServiceNode, tables: Pick<Tables, 'checksOfInstance'>): boolean {
  const id = service.proxy.destinationServiceId
  return Boolean(id) && aggregateStatus(tables.checksOfInstance(node.node, id!)) === 'critical'
}

export interface AppFault {
  text: string
  advice: string
}

/** Explains a failing health check of an app that listens on another address, fails in TLS, or was shared by its URL. */
export function appFaultOf(
  { node, service }: CheckServiceNode,
  tables: Pick<Tables, 'checksOfInstance' | 'protocol'>,
): AppFault | undefined {
  for (const check of tables.checksOfInstance(node.node, service.proxy.destinationServiceId ?? '')) {
    const cause = causeOf(check)
    if (cause?.kind === 'other-listener' && cause.detail)
      return { text: `Its port is open only on ${cause.detail}.`, advice: otherListenerAdvice(cause.detail) }
    const [tls, fault] = [appTlsOf(service.proxy), cause && tlsFaultOf(cause)]
    if (tls && fault) return { text: fault.text, advice: appTlsAdvice(fault.kind, service.proxy.localServiceAddress ?? ipv4Loopback, tls) }
  }
  const url = isManaged(service) && shownAppUrl(service.proxy, tables.protocol(service.proxy.destinationServiceName ?? '').value)
  if (!url) return undefined
  return {
    text: `The app does not answer at ${url}.`,
    advice: 'Start the app. If it has moved, repeat the share command with the new --app.',
  }
}

export interface GatewayCount {
  gateways: number
  gatewaysUp: number
}

/**
 * Counts the mesh gateways of a peer, or of this cluster if `peer` is empty. A peer sends its gateways as the proxies of each exported
 * service.
 */
export function gatewaysOf(tables: Tables, peer: string): GatewayCount {
  if (peer === '') return countOf(tables.gateways().value)
  for (const { service } of tables.importedServices(peer).value) {
    if (!service.endsWith(sidecarSuffix)) continue
    const gateways = tables.connectInstances(service.slice(0, -sidecarSuffix.length), peer).value
    if (gateways.length > 0) return countOf(gateways)
  }
  return countOf([])
}

function countOf(gateways: readonly CheckServiceNode[]): GatewayCount {
  return { gateways: gateways.length, gatewaysUp: gateways.filter(each => !isProxyDown(each)).length }
}

/** Returns the peers whose imported services are upstreams of this proxy. Each of these peers needs a mesh gateway. */
export function peersCalledBy({ service }: CheckServiceNode, tables: Tables): string[] {
  return (service.proxy.upstreams ?? []).flatMap(({ destinationName, destinationPeer: peer }) =>
    peer && tables.importedService(peer, destinationName) ? [peer] : [],
  )
}

/** True if an active peering exports a service with sidecars, in which case this cluster needs a mesh gateway. */
export function exportsSidecars({ state, streamStatus }: Peering, tables: Tables): boolean {
  return state === 'ACTIVE' && (streamStatus.exportedServices ?? []).some(name => tables.connectInstances(name).value.length > 0)
}

/** True for an app of `share --app` that no export leads to and no intention names. It may stop without harm. */
export function isUnusedApp({ service }: CheckServiceNode, tables: Tables): boolean {
  const name = service.proxy.destinationServiceName ?? ''
  if (!isManaged(service) || tables.configEntry('service-intentions', name).value?.sources.some(grantsAccess)) return false
  const exports = tables.configEntry('exported-services', tables.partitionName).value
  return !namesLeadingTo(tables, name).value.some(each => hasConsumer(exports, each, () => true))
}
