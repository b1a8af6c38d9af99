/** Several servers on one store: one leads, and another one goes on when it ends. */
import t from 'tap'
import { FakeClock, passTime } from '../../../support/fake-clock.ts'
import { eventually } from '../../../support/until.ts'
import { severalServers } from '../../../support/scenes/several-servers.ts'

t.test('one of three servers leads; when it ends, another one does', async t => {
  const cluster = await severalServers()
  t.teardown(() => cluster.close())
  const [one, two, three] = [await cluster.start('one'), await cluster.start('two'), await cluster.start('three')]
  t.same(
    [one, two, three].map(({ parts }) => parts.servers.isLeading),
    [true, false, false],
  )
  await eventually(() => two.parts.servers.list().value.length === 3)
  t.same(
    three.parts.servers.list().value.map(({ node }) => node),
    ['one', 'three', 'two'],
  )
  t.equal(three.parts.servers.leader?.node, 'one')
  await one.closing.close()
  await eventually(() => two.parts.servers.isLeading || three.parts.servers.isLeading)
  const leader = two.parts.servers.isLeading ? 'two' : 'three'
  await eventually(() => three.parts.servers.leader?.node === leader)
  t.same(
    three.parts.servers.list().value.map(({ node }) => node),
    ['three', 'two'],
  )
})

t.test('each server has its own node and services, and sees those of the others', async t => {
  const cluster = await severalServers()
  t.teardown(() => cluster.close())
  const [one, two] = [await cluster.start('one'), await cluster.start('two')]
  await one.parts.localAgent.registerService({ name: 'web', port: 80 })
  await eventually(() => two.parts.tables.instances('web').value.length === 1)
  t.same(
    two.parts.tables.nodes().value.map(({ node }) => node),
    ['one', 'two'],
  )
  t.same([...one.parts.localAgent.services().keys()], ['web'], 'the first server runs its service')
  t.same([...two.parts.localAgent.services().keys()], [], 'the second server runs none')
  t.not(one.parts.config.nodeId, two.parts.config.nodeId)
  t.equal(one.parts.ca.trustDomain, two.parts.ca.trustDomain)
})

t.test('servers that start at once make one cluster', async t => {
  const cluster = await severalServers()
  t.teardown(() => cluster.close())
  const all = await Promise.all(['one', 'two', 'three'].map(name => cluster.start(name)))
  t.equal(new Set(all.map(({ parts }) => parts.ca.trustDomain)).size, 1)
  t.equal(all[0]!.parts.ca.roots().value.roots.length, 1)
  t.equal(all.filter(({ parts }) => parts.servers.isLeading).length, 1)
})

t.test('a session ends with its time to live, whichever server made it and whichever leads', async t => {
  const clock = new FakeClock()
  const cluster = await severalServers({ clock })
  t.teardown(() => cluster.close())
  const [one, two] = [await cluster.start('one'), await cluster.start('two')]
  const session = { node: 'two', nodeChecks: [], name: '', behavior: '', ttl: '10s', lockDelayMs: 0 }
  const [first, second] = [await two.parts.sessions.create(session as never), await two.parts.sessions.create(session as never)]
  await eventually(() => one.parts.tables.session(second).value !== undefined)
  await one.closing.close()
  await passTime(clock, two.store, 1000)
  await eventually(() => two.parts.servers.isLeading)
  t.ok(two.parts.tables.session(first).value, 'a new leader gives each session its whole time')
  await passTime(clock, two.store, 21_000)
  await eventually(() => two.parts.tables.sessions().value.length === 0)
})

t.test('parallel writes of intentions for one service all succeed', async t => {
  const cluster = await severalServers()
  t.teardown(() => cluster.close())
  const all = [await cluster.start('one'), await cluster.start('two'), await cluster.start('three')]
  const write = async (i: number) => {
    const url = `${all[i % 3]!.url}/v1/connect/intentions/exact?source=web-${i}&destination=api`
    return (await fetch(url, { method: 'PUT', body: '{"Action":"allow"}' })).text()
  }
  const responses = await Promise.all(Array.from({ length: 90 }, (_, i) => write(i)))
  t.strictSame(new Set(responses.map(each => each.trim())), new Set(['true']), 'no write is refused')
  await all[0]!.parts.tables.catchUp()
  t.equal(all[0]!.parts.tables.configEntry('service-intentions', 'api').value?.sources.length, 90, 'no write is lost')
})
