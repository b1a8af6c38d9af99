// The audit log of one server: what is recorded and for whom, secrets, limits, partitions and restores.
import t, { type Test } from 'tap'
import { actingAs, currentActor } from '../../../../src/agent/lib/actor.ts'
import { auditLimits } from '../../../../src/agent/lib/audit-limits.ts'
import { putRecord } from '../../../../src/agent/state/catalog/commit.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { SealedStore } from '../../../../src/agent/state/store/sealed-store.ts'
import { AclToken } from '../../../../src/mesh/acl/records.ts'
import { auditPath, changeLines, type AuditRecord } from '../../../../src/wire/views/audit.ts'
import { isthmus } from '../../../cli/harness.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { call, until } from '../../../support/processes.ts'
import { rootToken } from '../../../support/scenes/team-scene.ts'

async function scene(t: Test) {
  const agent = await agentWithHttp({ acl: { tokens: { initialManagement: rootToken } } })
  t.teardown(() => agent.close())
  const ask = async <T = Record<string, string>>(method: string, path: string, body?: unknown, token = rootToken) => {
    const answer = await call(agent.server.port, path, { method, body, headers: { 'X-Consul-Token': token } })
    if (answer.status >= 300) throw new Error(`${answer.status} ${answer.text}`)
    return answer.json as T
  }
  const tokenWith = async (Name: string, Rules: string) => {
    await ask('PUT', '/v1/acl/policy', { Name, Rules })
    return ask<{ SecretID: string; AccessorID: string }>('PUT', '/v1/acl/token', { Description: Name, Policies: [{ Name }] })
  }
  const log = (query = '', token?: string) => ask<AuditRecord[]>('GET', `${auditPath}?${query}`, undefined, token)
  const cli = (...args: string[]) => isthmus(['audit', ...args], { env: { ISTHMUS_HTTP_ADDR: agent.url, ISTHMUS_HTTP_TOKEN: rootToken } })
  return { agent, ask, tokenWith, log, cli }
}

const intention = (Action: string, Name = 'api') => ({ Kind: 'service-intentions', Name, Sources: [{ Name: 'web', Peer: 'east', Action }] })
const titles = (records: AuditRecord[]) => records.map(({ Action, Kind, Name }) => `${Action} ${Kind} ${Name}`.trim())

t.test('a change is recorded in its transaction, with its caller and both values', async t => {
  const { agent, ask, tokenWith, log, cli } = await scene(t)
  const { SecretID, AccessorID } = await tokenWith('alice', 'service "api" { policy = "write" intentions = "write" }')
  await ask('PUT', '/v1/config', intention('allow'))
  const headers = { 'X-Forwarded-For': '127.0.0.9', 'X-Isthmus-From': '127.0.0.9' }
  for (const _ of [1, 2]) await call(agent.server.port, `/v1/config?token=${SecretID}`, { method: 'PUT', body: intention('deny'), headers })
  await ask('PUT', '/v1/config?cas=1', intention('allow'))
  const { ModifyIndex } = await ask('GET', '/v1/config/service-intentions/api')
  await ask('DELETE', '/v1/config/service-intentions/api')
  const records = await log('name=API')
  t.same(
    records.map(each => each.Action),
    ['create', 'update', 'delete'],
  )
  t.has(records[1], { Index: ModifyIndex, Before: { Sources: [{ Action: 'allow' }] }, After: { Sources: [{ Action: 'deny' }] } })
  t.same(records[1]!.Actor, { AccessorID, Name: 'alice', From: '127.0.0.1', Request: 'PUT /v1/config' })
  t.match(
    (await cli('service-intentions')).stdout,
    /update service-intentions api by token \w{8} \(alice\) from 127.0.0.1\n {2}- .*allow.*\n {2}\+ .*deny/,
  )
  t.equal((await cli('--format', 'json', '--after', String(ModifyIndex))).stdout, `${JSON.stringify(records[2])}\n`)
  t.match(await cli('intention'), { code: 1, stderr: /no kind "intention"; use one of .*service-intentions/ })
})

t.test('the user behind sudo is recorded as a claim, and cannot imitate other fields', async t => {
  const { agent, log, cli } = await scene(t)
  const env = { ISTHMUS_HTTP_ADDR: agent.url, ISTHMUS_HTTP_TOKEN: rootToken }
  await isthmus(['intention', 'create', 'web', 'api'], { env: { ...env, SUDO_USER: 'zoë' } })
  await isthmus(['intention', 'create', 'job', 'api'], { env: { ...env, SUDO_USER: 'x from 10.0.0.1\n' } })
  await isthmus(['intention', 'create', 'ops', 'api'], { env: { ...env, SUDO_USER: '' } })
  t.strictSame(
    (await log('name=api')).map(each => each.Actor.ClaimedUser),
    ['zoë', 'x?from?10.0.0.1?', undefined],
  )
  t.match((await cli('service-intentions')).stdout, /by token \w{8}.*, claiming to be the user zoë from 127.0.0.1\n/)
})

