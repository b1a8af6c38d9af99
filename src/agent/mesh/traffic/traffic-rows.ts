/**
 * Joins the catalog with the reports of proxies. The rows hold only data that the requesting ACL token may read, so that nothing derived
 * from them can reveal more.
 */
import { allowsImported, type Authorizer } from '../../../mesh/acl/authorizer.ts'
import { isEdgeKind } from '../../../mesh/snapshot/edge-listener.ts'
import { publicFailure } from '../../../mesh/explain/explain-failures.ts'
import type { Explained } from '../../../mesh/failures/failure-reasons.ts'
import { otherPartition } from '../../../mesh/names/partition-name.ts'
import type { Peering } from '../../../mesh/peering/peering.ts'
import { isExportedToPartition } from '../../../mesh/routing/exported.ts'
import { nameKey, shown } from '../../../mesh/names/service-name.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import {
  type DeniedCaller,
  type PeerCondition,
  type ProxyCondition,
  type Rates,
  type ServiceTraffic,
  type UpstreamTraffic,
} from '../../../mesh/diagnostics/traffic-summary.ts'
import {
  reportLimits,
  type CallCounts,
  type HeardProxies,
  type RefusedProxy,
  type TrafficReport,
} from '../../../wire/proxies/traffic-report.ts'
import { isProxyNode, livenessId } from '../../state/catalog/liveness-check.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { callerRows, historySum, usageRates, type ReportedUsage } from './caller-rows.ts'
import { closedUpstreams, type ClosedUpstream } from './closed-upstreams.ts'
import { explainUnreached } from './failure-causes.ts'
import { knownProxies, type Heard } from './known-proxies.ts'
import { RateSum, rounded, type Failures } from './rate-sum.ts'
import { gatewaysOf, isAppDown, isProxyDown, appFaultOf, unreadyPod, isUnusedApp, type AppFault } from './registered-proxies.ts'
import { TargetSum } from './target-sum.ts'
import { hostHeaderOf } from '../../../mesh/match/host-rewrite.ts'

export interface TrafficScene {
  tables: Tables
  datacenter: string
  peerings: readonly Peering[]
  /** Returns the time since the last message on a peering's open stream. A change of the wall clock does not affect it. */
  silentMs: (id: string) => number | undefined
  /** The proxy reports of each server that responded. */
  heard: readonly HeardProxies[]
  /** The nodes of the servers that did not respond. Any proxy may be connected to one of them. */
  silentServers: readonly string[]
  nowMs: number
}

export interface UpstreamFailures extends Failures {
  targets: TargetSum
  /** Set if the catalog knows the cause. */
  explained: Explained | undefined
}

type NodeReport = TrafficReport & { node: string }

export interface ServiceRows {
  traffic: ServiceTraffic
  proxies: ProxyCondition[]
  reports?: readonly NodeReport[]
  usage: ReportedUsage[]
  /** The failures of inbound calls, and of the calls to each upstream by its qualified name. */
  failures: { inbound: Failures; upstreams: Map<string, UpstreamFailures> }
  closed: ClosedUpstream[]
  refusedHost?: TrafficReport['refusedHost']
  /** Why the health check of the app fails, if that is known. */
  appFault?: AppFault | undefined
  /** Qualified names of the denied callers for which an intention has permissions. */
  withPermissions: Set<string>
  /** True for an ingress or API gateway. Its inbound figures include the calls to its upstreams. */
  isEdge: boolean
  /** Maps a local upstream to the peer to which its service-resolver redirects all calls. */
  redirects: Map<string, string>
}

export interface TrafficRows {
  services: ServiceRows[]
  peers: PeerCondition[]
}

type OtherEnd = Pick<DeniedCaller, 'service' | 'peer' | 'partition'>

/** The proxies of one service. */
interface Group extends Pick<RefusedProxy, 'service' | 'kind'> {
  proxies: ProxyCondition[]
  reports: NodeReport[]
  closed: ClosedUpstream[]
  isEdge?: boolean
  appFault?: AppFault | undefined
}

