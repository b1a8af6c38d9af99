// Each audit record names what was done and who did it: for requests, for logins and joins without an ACL token, and for a server's own work.
import { generateKeyPairSync, randomUUID, sign } from 'node:crypto'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { startAgent } from '../../../../src/agent/agent.ts'
import { actingAs } from '../../../../src/agent/lib/actor.ts'
import { commandsOfRoutes, operationOf } from '../../../../src/agent/state/audit/operations.ts'
import { putRecord } from '../../../../src/agent/state/catalog/commit.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { routes } from '../../../../src/agent/apis/http/routes.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { actorText, auditPath, type AuditRecord } from '../../../../src/wire/views/audit.ts'
import { decodeJoinToken } from '../../../../src/wire/cluster/join-token.ts'
import { against } from '../../../cli/harness.ts'
import { agentWithHttp, type AgentPartsOptions } from '../../../support/scenes/agent-parts.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { freePorts } from '../../../support/free-ports.ts'
import { call, until } from '../../../support/processes.ts'
import { rootToken } from '../../../support/scenes/team-scene.ts'

const root = 'token (Initial Management Token)'
const dayMs = 86_400_000

/** Random ids are left out. */
function lineOf({ Operation, Action, Kind, Name, Actor }: AuditRecord): string {
  const line = `${Operation ?? '-'}: ${Action} ${Kind} ${Name} by ${actorText(Actor)}`
  return line.replaceAll(/ [\da-f:-]{8,}\b/g, '').replaceAll(/ +/g, ' ')
}

function clientOf(url: string) {
  const ask = async <T = Record<string, string>>(method: string, path: string, body?: unknown, token = rootToken) => {
    const answer = await call(Number(new URL(url).port), path, { method, body, headers: { 'X-Consul-Token': token } })
    if (answer.status >= 300) throw new Error(`${path}: ${answer.status} ${answer.text}`)
    return answer.json as T
  }
  const log = (query = '') => ask<AuditRecord[]>('GET', `${auditPath}?${query}`)
  let seen = 0
  /** Waits for so many new records, and returns all new ones. */
  const news = async (count = 0) => {
    const records = await until(`${count} records`, () => log(`after=${seen}`).then(found => found.length >= count && found))
    seen = records.at(-1)?.Index ?? seen
    return records.map(lineOf)
  }
  return { ask, log, news, cli: (words: string) => against(url)([...words.split(' '), '--token', rootToken]) }
}

async function scene(t: Test, options: AgentPartsOptions = {}) {
  const agent = await agentWithHttp({ acl: { tokens: { initialManagement: rootToken } }, ...options })
  t.teardown(() => agent.close())
  const client = clientOf(agent.url)
  await client.news()
  return { agent, ...client }
}

t.test('a route is named by its path, unless its command has another name', async t => {
  t.equal(operationOf('POST /v1/isthmus/offboard/:peer'), 'offboard')
  t.equal(operationOf('DELETE /v1/acl/role/*'), 'acl role delete')
  const known = new Set(routes.map(({ method, path }) => `${method} ${path}`))
  t.same(
    Object.keys(commandsOfRoutes).filter(each => !known.has(each)),
    [],
    'each row of the table has a route',
  )
})

