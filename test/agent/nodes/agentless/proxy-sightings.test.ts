/** A proxy without an agent behind a load balancer: its stream and its reports reach any of several servers, and the right one decides whether it lives. */
import t, { type Test } from 'tap'
import { checkedNode, checkedService } from '../../../../src/agent/state/catalog/catalog.ts'
import { proxyNodeLimits } from '../../../../src/agent/nodes/agentless/proxy-nodes.ts'
import { severalServers, type OneOfSeveral } from '../../../support/scenes/several-servers.ts'
import { tickingClock } from '../../../support/ticking-clock.ts'
import { eventually } from '../../../support/until.ts'

const id = '11111111-1111-4111-8111-111111111111'
const name = 'api--h1'
const permissions = [{ resource: 'service', access: 'write', name: 'api' }] as const

async function start(t: Test, names: readonly string[]) {
  const { clock, pass, stop } = tickingClock()
  const cluster = await severalServers({ clock })
  t.teardown(async () => {
    await cluster.close()
    await stop()
  })
  const servers: OneOfSeveral[] = []
  for (const each of names) servers.push(await cluster.start(each))
  return { servers, pass }
}

const report = ({ parts }: OneOfSeveral, process = id) => {
  if (parts.proxyNodes.repeated(name, process)) return parts.proxyNodes.heard(name)
  const set = {
    node: checkedNode({ id: process, node: name, address: '10.0.0.1' }, 'dc1'),
    services: [checkedService({ service: 'api', port: 80 })],
    checks: [],
  }
  return parts.proxyNodes.report(set, { digest: process, permissions })
}
const healthAt = ({ parts }: OneOfSeveral) => parts.tables.checkOf(name, 'serfHealth')?.status

t.test('reports that reach another server count, and cost no more writes than needed', async t => {
  const { servers, pass } = await start(t, ['one', 'two', 'three'])
  const [one, two, three] = servers as [OneOfSeveral, OneOfSeveral, OneOfSeveral]
  await report(one)
  await eventually(() => healthAt(two) === 'passing')
  const { modifyIndex } = one.parts.tables.checkOf(name, 'serfHealth')!
  for (let i = 0; i < 8; i += 1) {
    await report(i % 2 === 0 ? two : three)
    await pass(5000)
  }
  t.equal(two.parts.tables.checkOf(name, 'serfHealth')?.modifyIndex, modifyIndex, 'it was never found lost')
  await pass(proxyNodeLimits.silentMs + 5000)
  await eventually(() => healthAt(two) === 'critical')
  await report(three)
  await eventually(() => healthAt(one) === 'passing')
  await pass(proxyNodeLimits.silentMs + 5000)
  await eventually(() => healthAt(one) === 'critical')
})

t.test('a proxy that opens its stream at another server is not lost, one that ends is at once', async t => {
  const { servers, pass } = await start(t, ['one', 'two'])
  const [one, two] = servers as [OneOfSeveral, OneOfSeveral]
  await report(one)
  await eventually(() => two.parts.tables.node(name).value !== undefined)
  const first = one.parts.proxyNodes.streaming(name)
  const second = two.parts.proxyNodes.streaming(name)
  first.end(true)
  await pass(4000)
  t.equal(healthAt(one), 'passing', 'the first server sees the proxy as passing')
  t.equal(healthAt(two), 'passing', 'the second server sees it as passing')
  second.end(true)
  await pass(3000)
  await eventually(() => healthAt(one) === 'critical')
  const next = '22222222-2222-4222-8222-222222222222'
  await report(two, next)
  await eventually(() => one.parts.proxyNodes.nameOf(next) === name && healthAt(one) === 'passing')
})

t.test('when the server ends that a proxy was registered at, the leading one gives it time to report elsewhere', async t => {
  const { servers, pass } = await start(t, ['one', 'two'])
  const [one, two] = servers as [OneOfSeveral, OneOfSeveral]
  await report(two)
  await eventually(() => healthAt(one) === 'passing')
  await two.closing.close()
  await pass(25_000)
  t.equal(healthAt(one), 'passing')
  await pass(20_000)
  await eventually(() => healthAt(one) === 'critical')
})