export function trafficRows(scene: TrafficScene, by: Authorizer): TrafficRows {
  const { tables, peerings } = scene
  const groups = new Map<string, Group>()
  for (const { names, instance, heard, isClientOnly } of knownProxies(scene)) {
    const { service, kind, node } = names
    if (!by.allows('service', 'read', service) || !by.allows('node', 'read', node)) continue
    const group = entryOf(groups, `${kind} ${nameKey(service)}`, () => ({ service, kind, proxies: [], reports: [], closed: [] }))
    for (const { report } of heard?.reports.values() ?? []) group.reports.push({ ...report, node })
    // A client-only sidecar serves no calls, so it must not count as a proxy that is up.
    if (!isClientOnly) group.proxies.push(proxyRow(names, instance, heard, scene))
    if (!instance) continue
    if (isEdgeKind(instance.service.kind)) group.isEdge = true
    if (group.proxies.at(-1)!.isAppDown) group.appFault ??= appFaultOf(instance, tables)
    group.closed.push(...closedUpstreams(instance, tables, peerings))
  }
  const toPeers = new Map<string, RateSum>()
  const services = [...groups.values()].map(group => serviceRows(group, scene, by, toPeers))
  addPartnerSubsets(services)
  const peers = by.allows('peering', 'read') ? peerings.map(each => peerRow(each, toPeers.get(each.name), scene)) : []
  const fromPeers = new Map<string, ReportedUsage[]>()
  for (const each of services.flatMap(({ usage }) => usage)) entryOf(fromPeers, each.counts.peer, () => []).push(each)
  for (const row of peers) if (fromPeers.has(row.peer)) row.inbound = usageRates(fromPeers.get(row.peer)!)
  const histories = [...groups.values()]
    .filter(({ service }) => allowsImported(by, 'service') && by.allows('intention', 'read', service))
    .flatMap(({ reports }) => reports.flatMap(({ history = [] }) => history.filter(each => each.peer !== '')))
  return { services, peers: peers.map(row => ({ ...row, ...historySum(histories.filter(each => each.peer === row.peer)) })) }
}

/** A service's sidecars do not know their subsets, so these figures come from the mesh gateways that route the calls of partners. */
function addPartnerSubsets(services: readonly ServiceRows[]): void {
  const routed = new TargetSum()
  for (const report of services.flatMap(({ traffic, reports = [] }) => (traffic.kind === 'mesh-gateway' ? reports : [])))
    for (const each of report.upstreams) if (each.subsets) routed.add(each, report)
  const byService = Map.groupBy(routed.subsets.values(), each => nameKey(shown(each.target)))
  for (const { traffic } of services) {
    const subsets = byService.get(nameKey(traffic.service))?.map(({ subset, sum }) => Object.assign({ subset }, sum.rates))
    if (subsets) traffic.partnerSubsets = subsets.sort((a, b) => a.subset.localeCompare(b.subset))
  }
}

