/** What the catalog and the list of members say of the servers of one cluster. */
import t, { type Test } from 'tap'
import { clusterHealth } from '../../../../src/agent/apis/http/endpoints/operator/autopilot.ts'
import { eventually } from '../../../support/until.ts'
import { tickingClock } from '../../../support/ticking-clock.ts'
import { severalServers, type OneOfSeveral } from '../../../support/scenes/several-servers.ts'

const healthOf = ({ parts }: OneOfSeveral, node: string) => parts.tables.checkOf(node, 'serfHealth')?.status
const rosterOf = ({ parts }: OneOfSeveral) => parts.roster.list().map(({ name, state, isServer }) => `${name} ${state} ${isServer}`)

async function tickingCluster(t: Test) {
  const { clock, pass, stop } = tickingClock()
  const cluster = await severalServers({ clock })
  t.teardown(async () => {
    await cluster.close()
    await stop()
  })
  return { cluster, pass }
}

t.test('a server that is restarted keeps the sessions of its host; one that is away for longer is lost, until it is back', async t => {
  const { cluster, pass } = await tickingCluster(t)
  const [one, two, three] = [await cluster.start('one'), await cluster.start('two'), await cluster.start('three')]
  t.strictSame(rosterOf(two), ['one alive true', 'three alive true'])
  const session = await two.parts.sessions.create({
    name: '',
    node: 'one',
    lockDelayMs: 0,
    behavior: 'release',
    ttl: '',
    nodeChecks: ['serfHealth'],
    serviceChecks: null,
  })
  const lives = () => two.parts.tables.session(session).value !== undefined
  await one.closing.close()
  await pass(10_000)
  t.equal(healthOf(two, 'one'), 'passing', 'the node is still passing after 10 s')
  t.equal(lives(), true, 'its session survives')
  const { isHealthy, servers } = await clusterHealth(two.parts)
  t.equal(isHealthy, false, 'the cluster is unhealthy')
  t.strictSame(
    servers.map(({ server, isAlive }) => `${server.node} ${isAlive}`),
    ['three true', 'two true', 'one false'],
    'only the stopped server is not alive',
  )
  const again = await cluster.start('one')
  await pass(20_000)
  t.equal(healthOf(two, 'one'), 'passing', 'the node is passing after the restart')
  t.equal(lives(), true, 'its session survives the restart')

  await again.closing.close()
  await eventually(() => healthOf(two, 'one') === 'critical' && healthOf(three, 'one') === 'critical' && !lives())
  t.strictSame(rosterOf(two), ['one failed true', 'three alive true'])
  const found = (await (await fetch(`${two.url}/v1/health/service/consul?passing`)).json()) as { Node: { Node: string } }[]
  t.strictSame(found.map(each => each.Node.Node).sort(), ['three', 'two'], 'nothing looks for a server there')
  await cluster.start('one')
  await eventually(() => healthOf(two, 'one') === 'passing' && rosterOf(two)[0] === 'one alive true')
})

t.test('a server that is stopped for good leaves the catalog, and is listed as left until it is removed', async t => {
  const cluster = await severalServers()
  t.teardown(() => cluster.close())
  const [one, two] = [await cluster.start('one'), await cluster.start('two')]
  await two.parts.localAgent.registerService({ name: 'web', port: 80 })
  await t.rejects(one.parts.roster.forceLeave('two', true), { message: 'the server two is running; stop it first: isthmus leave' })
  two.parts.lifecycle.leave()
  await two.left
  await two.closing.close()
  await eventually(() => rosterOf(one)[0] === 'two left true')
  t.strictSame(
    one.parts.tables.nodes().value.map(({ node }) => node),
    ['one'],
  )
  t.equal(await one.parts.roster.forceLeave('two', true), true)
  t.strictSame(rosterOf(one), [])
})

t.test('a lost server leaves when another one has taken its place, unless autopilot is told otherwise', async t => {
  const { cluster, pass } = await tickingCluster(t)
  const [one, two] = [await cluster.start('one'), await cluster.start('two')]
  await two.closing.close()
  await eventually(() => rosterOf(one)[0] === 'two failed true')
  await pass(30_000)
  t.strictSame(rosterOf(one), ['two failed true'], 'it may come back')
  const settings = one.parts.autopilot.read()
  await one.parts.autopilot.write({ ...settings, cleanupDeadServers: false }, undefined)
  await cluster.start('three')
  await pass(30_000)
  t.strictSame(rosterOf(one), ['three alive true', 'two failed true'])
  await one.parts.autopilot.write(settings, undefined)
  await eventually(() => rosterOf(one)[1] === 'two left true')
  t.strictSame(
    (await clusterHealth(one.parts)).servers.map(({ server }) => server.node),
    ['one', 'three'],
  )
})

t.test('a server that starts before the other is marked as lost replaces it, too', async t => {
  const { cluster, pass } = await tickingCluster(t)
  const [one, two] = [await cluster.start('one'), await cluster.start('two')]
  await two.closing.close()
  await pass(3000)
  await cluster.start('three')
  await eventually(() => rosterOf(one)[1] === 'two left true')
  t.strictSame(rosterOf(one), ['three alive true', 'two left true'])
})

t.test('so does one that starts while the record of a crashed server is still there; one that came a minute earlier does not', async t => {
  const { cluster, pass } = await tickingCluster(t)
  const [one, two] = [await cluster.start('one'), await cluster.start('two')]
  await pass(30_000)
  const three = await cluster.start('three')
  await pass(5000)
  await two.closing.close()
  await eventually(() => rosterOf(one)[1] === 'two left true')
  await cluster.start('four')
  await pass(60_000)
  await three.closing.close()
  await pass(60_000)
  t.strictSame(rosterOf(one), ['four alive true', 'three failed true', 'two left true'])
})

t.test('a server that has ended can be removed before it is marked as lost', async t => {
  const cluster = await severalServers()
  t.teardown(() => cluster.close())
  const [one, two] = [await cluster.start('one'), await cluster.start('two')]
  await two.closing.close()
  await eventually(() => one.parts.servers.list().value.length === 1)
  t.strictSame(rosterOf(one), ['two alive true'])
  t.equal(await one.parts.roster.forceLeave('two', true), true)
  t.strictSame(rosterOf(one), [])
})

t.test('a lost server that an operator let leave does not come back by itself', async t => {
  const { cluster, pass } = await tickingCluster(t)
  const [one, two, three] = [await cluster.start('one'), await cluster.start('two'), await cluster.start('three')]
  await three.closing.close()
  await eventually(() => rosterOf(two)[1] === 'three failed true')
  const health = async () => {
    const { isHealthy, servers } = await clusterHealth(two.parts)
    return [isHealthy, servers.map(({ server, isAlive }) => `${server.node} ${isAlive}`)]
  }
  t.same(await health(), [false, ['one true', 'two true', 'three false']], 'the cluster is not healthy as long as it is lost')
  t.equal(await two.parts.roster.forceLeave('three', false), true)
  await pass(60_000)
  t.same((await health())[1], ['one true', 'two true'])
  for (const each of [one, two]) {
    t.equal(rosterOf(each).includes('three left true'), true)
    t.equal(each.parts.tables.node('three').value, undefined)
  }
})
