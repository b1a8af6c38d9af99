/** The views that need the traffic of all services, and not only of the busiest. */
import { managementAuthorizer } from '../../../../mesh/acl/authorizer.ts'
import type { Rates, ServiceTraffic } from '../../../../mesh/diagnostics/traffic-summary.ts'
import type { ServiceName } from '../../../../mesh/explain/why-report.ts'
import { isSameName, nameKey } from '../../../../mesh/names/service-name.ts'
import type { CallRate, FlowsView, RateRow, UsageView } from '../../../../wire/views/ui-views.ts'
import { serviceRowId } from './catalog-views.ts'
import { flowsOf } from './flows.ts'
import type { ViewCall } from './view.ts'

/** Maximum number of rows with a sparkline, and of caller rows. Services with problems come first, then the busiest. */
const maxDetailed = 200
const maxFlows = 400

export function readTraffic({ agent, caller }: Pick<ViewCall, 'agent' | 'caller'>) {
  return agent.traffic.whole(caller.overlooks ? managementAuthorizer : caller.authorizer)
}

export function callRate({ requests, errors, connections, failedConnections }: Rates): CallRate {
  return requests > 0 ? { calls: requests, errors } : { calls: Math.max(connections, failedConnections), errors: failedConnections }
}

/** Returns a service's inbound call rate. Failed TCP connections are recorded only per caller, so they are summed here. */
export function inboundRate(service: ServiceTraffic): CallRate {
  return callRate({ ...service, failedConnections: service.callers?.reduce((sum, each) => sum + each.failedConnections, 0) ?? 0 })
}

export async function rateRows(call: ViewCall): Promise<RateRow[]> {
  const { services } = await readTraffic(call)
  const local = services
    .filter(each => each.proxiesReporting > 0)
    .map((each, i) => ({
      id: serviceRowId({ service: each.service, peer: '' }),
      ...inboundRate(each),
      history: i < maxDetailed ? each.history : undefined,
    }))
  const imported = new Map<string, RateRow>()
  for (const { target, rates } of flowsOf(services).filter(({ target }) => target.peer || target.partition)) {
    const id = nameKey(serviceRowId(target))
    const [row, { calls, errors }] = [imported.getOrInsert(id, { id, calls: 0, errors: 0, history: undefined }), callRate(rates)]
    row.calls += calls
    row.errors += errors
  }
  return [...local, ...imported.values()]
}

/** Lists the flows that a service sends, gets, or is called by, the busiest first. */
export async function flowsView(call: ViewCall): Promise<FlowsView> {
  const [service, peer] = [call.query.get('name'), call.query.get('peer')]
  const isIt = (each: ServiceName | undefined) => each && isSameName(each.service, service) && each.peer === peer && !each.partition
  const flows = flowsOf((await readTraffic(call)).services)
    .filter(({ source, called, target }) => (peer === '' && isIt(source)) || isIt(called) || isIt(target))
    .sort((a, b) => callRate(b.rates).calls - callRate(a.rates).calls)
  return { flows: flows.slice(0, maxFlows), omitted: Math.max(0, flows.length - maxFlows) }
}

/** Lists the callers of the service `?name=`, or the calls made by the peer `?peer=`. */
export async function usageView(call: ViewCall): Promise<UsageView> {
  const [name, peer] = [call.query.get('name').toLowerCase(), call.query.get('peer')]
  const { services, peers } = await readTraffic(call)
  const called = peer === '' ? services.filter(each => each.service.toLowerCase() === name) : services
  const rows = called.flatMap(({ service: to, callers = [] }) =>
    callers.flatMap(each => (peer === '' || each.peer === peer ? { ...each, to } : [])),
  )
  return {
    callers: rows.slice(0, maxDetailed),
    omitted: Math.max(0, rows.length - maxDetailed),
    history: (peer === '' ? called[0] : peers.find(each => each.peer === peer))?.history,
  }
}