t.test('peerings, tokens and the CA are recorded without their secrets', async t => {
  const [west, east] = [await scene(t), await scene(t)]
  const { ask, log } = west
  const start = west.agent.store.revision
  await ask('POST', '/v1/peering/token', { PeerName: 'east' })
  const { PeeringToken = '' } = await ask('POST', '/v1/peering/token', { PeerName: 'east' })
  await east.ask('POST', '/v1/peering/establish', { PeerName: 'west', PeeringToken })
  const [ca] = await until('the CA of the peer', () => east.log('kind=peer-ca').then(found => found.length > 0 && found))
  t.same(ca!.Actor, { Name: 'peer west' })
  t.match(
    await log('kind=peering-token&name=east'),
    ['unused', 'unused', 'redeemed'].map(State => ({ After: { State }, Actor: { From: /^127\.0\.0\.1$/ } })),
  )
  const { SecretID } = await west.tokenWith('bob', '')
  await ask('PUT', '/v1/acl/role', { Name: 'team' })
  await ask('POST', '/v1/operator/join-token', {})
  await ask('PUT', '/v1/connect/ca/configuration', { Provider: 'consul', Config: { PrivateKeyType: 'ec', PrivateKeyBits: 384 } })
  await ask('PUT', '/v1/config', {
    Kind: 'proxy-defaults',
    Name: 'global',
    Config: { protocol: 'http', own: 'http://a:hunter2@127.0.0.1/?k=hunter2' },
  })
  const Match = { HTTP: { Header: [{ Name: 'x-api-key', Exact: 'hunter2' }] } }
  await ask('PUT', '/v1/config', {
    Kind: 'service-router',
    Name: 'api',
    Routes: [{ Match, Destination: { RequestHeaders: { Set: { a: 'hunter2' } } } }],
  })
  const ops = [
    putRecord(keys.aclAuthMethod('k'), { name: 'k', type: 'jwt', config: { Any: 'hunter2' } }),
    putRecord(keys.configEntry('inline-certificate', 'c'), {
      kind: 'inline-certificate',
      name: 'c',
      certificate: '',
      privateKey: 'hunter2',
    }),
  ]
  await west.agent.store.txn({ ops })
  const kinds = new Set((await log(`after=${start}`)).map(each => each.Kind))
  for (const kind of ['peering', 'token', 'policy', 'role', 'join-token', 'ca-config', 'ca-root', 'auth-method', 'inline-certificate'])
    t.ok(kinds.has(kind), kind)
  const stored = async ({ agent }: typeof west, prefix: string) =>
    Buffer.concat((await agent.store.list(prefix)).entries.map(each => each.value)).toString()
  const { stream } = JSON.parse(await stored(east, keys.peeringSecrets(''))) as Record<string, string>
  const { digest } = JSON.parse(await stored(west, keys.joinToken(''))) as Record<string, string>
  const text = (await stored(west, keys.audit(''))) + (await stored(east, keys.audit('')))
  t.same(
    [rootToken, SecretID, stream!, digest!, 'hunter2', 'PRIVATE KEY'].filter(each => text.includes(each)),
    [],
  )
})

t.test('work that outlives a request has no caller', async t => {
  const actor = { operation: '', from: 'a', request: '' }
  await actingAs(undefined, async () => {
    const { later, during } = await actingAs(actor, () => ({ during: currentActor(), later: new Promise(setImmediate).then(currentActor) }))
    t.same(during, actor, 'the actor is set during the request')
    t.same(await later, undefined, 'work after the request has no actor')
  })
})

t.test('a token reads only the history of what it may read, in its own partition', async t => {
  const { ask, tokenWith, log } = await scene(t)
  for (const name of ['api', 'secret']) await ask('PUT', '/v1/config', intention('allow', name))
  await ask('POST', '/v1/peering/token', { PeerName: 'secret' })
  await t.rejects(log('', (await tokenWith('a', 'acl = "read"')).SecretID), /403.*operator:read/)
  await t.rejects(log('', (await tokenWith('b', 'operator = "read"')).SecretID), /403.*acl:read/)
  const { SecretID } = await tokenWith('c', 'operator = "read" acl = "read" peering = "deny" service "api" { policy = "read" }')
  t.same((await log('name=api', SecretID)).length, 1, 'the token sees the change of api')
  t.same(await log('name=secret', SecretID), [], 'it sees no change of a name that it may not read')
  await ask('PUT', '/v1/partition', { Name: 'shop' })
  const request = { Description: 'team', Policies: [{ Name: 'partition-management' }] }
  const { SecretID: team } = await until('a token', () => ask<{ SecretID: string }>('PUT', '/v1/acl/token?partition=shop', request))
  await ask('PUT', '/v1/config', intention('deny'), team)
  const own = await log('kind=service-intentions', team)
  t.same(
    own.map(each => each.Actor.Name),
    ['team'],
    "the partition's token sees only its own change",
  )
  t.same((await log('name=api')).length, 1, "the default partition's log does not include that change")
  await t.rejects(log('partition=default', team), /403/)
})

