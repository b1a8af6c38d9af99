/** The health of an instance, as a peer's proxies and a peer's DNS get it. */
import t from 'tap'
import { exportedChecks } from '../../../../src/agent/state/catalog/liveness-check.ts'
import { flatten, fromWire } from '../../../../src/agent/mesh/peering/instance-codec.ts'
import { servingStatus } from '../../../../src/agent/state/catalog/endpoints.ts'
import type { HealthCheck } from '../../../../src/mesh/catalog/check.ts'
import type { CheckServiceNode } from '../../../../src/mesh/catalog/service.ts'
import { sidecarsTokenMeta } from '../../../../src/mesh/catalog/single-host.ts'
import * as wire from '../../../../src/wire/gen/service.ts'

function imported(statuses: Record<string, string>, meta = {}) {
  const own = Object.entries(statuses).map(([checkId, status]) => ({ checkId, status }) as HealthCheck)
  const checks = flatten(exportedChecks({ node: { meta }, checks: own } as CheckServiceNode), 'n1', 'api', 'api').map(each => ({
    checkId: each.CheckID,
    status: each.Status,
    output: each.Output,
  }))
  return { listed: checks[0]!.status, called: servingStatus({ node: { peerName: 'west' }, checks } as CheckServiceNode) }
}

void t.test('proxies of a peer go on calling an instance of which only the agent is away', async t => {
  t.same(imported({ serfHealth: 'critical', http: 'passing' }), { listed: 'critical', called: 'passing' })
  t.same(imported({ serfHealth: 'critical', http: 'critical' }), { listed: 'critical', called: 'critical' })
  t.same(imported({ serfHealth: 'passing', http: 'critical' }), { listed: 'critical', called: 'critical' })
  t.not(imported({ serfHealth: 'critical', _node_maintenance: 'critical' }).called, 'passing')
})

void t.test('proxies of a peer keep trying a stopped host of up, which may return without a server', async t => {
  const called = (statuses: Record<string, string>) => imported(statuses, { [sidecarsTokenMeta]: 'accessor' }).called
  t.equal(called({ serfHealth: 'critical', http: 'critical' }), 'passing', 'its app has stopped before it')
  t.equal(called({ serfHealth: 'passing', http: 'critical' }), 'critical', 'not while the host runs')
  t.not(called({ serfHealth: 'critical', _node_maintenance: 'critical' }), 'passing', 'not in maintenance')
})

void t.test('a multi-port service is imported with its default port', async t => {
  const Service = { ID: 'api', Service: 'api', Ports: [{ Port: 9090 }, { Port: 8080, Default: true }] }
  const instance = wire.CheckServiceNode.fromPartial({ Node: { Node: 'n1', Address: '127.0.0.9' }, Service })
  t.has(fromWire([instance], 'api', 'west'), { value: [{ service: { port: 8080 } }] })
})
