/** GET /v1/isthmus/traffic: the traffic of the last seconds and the current problems. It is not a blocking query, so clients must poll. */
import { managementAuthorizer } from '../../../../../mesh/acl/authorizer.ts'
import type { Wire } from '../../../../../lib/wire-form.ts'
import type { TrafficSummary } from '../../../../../mesh/diagnostics/traffic-summary.ts'
import { badRequest } from '../../errors.ts'
import { filtered, permissions } from '../../needs.ts'
import { encodedJson } from '../../reply.ts'
import { type Call, type Route, route } from '../../route.ts'
import { scrapeTargets } from './scrape-targets.ts'

const rows = { usual: 200, most: 10_000 } as const

async function traffic({ agent, caller, query }: Call) {
  const limit = query.get('limit') || '0'
  if (!/^\d+$/.test(limit)) throw badRequest(`${JSON.stringify(limit)} is not a valid limit: give a number of rows up to ${rows.most}`)
  const selection = {
    names: query.all('name').filter(name => name !== ''),
    limit: Math.min(Number(limit) || rows.usual, rows.most),
    isCauses: query.has('causes'),
  }
  if (selection.isCauses) agent.traffic.refresh()
  const text = await agent.traffic.summary(caller.overlooks ? managementAuthorizer : caller.authorizer, selection)
  return encodedJson<Wire<typeof TrafficSummary>>(text, { 'Cache-Control': 'no-store' })
}

export const trafficRoutes: Route[] = [
  route('GET', '/v1/isthmus/traffic', {
    scope: 'partition',
    // Only the leader knows the state of the peerings.
    atLeader: true,
    mayLag: true,
    needs: filtered,
    what: 'returns recent rates, errors, denials and latency, and current problems',
    handler: traffic,
    takes: ['name', 'limit', 'causes'],
  }),
  route('GET', '/v1/isthmus/scrape-targets', {
    scope: 'partition',
    // Refuse a token that may read nothing, instead of returning an empty list. Prometheus reports only errors, and would treat an empty
    // list as success.
    needs: permissions(() => [
      { resource: 'service', access: 'read', of: 'any' },
      { resource: 'node', access: 'read', of: 'any' },
    ]),
    what: 'lists the metrics ports of all proxies, for http_sd_configs of Prometheus',
    handler: scrapeTargets,
  }),
]
