// A partition from its creation to its deletion: over restarts, backups and several servers.
import t from 'tap'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { severalServers } from '../../../support/scenes/several-servers.ts'
import { eventually } from '../../../support/until.ts'
import { client, enforced, fill, must, newTeam, root } from './teams.ts'

async function cluster(t: { teardown(close: () => unknown): void }, dir?: string) {
  const agent = await agentWithHttp({ acl: enforced, ...(dir && { dir }) })
  t.teardown(() => agent.close())
  const keysOf = async (name: string) => (await agent.store.list('')).entries.map(({ key }) => key).filter(key => key.includes(name))
  return { ...agent, admin: client(agent.url, root), keysOf }
}

t.test('names are checked, and the default partition stays', async t => {
  const { admin } = await cluster(t)
  for (const Name of ['A', '1a', 'a-', 'a.b', 'a/b', 'a'.repeat(64)]) t.equal((await admin('PUT partition', { Name })).status, 400, Name)
  t.match(await admin('PUT partition', { Name: 'default' }), { status: 409 })
  t.match(await admin('DELETE partition/default?force'), { status: 400, text: /built in/ })
  const made = await must(admin('PUT partition', { Name: 'a', Description: 'one' }))
  t.same(await must(admin('PUT partition/a', { ...made, Description: 'two' })), {
    ...made,
    Description: 'two',
    ModifyIndex: made.ModifyIndex + 1,
  })
  t.match(await admin('PUT partition/a', { Name: 'b' }), { status: 400, text: /cannot be renamed/ })
  t.equal((await admin('DELETE partition/a')).status, 200, 'an empty one needs no force')
  await eventually(async () => (await admin('partition/a')).status === 404)
})

t.test('a full partition says what is in it; deleted, it leaves nothing to a new one of its name', async t => {
  const { admin, url, keysOf, parts } = await cluster(t)
  const team = await newTeam(url, 'team-a')
  await fill(team.ask, 'old')
  await must(team.ask('DELETE kv/a/old'))
  t.match(await admin('DELETE partition/team-a'), {
    status: 409,
    text: 'is not empty (nodes: 2, service instances: 7, keys: 1, sessions: 1, config entries: 4, prepared queries: 1, peerings: 2, tokens: 2, policies: 1, roles: 1, join tokens: 1)',
  })
  const { kv } = parts.partitions.get('team-a')!
  const { index } = await team.ask('kv/a/x')
  const waiting = team.ask(`kv/a/x?index=${index}&wait=30s`)
  await must(admin('DELETE partition/team-a?force'))
  t.match(await waiting, { status: 403, text: 'ACL not found' })
  t.same(await keysOf('team-a'), [])
  const next = await newTeam(url, 'team-a')
  await t.rejects(kv.put('late', Buffer.from('1')), /team-a was deleted/, 'a write that was under way')
  t.equal((await team.ask('kv/a/x')).status, 403)
  const read = await next.ask('kv/?recurse')
  t.equal(read.status, 404)
  t.ok(Number(read.index) > Number(index), 'indexes go on')
})

t.test("a deletion ends the partition's access in the others, and keeps its denials", async t => {
  const { admin, parts } = await cluster(t)
  for (const Name of ['old', 'other']) await must(admin('PUT partition', { Name }))
  const source = (Name: string, Partition: string, Action = 'allow') => ({ Name, Partition, Action })
  const Entries = [
    { Kind: 'sameness-group', Name: 'all', Members: [{ Partition: 'old' }, { Partition: 'other' }] },
    {
      Kind: 'exported-services',
      Name: 'default',
      Services: [{ Name: 'api', Consumers: [{ Partition: 'old' }, { SamenessGroup: 'all' }] }],
    },
    {
      Kind: 'service-intentions',
      Name: 'api',
      Sources: [source('*', 'old'), source('cron', 'old', 'deny'), { Name: 'web', SamenessGroup: 'all', Action: 'allow' }],
    },
  ]
  await must(admin('PUT isthmus/config', { Entries }))
  await must(admin('PUT config?partition=other', { Kind: 'service-intentions', Name: 'db', Sources: [source('web', 'old')] }))
  await must(admin('DELETE partition/old'))
  await eventually(async () => (await admin('partition/old')).status === 404)
  const [exports, intentions] = [
    parts.tables.configEntry('exported-services', 'default'),
    parts.tables.configEntry('service-intentions', 'api'),
  ]
  t.same(
    exports.value!.services.flatMap(row => row.consumers.map(each => each.partition)),
    ['other'],
  )
  t.same(intentions.value!.sources.map(each => `${each.partition}/${each.name} ${each.action}`).sort(), [
    'old/cron deny',
    'other/web allow',
  ])
  t.same(await must(admin('config/service-intentions?partition=other')), [], 'an entry without other sources is deleted')
})

