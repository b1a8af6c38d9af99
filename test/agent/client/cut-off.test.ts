/** A server that is cut off from the shared store sends its agents to the others. */
import t from 'tap'
import { clientOnlyId } from '../../../src/mesh/catalog/client-only.ts'
import { heldRevisionHeader, internalApi } from '../../../src/wire/proxies/internal-api.ts'
import { freePorts } from '../../support/free-ports.ts'
import type { OneOfSeveral } from '../../support/scenes/several-servers.ts'
import { eventually } from '../../support/until.ts'
import { addressOf, join, start } from './servers-scene.ts'
import { checkSpeed } from '../../support/speed.ts'
import { capabilityHeaders, ownCapabilities } from '../../../src/wire/snapshots/proxy-capabilities.ts'

t.test('a server that is cut off from the store sends its nodes to another one, says why, and takes nodes again later', async t => {
  const { servers } = await start(t, ['one', 'two'])
  const agent = await join(t, (await servers[0]!.parts.nodes.joinTokens.create({})).text)
  const former = servers.find(each => addressOf(each) === agent.server())!
  const other = servers.find(each => each !== former)!
  former.view.cut()
  const tookMs = await eventually(() => agent.server() === addressOf(other))
  checkSpeed(t, 'the agent moves', tookMs, 5000)
  t.match(agent.log.join(), /this server is cut off from the store of the cluster; other servers are not/)
  former.view.heal()
  await eventually(async () => {
    agent.connection.renew()
    return eventually(() => agent.server() !== undefined).then(() => agent.server() === addressOf(former))
  })
})

t.test('a server that is cut off names the others to an agent that knows only this one', async t => {
  const { cluster, servers } = await start(t, ['one'])
  const [one] = servers as [OneOfSeveral]
  const agent = await join(t, (await one.parts.nodes.joinTokens.create({})).text)
  const two = await cluster.start('two')
  await eventually(() => one.parts.servers.list().value.some(({ node, nodePort }) => node === 'two' && nodePort !== 0))
  t.strictSame(
    agent.membership.addresses.map(({ port }) => port),
    [one.parts.nodes.port],
  )
  one.view.cut()
  await eventually(() => agent.server() === addressOf(two))
})

t.test('while all servers are cut off, the nodes stay where they are', async t => {
  const { servers } = await start(t, ['one', 'two'])
  const agent = await join(t, (await servers[0]!.parts.nodes.joinTokens.create({})).text)
  const before = agent.server()
  for (const { view } of servers) view.cut()
  await new Promise(resolve => setTimeout(resolve, 4500))
  t.strictSame(agent.server(), before, 'the agent stays with its server')
  t.strictSame(
    agent.log.filter(line => line.includes('is closing the connection')),
    [],
    'no server closes the connection',
  )
  for (const { view } of servers) view.heal()
})

t.test('a server that does not reach the leading one sends its nodes to another one, and says so to programs on its host', async t => {
  const { servers } = await start(t, ['one', 'two', 'three'])
  const leading = servers.find(({ parts }) => parts.servers.isLeading)!
  const { text } = await leading.parts.nodes.joinTokens.create({})
  const agent = await join(t, text)
  await eventually(async () => {
    if (agent.server() === addressOf(leading)) agent.connection.renew()
    return agent.server() !== undefined && agent.server() !== addressOf(leading)
  })
  const cut = servers.find(each => addressOf(each) === agent.server())!
  const [port] = await freePorts(1)
  // As behind a firewall that lets the others through.
  Object.assign(cut.parts.servers.leader!, { nodePort: port })
  const took = eventually(() => agent.server() !== undefined && agent.server() !== addressOf(cut))
  const renewed = await fetch(`${cut.url}/v1/session/renew/0b5d9b7e-93b5-4b4c-8f0a-0d6c1f0c8a11`, { method: 'PUT' })
  t.match(
    [renewed.status, await renewed.text()],
    [500, /^No cluster leader: the leading server .* does not answer this one at 127\.0\.0\.1:/],
  )
  checkSpeed(t, 'the agent moves', await took, 10_000)
  t.match(agent.log.join(), /the server is closing the connection.*the leading server|the leading server.*does not answer/)
})

t.test('a server that is behind sends no snapshot to a proxy that has a newer one', async t => {
  const { servers } = await start(t, ['one', 'two'])
  const [current, behind] = servers as [OneOfSeveral, OneOfSeveral]
  const statusAt = async (revision: number) => {
    const headers = { [heldRevisionHeader]: String(revision), ...capabilityHeaders(ownCapabilities) }
    const response = await fetch(`${behind.url}${internalApi.snapshot(clientOnlyId('web'))}`, { headers })
    await response.body?.cancel()
    return response.status
  }
  behind.view.cut()
  await fetch(`${current.url}/v1/config`, { method: 'PUT', body: '{"Kind":"mesh","TransparentProxy":{"MeshDestinationsOnly":true}}' })
  const { revision } = current.parts.tables
  t.ok((await statusAt(revision)) >= 500, 'it refuses while it is cut off')
  t.equal(await statusAt(0), 200, 'a proxy without a plan gets what the server has')
  behind.view.heal()
  t.equal(await statusAt(revision + 1000), 200, 'a current server is followed, even if a restore has set its revision back')
})
