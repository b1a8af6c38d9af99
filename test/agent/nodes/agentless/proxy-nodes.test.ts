// The node of a proxy without an agent: registered by its reports, critical when the proxy is gone, removed later, and never taken from a living one.
import t from 'tap'
import { proxyNodeLimits, ProxyNodes } from '../../../../src/agent/nodes/agentless/proxy-nodes.ts'
import { reconnectGraceMs } from '../../../../src/lib/time/process-pause.ts'
import { checkedCheck, checkedNode, checkedService } from '../../../../src/agent/state/catalog/catalog.ts'
import { servingStatus } from '../../../../src/agent/state/catalog/endpoints.ts'
import { aggregateStatus } from '../../../../src/mesh/catalog/check.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { agentParts } from '../../../support/scenes/agent-parts.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { until } from '../../../support/until.ts'

const agent = await agentParts({ grpc: false })
t.teardown(() => agent.close())
const { tables, catalog } = agent.parts
const ids = ['11111111-1111-4111-8111-111111111111', '22222222-2222-4222-8222-222222222222'] as const

function world(t: { teardown(end: () => void): void }) {
  const clock = new FakeClock()
  const nodes = new ProxyNodes({ tables, catalog, clock, logger: silentLogger() })
  t.teardown(() => nodes.close())
  return { clock, nodes }
}

const set = (id: string, name = 'api--h1', checks: [string, string][] = [['c1', 'passing']], services = ['api']) => ({
  node: checkedNode({ id, node: name, address: '10.0.0.1' }, 'dc1'),
  services: services.map(each => checkedService({ service: each, port: 80 })),
  checks: checks.map(([checkId, status]) => checkedCheck({ checkId, status, serviceId: 'api' }, name)),
})
const state = (service = 'api') => tables.instances(service).value.map(each => [each.node.node, aggregateStatus(each.checks)])
const becomes = (wanted: unknown[]) => until(JSON.stringify(wanted), async () => JSON.stringify(state()) === JSON.stringify(wanted))

t.test('a report writes what differs, and nothing if nothing does', async t => {
  const { nodes } = world(t)
  await nodes.report(
    set(
      ids[0],
      'api--h1',
      [
        ['c1', 'passing'],
        ['c2', 'critical'],
      ],
      ['api', 'old'],
    ),
  )
  t.same(state(), [['api--h1', 'critical']], 'api is critical')
  t.same(state('old'), [['api--h1', 'passing']], 'old is passing')
  await nodes.report(set(ids[0]))
  t.same([state(), state('old')], [[['api--h1', 'passing']], []], 'what the report no longer has is gone')
  const { revision } = tables
  await nodes.report(set(ids[0]))
  t.equal(tables.revision, revision)
  await nodes.leave({ node: 'api--h1', id: ids[1] })
  t.same(state(), [['api--h1', 'passing']], 'another process cannot remove it')
  await nodes.leave({ node: 'API--H1', id: ids[0] })
  t.same(state(), [], 'the instance is removed')
  t.same(tables.node('api--h1').value, undefined, 'the node is removed')
  t.same(nodes.nameOf(ids[0]), undefined, 'the process no longer has a node')
})

t.test('the same report again is known as such, until something has changed', async t => {
  const { nodes, clock } = world(t)
  const permissions = [{ resource: 'service', access: 'write', name: 'api' }] as const
  await nodes.report(set(ids[0]), { digest: 'd1', permissions })
  t.same(nodes.repeated('API--h1', 'd1'), permissions, 'the same digest is recognized, in any case of the node name')
  t.same(nodes.repeated('api--h1', 'd2'), undefined, 'another digest is not a repeat')
  t.same(nodes.repeated('api--h2', 'd1'), undefined, 'another node is not a repeat')
  for (let i = 0; i < 3; i += 1) {
    await clock.advance(proxyNodeLimits.silentMs - proxyNodeLimits.sweepMs)
    nodes.heard('api--h1')
  }
  t.same(state(), [['api--h1', 'passing']], 'it counts as a sign of life')
  await catalog.deregister({ node: 'api--h1', checkId: 'c1' })
  t.equal(nodes.repeated('api--h1', 'd1'), undefined, 'another client changed the node')
  await nodes.report(set(ids[0]), { digest: 'd1', permissions })
  await clock.advance(proxyNodeLimits.silentMs + proxyNodeLimits.sweepMs)
  await becomes([['api--h1', 'critical']])
  t.equal(nodes.repeated('api--h1', 'd1'), undefined, 'it has to be registered again')
  await nodes.leave({ node: 'api--h1', id: ids[0] })
})