function proxyRow(
  names: RefusedProxy,
  instance: CheckServiceNode | undefined,
  known: Heard | undefined,
  { tables, heard, silentServers, nowMs }: TrafficScene,
): ProxyCondition {
  const reports = [...(known?.reports.values() ?? [])]
  // Anyone can send a wrong token in a proxy's name, so a refusal is ignored while the proxy has an open snapshot stream.
  const isRefused = known?.refused !== undefined && !known.follows
  const follows = known?.follows === true || (silentServers.length > 0 && !isRefused)
  const state = instance === undefined || isProxyDown(instance) ? 'down' : follows ? 'up' : 'detached'
  const reportedMs = least(reports.map(({ report, ageMs }) => (report.certificateMs === null ? null : report.certificateMs - ageMs)))
  // Decides whether the proxy holds the last certificate that was signed for it. That is true of a proxy that reaches no server, because it
  // can neither report nor renew. Its stream may still look open. For an open stream, assume it only in a cluster with a single server:
  // another server may have signed a later certificate and then restarted.
  const hasLastSigned = isRefused || state === 'detached' || (state === 'up' && heard.length + silentServers.length === 1)
  const leftMs = reportedMs ?? (hasLastSigned && known?.signedUntilMs !== undefined ? known.signedUntilMs - nowMs : null)
  const pod = instance && unreadyPod(instance)
  const staleCache = reports.find(each => each.report.staleCache)?.report.staleCache
  const isAgentLost =
    !follows && instance !== undefined && instance.checks.some(({ checkId, status }) => checkId === livenessId && status === 'critical')
  return {
    ...names,
    state,
    isRefused,
    ...(isRefused && known.refused?.isTooOld && { isTooOld: true }),
    isAgentLost,
    ...(isAgentLost && isProxyNode(instance.node) && { isOwnNode: true }),
    // Behind a load balancer, the reports may arrive at another server than the stream.
    ...(state === 'up' && known?.isSilent && reports.length === 0 && { isSilent: true }),
    isAppDown: instance !== undefined && isAppDown(instance, tables) && !isUnusedApp(instance, tables),
    ...(pod && { unreadyPod: pod }),
    ...(staleCache && { staleCache }),
    workers: reports.length,
    certificateSeconds: leftMs === null ? null : Math.floor(leftMs / 1000),
  }
}

/** Builds the rows of one service. As a side effect, adds the service's calls to peers to `toPeers`. */
function serviceRows(
  { service, kind, proxies, reports, closed, isEdge = false, appFault }: Group,
  { tables, datacenter }: TrafficScene,
  by: Authorizer,
  toPeers: Map<string, RateSum>,
): ServiceRows {
  const inbound = new RateSum()
  const upstreams = new Map<string, OtherEnd & { sum: RateSum; targets: TargetSum }>()
  const redirects = new Map<string, string>()
  for (const report of reports) {
    inbound.add(report.inbound, report)
    for (const each of report.upstreams) {
      if (isEdge) inbound.add(asReceived(each), report)
      if (!mayRead(by, each)) continue
      const { sum, targets } = entryOf(upstreams, shown(each), () => ({ ...otherEnd(each), sum: new RateSum(), targets: new TargetSum() }))
      sum.add(each, report)
      targets.add(each, report)
      // Skip mesh gateways, because they forward calls that a sidecar has already counted.
      if (kind !== 'sidecar' || each.partition) continue
      for (const served of each.peer === '' ? (each.servedBy ?? []) : [each])
        if (served.peer !== '') entryOf(toPeers, served.peer, () => new RateSum()).add(served, report)
    }
  }
  // The callers of a service reveal its intentions, so listing them needs `intention:read`.
  const seesCallers = by.allows('intention', 'read', service)
  const isNamed = (caller: OtherEnd) => mayName(caller, service, tables, by)
  const usage = (seesCallers ? reports : []).flatMap(report =>
    (report.callers ?? []).map(each => ({
      report,
      counts: isNamed(each) ? each : { ...each, service: '', peer: '', partition: undefined },
    })),
  )
  // A failure's detail may name the address or the identity of any instance, so it needs read access to all services and nodes.
  const seesDetails = by.allowsAll('service', 'read') && by.allowsAll('node', 'read')
  const traffic: ServiceTraffic = {
    service,
    kind,
    proxies: proxies.length,
    proxiesUp: proxies.filter(({ state }) => state !== 'down').length,
    proxiesReporting: proxies.filter(({ workers }) => workers > 0).length,
    certificateSeconds: least(proxies.map(each => each.certificateSeconds)),
    ...inbound.rates,
    denied: rounded(reports.reduce((sum, { denied, windowMs }) => sum + (denied * 1000) / windowMs, 0)),
    deniedCallers: seesCallers ? deniedCallers(reports, isNamed) : [],
    ...(usage.length > 0 && { callers: callerRows(usage) }),
    ...historySum(reports.flatMap(({ history = [] }) => history.filter(each => each.peer === ''))),
    upstreams: [...upstreams.values()]
      .map(each => ({ ...otherEnd(each), ...upstreamRates(each.sum), ...ofTargets(each.targets, by, seesDetails) }))
      .sort((a, b) => b.requests - a.requests)
      .slice(0, reportLimits.upstreams),
  }
  const failuresOf = ({ failures }: RateSum) => (seesDetails ? failures : { ...failures, ...publicFailure(failures) })
  const ofUpstream = ({ sum, targets }: { sum: RateSum; targets: TargetSum }): UpstreamFailures => {
    const { reason, target } = sum.failures
    const explained = target && mayRead(by, target) ? explainUnreached(reason, target, tables, datacenter) : undefined
    return { ...failuresOf(sum), targets, explained }
  }
  const unbound = reports.flatMap(each => each.unbound ?? []).map(each => ({ ...each, reason: 'unbound' as const }))
  return {
    traffic,
    proxies,
    reports,
    usage,
    failures: { inbound: failuresOf(inbound), upstreams: new Map([...upstreams].map(([name, each]) => [name, ofUpstream(each)])) },
    closed: [...new Map([...closed, ...unbound].filter(each => mayRead(by, each)).map(each => [shown(each), each])).values()],
    withPermissions: new Set(traffic.deniedCallers.filter(each => hasPermissions(each, service, tables)).map(shown)),
    isEdge,
    refusedHost:
      seesCallers && !hostHeaderOf(tables.configEntry('service-defaults', service).value)
        ? reports.find(each => each.refusedHost)?.refusedHost
        : undefined,
    appFault,
    redirects,
  }
}

