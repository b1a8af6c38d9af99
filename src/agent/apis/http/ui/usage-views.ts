/** The views that need the traffic of all services, and not only of the busiest. */
import { managementAuthorizer } from '../../../../mesh/acl/authorizer.ts'
import type { Rates, ServiceTraffic } from '../../../../mesh/diagnostics/traffic-summary.ts'
import type { CallRate, RateRow, UsageView } from '../../../../wire/views/ui-views.ts'
import type { ViewCall } from './view.ts'

/** Maximum number of rows with a sparkline, and of caller rows. Services with problems come first, then the busiest. */
const maxDetailed = 200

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
  return services
    .filter(each => each.proxiesReporting > 0)
    .map((each, i) => ({ id: each.service, ...inboundRate(each), history: i < maxDetailed ? each.history : undefined }))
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