t.test('a proxy that restarts after a short power cut leaves no lost node behind', async t => {
  const { nodes, clock } = world(t)
  const pass = async (accessorId: string) => {
    await nodes.report({ ...set(ids[1], 'api--h1-2'), accessorId })
    await clock.advance(proxyNodeLimits.silentMs - proxyNodeLimits.sweepMs)
  }
  await nodes.report({ ...set(ids[0]), accessorId: ids[0] })
  for (let i = 0; i < 3; i += 1) await pass(ids[1])
  await t.resolves(
    becomes([
      ['api--h1', 'critical'],
      ['api--h1-2', 'passing'],
    ]),
    'a proxy with another token does not replace it',
  )
  await pass(ids[0])
  await t.resolves(becomes([['api--h1-2', 'passing']]), 'one with its address, ports and token does')
  await nodes.leave({ node: 'api--h1-2', id: ids[1] })
})

t.test('a short stall of the server, or the sleep of its host, fails no proxy', async t => {
  const { nodes, clock } = world(t)
  await nodes.report(set(ids[0]), { digest: 'd1', permissions: [] })
  nodes.streaming('api--h1').end(true)
  await clock.pause(2000)
  t.same(nodes.repeated('api--h1', 'd1'), [], 'its new stream may be unread')
  const stream = nodes.streaming('api--h1')
  clock.setWallClock(clock.nowMs() + 3_600_000)
  stream.end(true)
  await clock.advance(reconnectGraceMs - proxyNodeLimits.sweepMs)
  t.same(nodes.repeated('api--h1', 'd1'), [], 'the monotonic clock stops during sleep')
  await nodes.leave({ node: 'api--h1', id: ids[0] })
})

t.test('after a pause of the server, proxies get time to reconnect', async t => {
  const { nodes, clock } = world(t)
  await nodes.report(set(ids[0]), { digest: 'd1', permissions: [] })
  const stream = nodes.streaming('api--h1')
  await clock.pause(18_000)
  // The proxy gave up its stream during the pause.
  stream.end(true)
  await clock.advance(reconnectGraceMs - proxyNodeLimits.sweepMs)
  t.same(nodes.repeated('api--h1', 'd1'), [], 'the last report is still known')
  t.same(state(), [['api--h1', 'passing']], 'the instance is still passing')
  await clock.advance(proxyNodeLimits.sweepMs)
  await becomes([['api--h1', 'critical']])
  await nodes.leave({ node: 'api--h1', id: ids[0] })
})

t.test('a proxy that closed its stream is lost at once, one that opened another is not', async t => {
  const { nodes, clock } = world(t)
  await nodes.report(set(ids[0]))
  const first = nodes.streaming('api--h1')
  const second = nodes.streaming('api--h1')
  first.end(true)
  await clock.advance(proxyNodeLimits.reconnectMs)
  t.same(state(), [['api--h1', 'passing']], 'a worker has another')
  second.end(true)
  await clock.advance(proxyNodeLimits.reconnectMs / 2)
  const third = nodes.streaming('api--h1')
  await clock.advance(proxyNodeLimits.reconnectMs)
  t.same(state(), [['api--h1', 'passing']], 'it reconnected')
  third.end(false)
  await clock.advance(proxyNodeLimits.reconnectMs)
  t.same(state(), [['api--h1', 'passing']], 'the server ended the stream')
  nodes.streaming('api--h1').end(true)
  await clock.advance(proxyNodeLimits.reconnectMs)
  await becomes([['api--h1', 'critical']])
  t.same(tables.instances('api').value.map(servingStatus), ['critical'], 'unlike a sidecar whose agent is lost, it gets no calls')
  await nodes.report(set(ids[0]))
  t.same(state(), [['api--h1', 'passing']], 'it lives after all')
  await nodes.leave({ node: 'api--h1', id: ids[0] })
})