t.test('records, secrets and indexes are the same after a restart', async t => {
  const dir = t.testdir()
  const first = await agentWithHttp({ acl: enforced, dir })
  const { token, ask } = await newTeam(first.url, 'team-a')
  await fill(ask, 'one')
  await must(ask('PUT catalog/deregister', { Node: 'one' }))
  await must(ask('DELETE kv/a/one'))
  const paths = ['health/service/web', 'catalog/nodes', 'kv/a?recurse', 'kv/none', 'config/service-defaults', 'session/list', 'acl/tokens']
  const before = await Promise.all(paths.map(path => ask(path)))
  const raw = (first.store as unknown as { engine: typeof first.store }).engine
  t.notOk(
    (await raw.list('')).entries.some(({ value }) => Buffer.from(value).includes(token)),
    'its tokens are sealed',
  )
  await first.close()
  const again = client((await cluster(t, dir)).url, token)
  t.same(await Promise.all(paths.map(path => again(path))), before)
})

t.test('a restore leaves a newer partition, and brings back a deleted one only on request', async t => {
  const { admin, url, keysOf } = await cluster(t)
  const { ask } = await newTeam(url, 'team-a')
  await fill(ask, 'saved')
  const { ID } = await must(ask('PUT session/create', { Node: 'n1', NodeChecks: [] }))
  const headers = { 'X-Consul-Token': root }
  const archive = await (await fetch(`${url}/v1/snapshot`, { headers })).arrayBuffer()
  await must(admin('DELETE partition/team-a?force'))
  await eventually(async () => (await admin('partition/team-a')).status === 404)
  const newer = await newTeam(url, 'team-b')
  await fill(newer.ask, 'newer')
  const restore = async (query = '') => (await fetch(`${url}/v1/snapshot${query}`, { method: 'PUT', headers, body: archive })).text()
  t.match(await restore(), /stay as they are: team-b\.\n.*stay deleted: team-a\.[^]*--with-deleted/)
  t.same(await keysOf('team-a'), [], 'the deleted partition has no records')
  await must(admin('PUT partition', { Name: 'team-a' }))
  t.match(await restore('?with-deleted'), /nothing was restored, .* isthmus partition delete team-a --force/, 'a taken name is refused')
  await must(admin('DELETE partition/team-a?force'))
  await eventually(async () => (await admin('partition/team-a')).status === 404)
  await restore('?with-deleted')
  t.equal((await ask('kv/a/x?raw')).text, 'saved')
  t.match(await must(ask('peerings')), [{ Name: 'east' }, { Name: 'saved' }])
  t.equal((await newer.ask('kv/a/x?raw')).text, 'newer', 'the newer partition keeps its data and its token')
  await must(ask('PUT catalog/deregister', { Node: 'n1' }))
  await eventually(async () => (await must(ask(`session/info/${ID}`))).length === 0)
})

t.test('several servers', async t => {
  const servers = await severalServers({
    lateMs: 50,
    settings: { acl: { enabled: true, default_policy: 'deny', tokens: { initial_management: root } } },
  })
  t.teardown(() => servers.close())
  const [leader, other] = [await servers.start('s1'), await servers.start('s2')]
  const { token } = await newTeam(other.url, 'team-a')
  const [atLeader, atOther] = [client(leader.url, token), client(other.url, token)]
  await fill(atOther, 'mark')
  t.match(
    await must(atLeader('peerings')),
    [{ Name: 'east', Partition: 'team-a' }, { Name: 'mark' }],
    'requests for the leader keep their partition',
  )
  t.same(await must(client(leader.url, root)('peerings')), [])
  await leader.closing.close()
  await eventually(() => other.parts.servers.isLeading)
  await must(atOther('PUT catalog/deregister', { Node: 'n1' }))
  await eventually(async () => (await must(atOther('session/list'))).length === 0)
  await must(client(other.url, root)('DELETE partition/team-a?force'))
  await eventually(() => !other.parts.tables.hasPartitions)
})