/** Also counts a TCP connection as failed if it failed at the caller's proxy before any connection attempt to the upstream. */
function upstreamRates({ rates, failures }: RateSum): Rates {
  return rates.requests > 0 || rates.failedConnections > 0 ? rates : { ...rates, failedConnections: rounded(failures.rate) }
}

function ofTargets(
  targets: TargetSum,
  by: Authorizer,
  seesDetails: boolean,
): Pick<UpstreamTraffic, 'denied' | 'failovers' | 'servedBy' | 'direct' | 'subsets' | 'avoided'> {
  const { denials, failovers } = targets
  const isHttp = targets.served.values().some(({ sum }) => sum.rates.requests > 0)
  const denied = rounded([...denials.values()].reduce((sum, { rate }) => sum + rate, 0))
  const servedBy = [...targets.served.values()]
    .filter(({ target }) => mayRead(by, target))
    .map(({ target, sum }) => Object.assign(otherEnd(target), sum.rates))
    .sort((a, b) => b.requests - a.requests)
  const subsets = [...targets.subsets.values()]
    .filter(({ target }) => mayRead(by, target))
    .map(({ target, subset, sum }) => Object.assign(otherEnd(target), { subset }, sum.rates))
    .sort((a, b) => a.subset.localeCompare(b.subset) || a.peer.localeCompare(b.peer))
  const avoided = [...targets.avoided.values()]
    .filter(each => mayRead(by, each))
    .slice(0, reportLimits.targets)
    .map(({ name, peer, endpoint, cause, nextTrialMs }) => ({
      target: name,
      peer,
      // A peer's key reveals nothing, but a local address does.
      endpoint: endpoint && peer === '' && !seesDetails ? '' : endpoint,
      cause,
      nextTrialSeconds: nextTrialMs === undefined ? undefined : Math.ceil(nextTrialMs / 1000),
    }))
  return {
    ...(denied > 0 && { denied }),
    ...(failovers.size > 0 && { failovers: [...failovers] }),
    ...(servedBy.length > 0 && { servedBy }),
    // The pooled connections of HTTP are not counted by target.
    ...(targets.served.size > 0 && { direct: { ...targets.direct.rates, ...(isHttp && { connections: 0, failedConnections: 0 }) } }),
    ...(subsets.length > 0 && { subsets }),
    ...(avoided.length > 0 && { avoided }),
  }
}

