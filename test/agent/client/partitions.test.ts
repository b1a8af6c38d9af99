/** Client agents in admin partitions: how they join, and what their API shows. */
import { randomBytes } from 'node:crypto'
import t from 'tap'
import { startAgent, type Agent } from '../../../src/index.ts'
import { messageOf } from '../../../src/lib/errors.ts'
import { eventually } from '../../support/until.ts'
import { api, enforced, partitionScene } from './partition-scene.ts'

const web = (port: number, more = {}) => ({ services: [{ name: 'web', port, ...more }] })
const portsOf = async (agent: Agent, query = '') =>
  (await api<{ ServicePort: number }[]>(agent, `GET /v1/catalog/service/web${query}`)).map(each => each.ServicePort)
const membersOf = async (agent: Agent, query = '') =>
  (await api<{ Name: string; Status: number; Tags: { ap?: string } }[]>(agent, `GET /v1/agent/members${query}`)).map(
    ({ Name, Status, Tags }) => `${Name} ${Tags.ap ?? '-'} ${Status}`,
  )
const refusalOf = (start: Promise<unknown>) => start.then(() => 'joined', messageOf)

await t.test('hosts with one name and one id are two nodes in two partitions', async t => {
  const { server, client, joinToken, log } = await partitionScene(t)
  const node_id = '0b5c3f6a-7c1e-4f4d-9b57-2f6a1f0f6d11'
  const a = await client({ node_id, join_token: await joinToken('a'), ...web(1, { partition: 'a' }) })
  const b = await client({ node_id, join_token: await joinToken('b'), partition: 'b', ...web(2) })
  t.same(await portsOf(a), [1], 'the host in a sees its own instance')
  t.same(await portsOf(b), [2], 'the host in b sees its own instance')
  t.same(await portsOf(server), [], 'the default partition has no instance')
  t.same(await portsOf(a, '?cached'), [1], "a cached read returns the agent's own partition")
  t.same(await portsOf(a, '?cached&partition=b'), [2], 'a cached read of another partition returns that one')
  t.same(await membersOf(a), ['app a 1'], 'the host in a lists only its partition')
  t.same(await membersOf(server), ['srv - 1'], 'the server lists only the default partition')
  t.same(await membersOf(server, '?partition=b'), ['app b 1'], 'the server lists b on request')
  t.match(await api(a, 'GET /v1/agent/self'), { Config: { Partition: 'a', NodeID: node_id }, Member: { Tags: { ap: 'a' } } })
  t.match(await api(b, 'GET /v1/agent/services?partition=b'), { web: { Partition: 'b' } })
  await api(a, 'PUT /v1/agent/service/register', { Name: 'db', Partition: 'a' })
  await t.rejects(api(a, 'PUT /v1/agent/service/register', { Name: 'db', Partition: 'b' }), /400 this agent is in the partition a/)
  await t.rejects(api(a, 'GET /v1/agent/services?partition=b'), /400 this agent is in the partition a/)
  const metrics = await (await fetch(`${server.httpUrl}/v1/agent/metrics?format=prometheus`)).text()
  t.same(metrics.match(/^isthmus_agent_members.*alive.*/gm)?.sort(), [
    'isthmus_agent_members{state="alive",component="agent"} 0',
    'isthmus_agent_members{state="alive",partition="a",component="agent"} 1',
    'isthmus_agent_members{state="alive",partition="b",component="agent"} 1',
  ])

  await t.rejects(api(server, 'PUT /v1/agent/force-leave/srv?partition=a'), /No node found/)
  await api(server, `PUT /v1/agent/force-leave/${node_id}?prune&partition=a`)
  t.same(await membersOf(server, '?partition=a'), [], 'the member of a is removed')
  t.same(await portsOf(server, '?partition=a'), [], 'its instance is removed')
  t.same(await portsOf(b), [2], 'the node with the same ID in b keeps its instance')

  await api(server, 'DELETE /v1/partition/b?force')
  await eventually(() => log.some(line => line.includes('the partition b of this node was deleted')))
})

await t.test('an agent refuses a partition that its token, its data, its services or its role contradict', async t => {
  const { client, joinToken } = await partitionScene(t)
  const join_token = await joinToken('a')
  await t.rejects(client({ join_token, partition: 'b' }), /the join token is for the partition a, and this agent is to join b/)
  const data_dir = t.testdir()
  await (await client({ data_dir, join_token })).close()
  await t.rejects(client({ data_dir, partition: 'b' }), /a node of the partition a, and its configuration names b; .* empty data_dir/)
  await t.rejects(
    client({ data_dir, join_token: await joinToken('default') }),
    /a node of the partition a, and its join token names default/,
  )
  await t.rejects(client({ data_dir, ...web(1, { partition: 'b' }) }), /service "web" is for the partition b, and this agent is in a/)
  const again = await client({ data_dir })
  t.match(await api(again, 'GET /v1/agent/self'), { Config: { Partition: 'a' } })
  await again.close()
  await t.rejects(startAgent({ dev: true, env: {}, settings: { partition: 'a' } }), /servers are in the partition default/)
})

await t.test('with ACLs, the key of encrypt opens no partition, and no refusal tells whether one exists', async t => {
  const encrypt = randomBytes(32).toString('base64')
  const { client, joinToken, aclToken } = await partitionScene(t, { encrypt, ...enforced })
  const acl = { tokens: { agent: await aclToken('a', 'node "app" { policy = "write" }') } }
  const ofA = JSON.parse(Buffer.from(await joinToken('a'), 'base64').toString()) as object
  const attempts: [RegExp, (partition: string) => object][] = [
    [/the agent has no ACL token/, partition => ({ encrypt, partition })],
    [/has no node:write for app/, partition => ({ encrypt, partition, acl })],
    [/the join token is not known/, Partition => ({ join_token: Buffer.from(JSON.stringify({ ...ofA, Partition })).toString('base64') })],
  ]
  for (const [text, settingsFor] of attempts) {
    const [existing, missing] = [await refusalOf(client(settingsFor('b'))), await refusalOf(client(settingsFor('nowhere')))]
    t.match(existing, text)
    t.equal(missing.replaceAll('nowhere', 'b'), existing)
  }
  t.match(await refusalOf(client({ encrypt, partition: 'a', acl, node_name: 'other' })), /has no node:write for other/)
  const joined = await client({ encrypt, partition: 'a', acl })
  t.same(await membersOf(joined), ['app a 1'])

  const [own, foreign] = [
    await aclToken('a', 'service "web" { policy = "write" }'),
    await aclToken('b', 'service "web" { policy = "write" }'),
  ]
  await t.rejects(api(joined, 'PUT /v1/agent/service/register', { Name: 'web', Port: 2 }, foreign), /403/)
  await api(joined, 'PUT /v1/agent/service/register', { Name: 'web', Port: 1 }, own)
  await eventually(async () => (await portsOf(joined)).length === 1)
})

await t.test('without ACLs, the key of encrypt admits to a partition that exists', async t => {
  const encrypt = randomBytes(32).toString('base64')
  const { client } = await partitionScene(t, { encrypt })
  await t.rejects(client({ encrypt, partition: 'c' }), /this cluster has no partition c/)
  t.same(await membersOf(await client({ encrypt, partition: 'b' })), ['app b 1'])
})