t.test('a proxy that left does no harm to its successor of the same name', async t => {
  const { nodes, clock } = world(t)
  await nodes.report(set(ids[0]))
  const stream = nodes.streaming('api--h1')
  await nodes.leave({ node: 'api--h1', id: ids[0] })
  await nodes.report(set(ids[1]))
  stream.end(true)
  await clock.advance(2 * proxyNodeLimits.reconnectMs)
  t.same(state(), [['api--h1', 'passing']])
  await nodes.leave({ node: 'api--h1', id: ids[1] })
})

t.test('a silent proxy is lost, and removed later', async t => {
  const { nodes, clock } = world(t)
  await nodes.report(set(ids[0]))
  nodes.streaming('api--h1')
  await clock.advance(proxyNodeLimits.silentMs - 1)
  t.same(state(), [['api--h1', 'passing']])
  await clock.advance(proxyNodeLimits.sweepMs)
  await becomes([['api--h1', 'critical']])
  await clock.advance(proxyNodeLimits.removeMs + proxyNodeLimits.sweepMs)
  await becomes([])
  t.equal(tables.node('api--h1').value, undefined)
})

t.test('after a restart of the server, proxies have time to come back', async t => {
  const before = world(t)
  await before.nodes.report(set(ids[0]))
  before.nodes.close()
  const { nodes, clock } = world(t)
  t.equal(nodes.nameOf(ids[0]), 'api--h1')
  const atOtherPort = { ...set(ids[1]), services: [checkedService({ service: 'api', port: 81 })] }
  const atOtherAddress = { ...set(ids[1]), node: checkedNode({ id: ids[1], node: 'api--h1', address: '10.0.0.2' }, 'dc1') }
  for (const other of [atOtherPort, atOtherAddress])
    await t.rejects(nodes.report(other), { code: 'conflict' }, 'nobody else takes the name meanwhile')
  await clock.advance(reconnectGraceMs - proxyNodeLimits.sweepMs)
  t.same(state(), [['api--h1', 'passing']])
  await clock.advance(2 * proxyNodeLimits.sweepMs)
  await becomes([['api--h1', 'critical']])
  await nodes.report(set(ids[1]))
  t.same([state(), nodes.nameOf(ids[0]), nodes.nameOf(ids[1])], [[['api--h1', 'passing']], undefined, 'api--h1'], 'now it may be taken')
  await nodes.leave({ node: 'api--h1', id: ids[1] })
})

t.test('a proxy that restarted with the server gets its node back, if it listens where it did', async t => {
  const before = world(t)
  await before.nodes.report(set(ids[0]))
  before.nodes.close()
  const { nodes } = world(t)
  await nodes.report(set(ids[1]))
  t.same(nodes.nameOf(ids[0]), undefined, 'the former process has no node')
  t.same(nodes.nameOf(ids[1]), 'api--h1', 'the new process has the node')
  await nodes.leave({ node: 'api--h1', id: ids[1] })
})

t.test('a container that was re-created with the server gets its node back by its token', async t => {
  const before = world(t)
  await before.nodes.report({ ...set(ids[0]), accessorId: 'own' })
  before.nodes.close()
  const { nodes } = world(t)
  const moved = { ...set(ids[1]), node: checkedNode({ id: ids[1], node: 'api--h1', address: '10.0.0.2' }, 'dc1') }
  await t.rejects(nodes.report({ ...moved, accessorId: 'other' }), { code: 'conflict' }, 'another token is refused')
  await nodes.report({ ...moved, accessorId: 'own' })
  t.equal(nodes.nameOf(ids[1]), 'api--h1', 'the new process has the node')
  await nodes.leave({ node: 'api--h1', id: ids[1] })
})

t.test('the node of an agent, or of another running proxy, is never taken', async t => {
  const { nodes, clock } = world(t)
  await t.rejects(nodes.report(set(ids[0], 'alpha')), { code: 'conflict', message: /registered by an agent/ })
  await nodes.report(set(ids[0]))
  await t.rejects(nodes.report(set(ids[1])), { code: 'conflict', message: /another running proxy, at 10\.0\.0\.1/ })
  nodes.streaming('api--h1').end(true)
  await clock.advance(1)
  await nodes.report(set(ids[1]))
  t.equal(tables.node('api--h1').value?.id, ids[1], 'a container that was started again has its node back')
})

t.end()