/** Converts an edge gateway's upstream counts to inbound counts. An upstream connection corresponds to a client's connection only for TCP. */
function asReceived({ requests, errors, clientErrors, buckets, connections }: CallCounts): CallCounts {
  return { requests, errors, clientErrors, buckets, connections: requests === 0 ? connections : 0, failedConnections: 0 }
}

/** True if an intention with permissions applies to the caller. A denial by the default policy then means that no permission matched. */
function hasPermissions(caller: DeniedCaller, service: string, tables: Tables): boolean {
  const sources = tables.configEntry('service-intentions', service).value?.sources ?? []
  return (
    caller.service !== '' &&
    sources.some(
      ({ name, peer = '', partition, permissions = [] }) =>
        permissions.length > 0 &&
        peer === caller.peer &&
        otherPartition(partition, tables.partitionName) === caller.partition &&
        (name === '*' || name === caller.service),
    )
  )
}

/** True if the summary may name this caller. A caller in another partition is named only if the service is exported to that partition. */
function mayName(caller: OtherEnd, service: string, tables: Tables, by: Authorizer): boolean {
  if (!mayRead(by, caller)) return false
  return (
    !caller.partition ||
    isExportedToPartition(tables.configEntry('exported-services', tables.partitionName).value, service, caller.partition)
  )
}

/** Adds up the denials by caller and reason. Callers for which `isNamed` is false are counted anonymously. */
function deniedCallers(reports: readonly TrafficReport[], isNamed: (caller: OtherEnd) => boolean): DeniedCaller[] {
  const callers = new Map<string, DeniedCaller>()
  for (const report of reports) {
    for (const { count, reason, ...named } of report.deniedCallers) {
      const name = isNamed(named) ? otherEnd(named) : { service: '', peer: '' }
      entryOf(callers, `${reason} ${shown(name)}`, () => ({ ...name, reason, rate: 0 })).rate += (count * 1000) / report.windowMs
    }
  }
  return [...callers.values()]
    .sort((a, b) => b.rate - a.rate)
    .slice(0, reportLimits.callers)
    .map(each => ({ ...each, rate: rounded(each.rate) }))
}

function peerRow({ id, name, state, isGuest, streamStatus }: Peering, calls: RateSum | undefined, scene: TrafficScene): PeerCondition {
  const { tables, nowMs } = scene
  const { lastHeartbeat, freshness, rttMs } = streamStatus
  const silentMs =
    (state === 'ACTIVE' ? scene.silentMs(id) : undefined) ?? (lastHeartbeat === null ? null : nowMs - Date.parse(lastHeartbeat))
  return {
    peer: name,
    state,
    ...(isGuest && { isGuest }),
    silentSeconds: silentMs === null ? null : Math.max(0, Math.round(silentMs / 1000)),
    ...(rttMs !== undefined && { rttMs }),
    freshness: freshness ? { state: freshness.state, ageMs: freshness.ageMs, evidence: freshness.evidence } : null,
    ...gatewaysOf(tables, name),
    ...(calls ?? new RateSum()).rates,
  }
}

function otherEnd({ service, peer, partition }: OtherEnd): OtherEnd {
  return { service, peer, ...(partition && { partition }) }
}

/** ACL rules cannot name the services of a peer or of another partition, so one permission covers all imported services. */
export function mayRead(by: Authorizer, { service, peer, partition }: OtherEnd): boolean {
  return peer === '' && !partition ? by.allows('service', 'read', service) : allowsImported(by, 'service')
}

function least(values: readonly (number | null)[]): number | null {
  return values.reduce((found, each) => (each !== null && (found === null || each < found) ? each : found), null)
}

function entryOf<T>(map: Map<string, T>, key: string, make: () => NoInfer<T>): T {
  if (!map.has(key)) map.set(key, make())
  return map.get(key)!
}