t.test('a flood of logins drops only the oldest logins', async t => {
  const { agent, ask, log } = await scene(t)
  await ask('PUT', '/v1/config', intention('allow'))
  const before = await log()
  const login = (id: string) => putRecord(keys.aclToken(id), AclToken.parse({ accessorId: id, secretId: id, authMethod: 'k' }))
  for (let i = 0; i < 30; i++) await agent.store.txn({ ops: Array.from({ length: 100 }, (_, j) => login(`${i}-${j}`)) })
  const all = await log()
  t.same(all.splice(0, before.length), before)
  t.ok(all.length >= auditLimits.records && all.length <= auditLimits.records * (1 + auditLimits.slack), `${all.length} logins`)
  t.equal(all.at(-1)!.Name, '29-99')
})

t.test('a write above the retention limit displaces older records, but none of its own', async t => {
  const { ask, log } = await scene(t)
  await ask('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'older' })
  const Meta = Object.fromEntries(Array.from({ length: 50 }, (_, i) => [`k${i}`, 'v'.repeat(500)]))
  const Entries = Array.from({ length: 120 }, (_, i) => ({ Kind: 'service-defaults', Name: `s${i}`, Meta }))
  await ask('PUT', '/v1/isthmus/config', { Entries })
  const records = await log('kind=service-defaults')
  t.ok(JSON.stringify(records).length > auditLimits.bytes, 'the records exceed the limit')
  t.same(new Set(records.map(each => each.Name)), new Set(Entries.map(each => each.Name)))
})

t.test('a large entry is reduced to what changed', async t => {
  const { ask, log } = await scene(t)
  const all = Array.from({ length: 2000 }, (_, i) => ({ Name: `s${i}`, Consumers: [{ Peer: 'east' }] }))
  for (const Services of [all, all.slice(1)]) await ask('PUT', '/v1/config', { Kind: 'exported-services', Name: 'default', Services })
  t.same((await log('kind=exported-services')).map(changeLines), [['(too large to record)'], [`- Services: ${JSON.stringify(all[0])}`]])
})

t.test('concurrent writes without conditions form one chain of values', async t => {
  const { agent, log } = await scene(t)
  const results = await Promise.all(
    Array.from({ length: 10 }, (_, used) => agent.store.txn({ ops: [putRecord(keys.joinToken('a'), { used })] })),
  )
  const records = await log('kind=join-token')
  t.same(results.filter(each => each.ok).length, 10, 'all writes succeed')
  t.same(records.length, 10, 'each write has a record')
  t.same(
    records.map(each => each.Before),
    [undefined, ...records.slice(0, -1).map(each => each.After)],
  )
})

t.test('a restore is recorded, erases no history, and brings that of the archive to a new cluster', async t => {
  const [old, fresh] = [await scene(t), await scene(t)]
  const headers = { 'X-Consul-Token': rootToken }
  await old.ask('PUT', '/v1/config', intention('allow'))
  const body = await (await fetch(`${old.agent.url}/v1/snapshot`, { headers })).arrayBuffer()
  await old.ask('PUT', '/v1/config', intention('deny'))
  const histories = []
  for (const { agent, log } of [old, fresh]) {
    t.equal((await fetch(`${agent.url}/v1/snapshot`, { method: 'PUT', headers, body })).status, 200)
    histories.push(titles((await log()).filter(each => each.Actor.From)))
  }
  const [created, updated] = ['create service-intentions api', 'update service-intentions api']
  t.same(histories, [
    [created, updated, 'create restore'],
    [created, 'create restore'],
  ])
})

t.test('a change of one among many sources records only that source', async t => {
  const { ask, log } = await scene(t)
  const sources = Array.from({ length: 200 }, (_, i) => ({ Name: 'w', Peer: `p${i}`, Action: 'deny' }))
  const write = (Sources: object[]) => ask('PUT', '/v1/config', { ...intention('allow'), Sources })
  await write(sources)
  await write(sources.slice(1))
  await write(sources.with(100, { ...sources[100]!, Action: 'allow' }).slice(1))
  const [, removed, changed] = await log('name=api')
  t.match(changeLines(removed!), [/^- Sources: .*"p0"/], 'a removed source')
  t.match(changeLines(changed!), [/^- Sources: .*"p100".*deny/, /^\+ Sources: .*"p100".*allow/], 'a changed source')
  for (const { Omitted } of [removed!, changed!]) t.equal(Omitted, 'unchanged', 'the record says that it omits the others')
  t.equal(JSON.stringify([removed, changed]).match(/"Peer"/g)!.length, 3, 'sources in both records')
})

t.test('the token of a new peering is recorded without reading all peerings', async t => {
  const { ask, log } = await scene(t)
  await ask('POST', '/v1/peering/token', { PeerName: 'east' })
  const lists = t.capture(SealedStore.prototype, 'list', Reflect.get(SealedStore.prototype, 'list'))
  for (const PeerName of ['west', 'east']) await ask('POST', '/v1/peering/token', { PeerName })
  t.notOk(
    lists.calls.some(({ args }) => args[0] === keys.peering('')),
    'no list of peerings was read',
  )
  t.same(
    (await log('kind=peering-token')).map(each => each.Name),
    ['east', 'west', 'east'],
    'the names in the records',
  )
})
