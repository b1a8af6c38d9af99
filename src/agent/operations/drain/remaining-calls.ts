/**
 * Finds the calls that still reach drained services, in the proxies' reports. The services of this cluster are measured by their own
 * sidecars and by those of the services that they are routed to. The services of a peer are measured by the sidecars of their callers.
 */
import { compareText } from '../../../lib/collections/order.ts'
import { isSameName, nameKey, shown } from '../../../mesh/names/service-name.ts'
import { isDrained, type DrainScope } from '../../../mesh/routing/drain.ts'
import { isEdgeKind } from '../../../mesh/snapshot/edge-listener.ts'
import type { DrainCalls, RemainingCalls } from '../../../wire/peering/drains.ts'
import { proxyKey, type Counts, type Target, type TrafficReport } from '../../../wire/proxies/traffic-report.ts'
import { isXdsClient, streamCapabilities, type Capabilities } from '../../../wire/snapshots/proxy-capabilities.ts'
import { knownProxies } from '../../mesh/traffic/known-proxies.ts'
import { rounded } from '../../mesh/traffic/rate-sum.ts'
import { isProxyDown } from '../../mesh/traffic/registered-proxies.ts'
import type { TrafficScene } from '../../mesh/traffic/traffic-rows.ts'
import { isTerminating } from '../../state/catalog/entries/linked-services.ts'
import { answeringServices, drainableServices } from './effects.ts'
import { obstacleOf, reasonTexts, type Reason } from './reasons.ts'

/** A running sidecar, or a gateway that makes or serves calls as one does. */
interface Proxy {
  service: string
  isEdge: boolean
  reports: TrafficReport[]
  streams: Capabilities[]
}

/** `caller` is absent for calls from outside the mesh, and for calls that cannot be measured. */
export interface Flow {
  caller?: Target
  target: Target
  rate: number
  open: number
  isFromOutside?: boolean
  /** True if the target is not drained, but answers a name that is. */
  isRouted?: boolean
}

/** The flows that are not visible to the reader are added up in one row, so that the cluster never looks idle to a restricted token. */
export function remainingCalls(scope: DrainScope, scene: TrafficScene, isVisible: (flow: Flow) => boolean): DrainCalls {
  const proxies = runningProxies(scene)
  const remaining = scope.peer === '' ? flowsToCluster(scope, proxies, scene) : flowsToPeer(scope, proxies)
  const byEnds = Map.groupBy(remaining, flow => (isVisible(flow) ? `${flow.caller && shown(flow.caller)} ${shown(flow.target)}` : ''))
  const Calls = Array.from(byEnds, ([ends, all]): RemainingCalls => {
    const [first] = all as [Flow]
    const { caller, target } = first
    const sum = { ...first, rate: all.reduce((rate, each) => rate + each.rate, 0), open: all.reduce((n, each) => n + each.open, 0) }
    const Reason = reasonOf(sum, proxies, scene)
    const [Caller, Service] =
      ends === '' ? ['(hidden)', '(hidden)'] : [caller ? shown({ ...caller, service: caller.service || '*' }) : '', shown(target)]
    return { Caller, Service, Rate: rounded(sum.rate), Open: sum.open, Reason, Text: reasonTexts[Reason] }
  })
  return {
    IsComplete: scene.heard.every(each => each.complete) && scene.silentServers.length === 0,
    Calls: Calls.sort((a, b) => b.Rate - a.Rate || compareText(a.Service + a.Caller, b.Service + b.Caller)),
  }
}

function runningProxies(scene: TrafficScene): Proxy[] {
  const capabilities = streamCapabilities(scene.heard)
  return knownProxies(scene).flatMap(({ names: { node, proxyId, service, kind }, instance, heard }) => {
    const streams = capabilities.get(proxyKey(node, proxyId)) ?? []
    const runs = streams.length > 0 || (instance && !isProxyDown(instance))
    const reports = Array.from(heard?.reports.values() ?? [], each => each.report)
    return kind === 'sidecar' && runs ? { service, isEdge: isEdgeKind(instance?.service.kind), streams, reports } : []
  })
}

