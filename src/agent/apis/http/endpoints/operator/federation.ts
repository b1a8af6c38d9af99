/**
 * /v1/internal/federation-state(s): Consul's WAN federation of datacenters. Only the agent's own datacenter is listed; peerings are
 * separate.
 */
import { blockingRead } from '../../blocking.ts'
import { json, metaHeaders, text } from '../../reply.ts'
import { type Call, type Route, route } from '../../route.ts'
import { queryMeta } from '../kv/txn.ts'
import { filtered, permission } from '../../needs.ts'

/** Federation states never change. */
const index = 1

function stateOf(call: Call): unknown {
  const { datacenter, startedAt } = call.agent.config
  return { Datacenter: datacenter, UpdatedAt: startedAt, PrimaryModifyIndex: index, CreateIndex: index, ModifyIndex: index }
}

/** Returns the headers of a read. The states never change, so a blocking query waits for its full time. */
async function headers(call: Call): Promise<Record<string, string>> {
  return metaHeaders(await blockingRead(call, () => ({ value: undefined, index, topics: [] })))
}

async function one(call: Call) {
  if (call.rest === '') return text('Missing datacenter name', 400)
  const meta = await headers(call)
  if (call.rest !== call.agent.config.datacenter) return text('', 404, meta)
  return json({ State: stateOf(call), ...queryMeta('', index) }, meta)
}

async function all(call: Call) {
  return json([stateOf(call)], await headers(call))
}

async function meshGateways(call: Call) {
  return json({}, await headers(call))
}

export const federationRoutes: Route[] = [
  route('GET', '/v1/internal/federation-states', {
    needs: permission('operator', 'read'),
    takes: ['index', 'wait'],
    what: 'lists federated datacenters: only this one',
    handler: all,
  }),
  route('GET', '/v1/internal/federation-states/mesh-gateways', {
    needs: filtered,
    takes: ['index', 'wait'],
    what: 'lists gateways between federated datacenters: always empty',
    handler: meshGateways,
  }),
  route('GET', '/v1/internal/federation-state/*', {
    needs: permission('operator', 'read'),
    takes: ['index', 'wait'],
    what: 'returns a federated datacenter',
    handler: one,
  }),
]