t.test('both sides of a peering name its creation and its deletion', async t => {
  const [west, east] = [await scene(t), await scene(t, { datacenter: 'east' })]
  const { PeeringToken } = await west.ask('POST', '/v1/peering/token', { PeerName: 'east' })
  await east.ask('POST', '/v1/peering/establish', { PeerName: 'west', PeeringToken })
  t.same(await west.news(4), [
    `peering generate-token: create peering east by ${root}`,
    `peering generate-token: create peering-token east by ${root}`,
    'peering establish: update peering-token east by peer east',
    'peer-ca import: create peer-ca east by peer east',
  ])
  t.same(await east.news(5), [
    `peering establish: create peering west by ${root}`,
    `peering establish: create peering-token west by ${root}`,
    `peering establish: update peering west by ${root}`,
    `peering establish: update peering-token west by ${root}`,
    'peer-ca import: create peer-ca west by peer west',
  ])
  await west.cli('peering delete --name east')
  await until('the peering is gone', async () => west.agent.parts.tables.peering('east').value === undefined)
  t.same(await west.news(), [
    `peering delete: delete peering east by ${root}`,
    `peering delete: delete peering-token east by ${root}`,
    'peering delete: delete peer-ca east by the server',
  ])
  t.same(await east.news(2), ['peering delete: update peering west by peer west', 'peering delete: delete peer-ca west by peer west'])
  t.match((await west.cli('audit peering')).stdout, /Z peering delete: delete peering east by token \w{8} \(Initial.*from 127.0.0.1\n/)
})

t.test('an enrolment and a login name their credential, and record no secret', async t => {
  const { agent, ask, log, news } = await scene(t)
  const { text } = await agent.parts.nodes.joinTokens.create({ workload: { services: ['api'], address: '127.0.0.1:1' } })
  const { secret: joinSecret } = decodeJoinToken(text, 'workload')
  const { publicKey, privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' })
  const Config = {
    JWTValidationPubKeys: [publicKey.export({ type: 'spki', format: 'pem' })],
    JWTSupportedAlgs: ['ES256'],
    ClaimMappings: { sub: 'user', pin: 'password' },
  }
  await ask('PUT', '/v1/acl/auth-method', { Name: 'sso', Type: 'jwt', Config })
  await ask('PUT', '/v1/acl/binding-rule', { AuthMethod: 'sso', BindType: 'service', BindName: 'web' })
  await news()

  const secretId = randomUUID()
  await ask('POST', '/v1/acl/enrol', { JoinSecret: joinSecret, SecretID: secretId }, '')
  t.same(await news(), ['enrol: create token by join token', 'enrol: update join-token by join token'])
  t.equal((await log()).at(-1)!.Actor.Name, `join token ${joinSecret.split('.')[0]}`)

  const signed = [{ alg: 'ES256' }, { sub: 'alice', pin: 'hunter2', exp: Math.floor(Date.now() / 1000) + 3600 }]
    .map(each => Buffer.from(JSON.stringify(each)).toString('base64url'))
    .join('.')
  const signature = sign('sha256', Buffer.from(signed), { key: privateKey, dsaEncoding: 'ieee-p1363' }).toString('base64url')
  const { SecretID = '' } = await ask('POST', '/v1/acl/login', { AuthMethod: 'sso', BearerToken: `${signed}.${signature}` }, '')
  await ask('POST', '/v1/acl/logout', undefined, SecretID)
  t.same(await news(), [
    'login: create login by auth method sso (value.user=alice, value.password=(hidden))',
    'logout: delete login by token (service web, token created via login)',
  ])
  const all = JSON.stringify(await log())
  t.same(
    [joinSecret.split('.')[1]!, secretId, SecretID, signature, 'hunter2', rootToken].filter(each => all.includes(each)),
    [],
  )
})

t.test('changes of tokens, the ACL mode and the CA, and a restore name their command', async t => {
  const { agent, ask, cli, news } = await scene(t)
  const { AccessorID } = await ask('PUT', '/v1/acl/token', {})
  await ask('PUT', `/v1/acl/token/${AccessorID}`, { Description: 'bob' })
  await ask('DELETE', `/v1/acl/token/${AccessorID}`)
  for (const Mode of ['off', 'enforce']) await ask('PUT', '/v1/acl/mode', { Mode })
  await ask('PUT', '/v1/connect/ca/configuration', { Provider: 'consul', Config: { PrivateKeyType: 'ec', PrivateKeyBits: 384 } })
  const archive = join(agent.dir, 'backup.snap')
  for (const verb of ['save', 'restore']) await cli(`snapshot ${verb} ${archive}`)
  t.same(
    await news(),
    [
      'acl token create: create token',
      'acl token update: update token',
      'acl token delete: delete token',
      'acl mode: update acl-mode',
      'acl mode: update acl-mode',
      'connect ca set-config: update ca-config',
      'connect ca set-config: update ca-root',
      'connect ca set-config: create ca-root',
      'snapshot restore: create restore',
    ].map(each => `${each} by ${root}`),
  )
})

t.test('what expires or rotates by itself is by the server', async t => {
  const clock = new FakeClock(Date.now())
  const { agent, ask, news } = await scene(t, { clock, grpc: false })
  await ask('PUT', '/v1/acl/token', { ExpirationTTL: '1h' })
  await ask('PUT', '/v1/connect/ca/configuration', {
    Provider: 'consul',
    Config: { LeafCertTTL: '1h', IntermediateCertTTL: '3h', RootCertTTL: '24h' },
  })
  await ask('PUT', '/v1/connect/ca/configuration', {
    Provider: 'consul',
    Config: { LeafCertTTL: '1h', IntermediateCertTTL: '3h', RootCertTTL: '24h', PrivateKeyType: 'ec', PrivateKeyBits: 384 },
  })
  const workload = { services: ['api'], address: '127.0.0.1:1' }
  await agent.parts.nodes.joinTokens.create({ workload })
  await news()
  await clock.advance(1.1 * dayMs)
  await actingAs({ operation: 'join-token create', name: 'alice' }, () => agent.parts.nodes.joinTokens.create({ workload }))
  const expected = [
    'token expiry: update token',
    'join-token expiry: update join-token',
    'ca rotation: create ca-root',
    'ca-root expiry: delete ca-root',
  ]
  const lines: string[] = []
  await until('each is recorded', async () => {
    await clock.advance(60_000)
    lines.push(...(await news()))
    return expected.every(each => lines.some(line => line.includes(each.split(': ')[1]!)))
  })
  for (const each of expected) t.ok(lines.includes(`${each} by the server`), each)
})

t.test('a record of an earlier release gets its operation from its request', async t => {
  const { agent, news } = await scene(t)
  const Actor = { From: '127.0.0.1', Request: 'DELETE /v1/peering/*' }
  const record = { Time: '2026-01-01T00:00:00.000Z', Server: 'a', Actor, Action: 'update', Kind: 'peering', Name: 'east' }
  await agent.store.txn({ ops: [putRecord(keys.audit('peerings/z'), record)] })
  t.same(await news(), ['peering delete: update peering east by a client without an ACL token'])
})

t.test('nodes, shares and partitions, also through a client agent', async t => {
  const dir = t.testdir()
  const start = async (node_name: string, more: object) => {
    const settings = { node_name, bind_addr: '127.0.0.1', data_dir: join(dir, node_name), ...more }
    const agent = await startAgent({ settings }, { logger: silentLogger() })
    t.teardown(() => agent.close())
    return agent
  }
  const ports = { http: 0, dns: -1, grpc: -1 }
  const server = await start('server', {
    server: true,
    ports: { ...ports, grpc_tls: 0, server: (await freePorts(1))[0] },
    acl: { enabled: true, default_policy: 'deny', tokens: { initial_management: rootToken } },
    config_entries: { bootstrap: [{ Kind: 'service-defaults', Name: 'api', Protocol: 'http' }] },
  })
  const { ask, log, news } = clientOf(server.httpUrl)
  t.ok((await news()).includes('config write: create service-defaults api by the configuration file'))
  const { JoinToken } = await ask('POST', '/v1/operator/join-token', {})
  const host = await start('host', { server: false, join_token: JoinToken, ports, acl: { enabled: true, tokens: { agent: rootToken } } })
  t.same(await news(3), [
    `join-token create: create join-token by ${root}`,
    'join: create node host by join token',
    'join: update join-token by join token',
  ])

  const relayed = clientOf(host.httpUrl)
  await until('the client agent relays', () => relayed.log())
  const changes = (operation: string, actor: string, exports: string, intentions: string) => [
    `${operation}: ${exports} exported-services default by ${actor}`,
    `${operation}: ${intentions} service-intentions api by ${actor}`,
  ]
  await relayed.cli('share api --with web@east --for 1s')
  t.same(await news(4), [...changes('share', root, 'create', 'create'), ...changes('share expiry', 'the server', 'delete', 'update')])
  await relayed.cli('share api --with web@east --for 30d')
  await relayed.cli('unshare api')
  t.same(await news(), [
    ...changes('share renewal', root, 'create', 'update'),
    ...changes('unshare', root, 'delete', 'delete'),
    `unshare: create revocation share api@east by ${root}`,
  ])
  t.equal((await log()).at(-1)!.Actor.From, 'node host')

  await ask('PUT', '/v1/partition', { Name: 'shop' })
  const request = { Description: 'team', Policies: [{ Name: 'partition-management' }] }
  const { SecretID } = await until('a token', () => ask<{ SecretID: string }>('PUT', '/v1/acl/token?partition=shop', request))
  await ask('PUT', '/v1/isthmus/shares', { Services: ['api'], Callers: ['web@east'] }, SecretID)
  t.equal(lineOf((await log('partition=shop')).at(-1)!), 'share: create service-intentions api by token (team)')
  await ask('DELETE', '/v1/partition/shop?force')
  await until('the partition is gone', async () => (await ask<unknown[]>('GET', '/v1/partitions')).length === 1)
  t.same(await news(), [`partition create: create partition shop by ${root}`, `partition delete: delete partition shop by ${root}`])

  await relayed.ask('PUT', '/v1/agent/leave')
  await host.close()
  t.same(await news(1), ['leave: update node host by node host'])
  await ask('PUT', '/v1/agent/force-leave/host?prune')
  t.same(await news(), [`force-leave: delete node host by ${root}`])
})