/** A terminating gateway reports its callers for all of its services together, so it counts if it serves a drained one. */
function flowsToCluster(scope: DrainScope, proxies: readonly Proxy[], { tables, datacenter }: TrafficScene): Flow[] {
  const routed = scope.services?.flatMap(name => answeringServices(name, { tables, datacenter, trustDomain: '' })) ?? []
  const services = scope.services && [...new Set([...scope.services, ...routed])]
  const isRouted = ({ service }: Target) => routed.includes(nameKey(service)) && !isDrained(tables.drain('').value, service)
  const instances = (services ?? drainableServices('', tables)).flatMap(name => tables.connectInstances(name).value)
  const gateways = instances.filter(isTerminating).map(each => each.service.service)
  const withGateways = { peer: '', services: services?.concat(gateways) }
  const natives = instances.filter(each => each.service.connect.native && !isProxyDown(each))
  return [
    ...proxies.filter(each => isDrained(withGateways, each.service)).flatMap(inboundFlows),
    ...natives.map(({ service }) => unmeasured(service.service)),
  ].map(flow => Object.assign(flow, { isRouted: isRouted(flow.target) }))
}

function flowsToPeer(scope: DrainScope, proxies: readonly Proxy[]): Flow[] {
  const flows = proxies.flatMap(proxy => outboundFlows(proxy, scope.peer))
  return flows.filter(({ target }) => target.service === '*' || isDrained(scope, target.service))
}

function unmeasured(service: string): Flow {
  return { target: { service, peer: '' }, rate: 0, open: 0 }
}

function rateOf({ requests, connections }: Counts, { windowMs }: TrafficReport): number {
  return ((requests || connections) * 1000) / windowMs
}

function inboundFlows({ service, isEdge, reports }: Proxy): Flow[] {
  const target = { service, peer: '' }
  if (reports.length === 0) return [unmeasured(service)]
  if (isEdge) return reports.flatMap(report => outsideFlows(report, target))
  return reports.flatMap(report => [
    ...(report.callers ?? []).map(caller => ({ caller, target, rate: rateOf(caller, report), open: 0 })).filter(each => each.rate > 0),
    ...(report.open ?? []).filter(each => each.side === 'caller').map(caller => ({ caller, target, rate: 0, open: caller.count })),
  ])
}

/** The calls of an edge gateway may have moved to a peer, but they still need the gateway in this cluster. */
function outsideFlows(report: TrafficReport, target: Target): Flow[] {
  const rate = report.upstreams.reduce((sum, each) => sum + rateOf(each, report), 0)
  const open = (report.open ?? []).reduce((sum, each) => sum + (each.side === 'upstream' ? each.count : 0), 0)
  return rate + open > 0 ? [{ target, rate, open, isFromOutside: true }] : []
}

function outboundFlows({ service, reports }: Proxy, peer: string): Flow[] {
  const caller = { service, peer: '' }
  if (reports.length === 0) return [{ caller, target: { service: '*', peer }, rate: 0, open: 0 }]
  const flows = reports.flatMap(report => [
    ...report.upstreams
      .flatMap(upstream => (upstream.peer === '' ? (upstream.servedBy ?? []) : upstream))
      .map(target => ({ caller, target, rate: rateOf(target, report), open: 0 })),
    ...(report.open ?? []).filter(each => each.side === 'upstream').map(target => ({ caller, target, rate: 0, open: target.count })),
  ])
  return flows.filter(each => isSameName(each.target.peer, peer) && each.rate + each.open > 0)
}

function reasonOf({ caller, rate, open, isFromOutside, isRouted }: Flow, proxies: readonly Proxy[], { tables }: TrafficScene): Reason {
  if (caller === undefined) return isFromOutside ? 'edge' : 'unmeasured'
  if (isRouted) return 'routed'
  if (rate === 0 && open > 0) return 'open-connection'
  const peering = caller.peer === '' ? undefined : tables.peering(caller.peer).value
  if (peering) return obstacleOf(peering) ?? 'no-alternative'
  const streams = proxies.flatMap(each => (!caller.partition && isSameName(each.service, caller.service) ? each.streams : []))
  if (streams.some(isXdsClient)) return 'envoy'
  return rate === 0 ? 'unmeasured' : 'no-alternative'
}
