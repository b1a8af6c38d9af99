/**
 * Finds the calls that still reach drained services, in the proxies' reports. The services of this cluster are measured by their own
 * sidecars, and those of a peer by the sidecars of their callers.
 */
import { compareText } from '../../../lib/collections/order.ts'
import { isSameName, shown } from '../../../mesh/names/service-name.ts'
import { isDrained, type DrainScope } from '../../../mesh/routing/drain.ts'
import type { DrainCalls, RemainingCalls } from '../../../wire/peering/drains.ts'
import { proxyKey, type Counts, type Target, type TrafficReport } from '../../../wire/proxies/traffic-report.ts'
import { isOutdated, isXdsClient, streamCapabilities, type Capabilities } from '../../../wire/snapshots/proxy-capabilities.ts'
import { knownProxies } from '../../mesh/traffic/known-proxies.ts'
import { rounded } from '../../mesh/traffic/rate-sum.ts'
import { isProxyDown } from '../../mesh/traffic/registered-proxies.ts'
import type { TrafficScene } from '../../mesh/traffic/traffic-rows.ts'
import { obstacleOf, reasonTexts, type Reason } from './reasons.ts'

/** A running sidecar, or a gateway that makes or serves calls as one does. */
interface Proxy {
  service: string
  reports: TrafficReport[]
  streams: Capabilities[]
}

/** `caller` is absent for calls that cannot be measured. */
export interface Flow {
  caller?: Target
  target: Target
  rate: number
  open: number
}

/** The flows that are not visible to the reader are added up in one row, so that the cluster never looks idle to a restricted token. */
export function remainingCalls(scope: DrainScope, scene: TrafficScene, isVisible: (flow: Flow) => boolean): DrainCalls {
  const proxies = runningProxies(scene)
  const flows = proxies.flatMap(proxy => (scope.peer === '' ? inboundFlows(proxy) : outboundFlows(proxy, scope.peer)))
  const remaining = flows.filter(({ target }) => target.service === '*' || isDrained(scope, target.service))
  const byEnds = Map.groupBy(remaining, flow => (isVisible(flow) ? `${flow.caller && shown(flow.caller)} ${shown(flow.target)}` : ''))
  const Calls = Array.from(byEnds, ([ends, all]): RemainingCalls => {
    const [{ caller, target }] = all as [Flow]
    const sum = { caller, target, rate: all.reduce((rate, each) => rate + each.rate, 0), open: all.reduce((n, each) => n + each.open, 0) }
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
    return kind === 'sidecar' && runs ? { service, streams, reports: Array.from(heard?.reports.values() ?? [], each => each.report) } : []
  })
}

function rateOf({ requests, connections }: Counts, { windowMs }: TrafficReport): number {
  return ((requests || connections) * 1000) / windowMs
}

function inboundFlows({ service, reports }: Proxy): Flow[] {
  const target = { service, peer: '' }
  if (reports.length === 0) return [{ target, rate: 0, open: 0 }]
  return reports.flatMap(report => [
    ...(report.callers ?? []).map(caller => ({ caller, target, rate: rateOf(caller, report), open: 0 })).filter(each => each.rate > 0),
    ...(report.open ?? []).filter(each => each.side === 'caller').map(caller => ({ caller, target, rate: 0, open: caller.count })),
  ])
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

function reasonOf({ caller, rate, open }: Flow, proxies: readonly Proxy[], { tables }: TrafficScene): Reason {
  if (caller === undefined) return 'unmeasured'
  if (rate === 0 && open > 0) return 'open-connection'
  const peering = caller.peer === '' ? undefined : tables.peering(caller.peer).value
  if (peering) return obstacleOf(peering) ?? 'no-alternative'
  const streams = proxies.flatMap(each => (!caller.partition && isSameName(each.service, caller.service) ? each.streams : []))
  if (streams.some(isXdsClient)) return 'envoy'
  return streams.some(isOutdated) ? 'other-release' : rate === 0 ? 'unmeasured' : 'no-alternative'
}
