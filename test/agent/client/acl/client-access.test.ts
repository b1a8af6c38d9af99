/** Access control of an agent on another host: its requests are judged as a server would judge them, also while no server answers. */
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { pino } from 'pino'
import type { Resolved } from '../../../../src/agent/identity/acl/resolver.ts'
import { resources, type Access, type Authorizer } from '../../../../src/mesh/acl/authorizer.ts'
import { AclRole, AclToken } from '../../../../src/mesh/acl/records.ts'
import { eventually, within } from '../../../support/until.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { seeded } from '../../../support/seeded.ts'
import { accessScene, root } from '../access-scene.ts'

const web = { Name: 'web', Port: 80 }
const unknown = { status: 403, text: 'ACL not found' }

t.test('the API of the host is judged by the tokens of the cluster', async t => {
  const { request, token } = await accessScene(t)
  const writer = await token('service "web" { policy = "write" }')
  t.equal((await request('/v1/agent/service/register', writer.secretId, 'PUT', web)).status, 200)
  const refused = await request('/v1/agent/service/register', writer.secretId, 'PUT', { Name: 'api' })
  t.equal(refused.status, 403)
  t.match(refused.text, `token with AccessorID '${writer.accessorId}' lacks permission 'service:write' on "api"`)
  t.equal((await request('/v1/agent/reload', writer.secretId, 'PUT')).status, 403)
  t.equal((await request('/v1/agent/reload', root, 'PUT')).status, 200)
  t.equal((await request('/v1/agent/metrics')).status, 403)
  t.strictSame(await request('/v1/agent/metrics', 'guess'), unknown)
  t.strictSame(await request('/v1/agent/services'), { status: 200, text: '{}' }, 'a list has what the token may read')
  t.match(await request('/v1/agent/services', writer.secretId), { status: 200, text: /"web"/ })
})

t.test('a token that is revoked is refused at once, and its open requests end', async t => {
  const { request, token, server, link } = await accessScene(t)
  const reader = await token('service_prefix "" { policy = "read" } agent_prefix "" { policy = "read" }')
  await request('/v1/agent/service/register', root, 'PUT', web)
  const { text } = await request('/v1/agent/service/web', reader.secretId)
  const { ContentHash: hash } = JSON.parse(text) as { ContentHash: string }
  await eventually(() => [...link.waiting].some(each => each.includes(reader.secretId)))
  const waiting = request(`/v1/agent/service/web?hash=${hash}&wait=5m`, reader.secretId)
  const asked = link.made.length
  t.equal((await request('/v1/agent/metrics', reader.secretId)).status, 200)
  t.equal(link.made.length, asked, 'a known token costs no question')
  await server.parts.acl.tokens.delete(reader.accessorId)
  t.strictSame(await within('the open request ends', waiting), unknown)
  t.strictSame(await request('/v1/agent/metrics', reader.secretId), unknown)
})

t.test('rules that change count at once', async t => {
  const { access, link, server, token } = await accessScene(t)
  const { secretId, accessorId } = await token('key_prefix "" { policy = "read" }')
  await access.resolver.learn(secretId)
  const may = () => (access.resolver.resolve(secretId) as Resolved).authorizer.allows('service', 'write', 'web')
  t.equal(may(), false)
  await eventually(() => [...link.waiting].some(each => each.includes(secretId)))
  const role = await server.parts.acl.policies.writeRole(AclRole.parse({ name: 'web', serviceIdentities: [{ serviceName: 'web' }] }))
  await server.parts.acl.tokens.update(AclToken.parse({ accessorId, roles: [{ id: role.id }] }))
  await eventually(may)
  await server.parts.acl.policies.writeRole(AclRole.parse({ id: role.id, name: 'web', serviceIdentities: [{ serviceName: 'api' }] }))
  await eventually(() => !may())
})

t.test('while no server answers, known tokens keep their permissions for three days, and unknown ones have none', async t => {
  const clock = new FakeClock()
  const { request, token, link } = await accessScene(t, { clock })
  const [reader, other] = [await token('agent_prefix "" { policy = "read" }'), await token('agent_prefix "" { policy = "read" }')]
  const read = async (secret: string) => (await request('/v1/agent/metrics', secret)).status
  t.equal(await read(reader.secretId), 200)
  link.set(false)
  t.equal(await read(reader.secretId), 200, 'the known token keeps its permissions')
  t.equal(await read(other.secretId), 503, 'a valid token that was never used cannot be resolved')
  t.equal(await read('guess'), 503, 'a guessed token cannot be resolved')
  await clock.advance(71 * 3_600_000)
  t.equal(await read(reader.secretId), 200)
  await clock.advance(2 * 3_600_000)
  t.match(await request('/v1/agent/metrics', reader.secretId), { status: 503, text: /no server is available to resolve this token/ })
  const reload = await request('/v1/agent/reload', reader.secretId, 'PUT')
  t.match(reload, { status: 503, text: /the user of the agent can reload it by a signal: kill -HUP PID, or systemctl reload UNIT/ })
  link.set(true)
  await eventually(async () => (await read(reader.secretId)) === 200)
  t.equal(await read(other.secretId), 200, 'the valid token is accepted once a server is back')
  t.equal(await read('guess'), 403, 'the guessed token is denied')
})

t.test('down_policy decides what counts while no server answers', async t => {
  for (const [downPolicy, soon, known, unseen] of [
    ['deny', 200, 503, 503],
    ['allow', 200, 200, 200],
    ['async-cache', 200, 200, 503],
  ] as const) {
    const clock = new FakeClock()
    const { request, token, link } = await accessScene(t, { clock, remote: { downPolicy } })
    const reader = await token('agent_prefix "" { policy = "read" }')
    const read = async (secret: string) => (await request('/v1/agent/metrics', secret)).status
    t.equal(await read(reader.secretId), 200)
    link.set(false)
    t.equal(await read(reader.secretId), soon, `${downPolicy}: within the ttl`)
    await clock.advance(60_000)
    t.strictSame([await read(reader.secretId), await read('guess')], [known, unseen], downPolicy)
  }
})

t.test('a token is confirmed within its ttl, though the server forgot to tell of its end', async t => {
  const clock = new FakeClock()
  const { access, link, token } = await accessScene(t, { clock })
  const { secretId } = await token('agent_prefix "" { policy = "read" }')
  await access.resolver.learn(secretId)
  for (let i = 0; i < 40; i++) {
    await clock.advance(1000)
    await access.resolver.learn(secretId)
  }
  t.ok(link.made.length >= 3, `${link.made.length} questions in 40 s`)
  t.ok(link.made.length <= 12, `${link.made.length} questions in 40 s`)
})

t.test('the recovery token of the agent works without servers, and only there', async t => {
  const { request, link, server } = await accessScene(t, { tokens: { agentRecovery: 'rescue' } })
  link.set(false)
  t.equal((await request('/v1/agent/reload', 'rescue', 'PUT')).status, 200)
  t.equal((await request('/v1/agent/service/register', 'rescue', 'PUT', web)).status, 403)
  t.type(server.parts.acl.resolver.resolve('rescue'), Error)
})

t.test('the tokens of the agent itself are set over its API', async t => {
  const { request, token } = await accessScene(t)
  t.equal((await request('/v1/agent/metrics')).status, 403)
  const { secretId } = await token('agent_prefix "" { policy = "read" }')
  t.equal((await request('/v1/agent/token/default', secretId, 'PUT', { Token: secretId })).status, 403)
  t.equal((await request('/v1/agent/token/default', root, 'PUT', { Token: secretId })).status, 200)
  t.equal((await request('/v1/agent/metrics')).status, 200)
})

t.test('the mode of the cluster counts, and what a host would deny is in the report of the server', async t => {
  const { request, server, access } = await accessScene(t)
  const { acl } = server.parts
  await acl.setMode('report')
  await eventually(() => access.mode === 'report')
  t.equal((await request('/v1/agent/metrics')).status, 200)
  t.equal((await request('/v1/agent/metrics')).status, 200)
  t.equal((await request('/v1/agent/metrics', 'guess')).status, 200)
  await eventually(() => acl.denials.list().length >= 2)
  const permission = { resource: 'agent', access: 'read', name: 'web-1' }
  const from = '127.0.0.1 on web-1'
  t.match(acl.denials.list(), [
    { accessorId: '00000000-0000-0000-0000-000000000002', from, request: 'GET /v1/agent/metrics', permission, count: 2 },
    { accessorId: '', from, request: 'GET /v1/agent/metrics' },
  ])
  await acl.setMode('off')
  await eventually(() => access.mode === 'off')
  t.equal((await request('/v1/agent/reload', 'guess', 'PUT')).status, 200)
  await acl.setMode('enforce')
  await eventually(() => access.mode === 'enforce')
  t.equal((await request('/v1/agent/metrics')).status, 403)
})

t.test('a request that is open while ACLs are turned on goes on if its token may have the answer', async t => {
  const { request, server, access, token } = await accessScene(t)
  const { acl } = server.parts
  const reader = await token('service_prefix "" { policy = "read" }')
  await request('/v1/agent/service/register', root, 'PUT', web)
  await acl.setMode('off')
  await eventually(() => access.mode === 'off')
  const { ContentHash: hash } = JSON.parse((await request('/v1/agent/service/web', reader.secretId)).text) as { ContentHash: string }
  const waiting = [reader.secretId, ''].map(secret => request(`/v1/agent/service/web?hash=${hash}&wait=5m`, secret))
  await acl.setMode('report')
  await eventually(() => access.mode === 'report')
  await acl.setMode('enforce')
  t.equal((await within('the one without permission ends', waiting[1]!)).status, 403)
  await request('/v1/agent/service/register', root, 'PUT', { ...web, Port: 81 })
  t.match(await within('the other one has its answer', waiting[0]!), { status: 200, text: /81/ })
  t.notOk(
    acl.denials.list().some(each => each.accessorId === ''),
    'no token was unknown',
  )
})

t.test('secrets are in no file and no line of the log', async t => {
  const lines: string[] = []
  const logger = pino({ level: 'trace' }, { write: (line: string) => void lines.push(line) })
  const { request, token, link, dir } = await accessScene(t, { logger, remote: { ttlMs: 0 } })
  const { secretId } = await token('agent_prefix "" { policy = "read" }')
  for (const secret of [secretId, 'a-guessed-secret']) await request('/v1/agent/reload', secret, 'PUT')
  link.set(false)
  await request('/v1/agent/reload', secretId, 'PUT')
  await request(`/v1/agent/metrics?token=${secretId}`)
  t.ok(lines.length > 0)
  t.notMatch(lines.join(''), secretId)
  t.notMatch(lines.join(''), 'a-guessed-secret')
  for (const name of readdirSync(dir, { recursive: true, encoding: 'utf8' })) {
    if (!statSync(join(dir, name)).isFile()) continue
    t.notOk(readFileSync(join(dir, name)).includes(secretId), name)
  }
})

t.test('both hosts decide alike for random policies', async t => {
  const seed = Number(process.env['ISTHMUS_SEED'] ?? 7)
  t.comment(`ISTHMUS_SEED=${seed}`)
  const random = seeded(seed)
  const one = <T>(all: readonly T[]): T => all[Math.floor(random() * all.length)]!
  const names = ['', 'w', 'web', 'web-1', 'Web', 'api', 'a"b']
  const plain = ['acl', 'keyring', 'operator', 'mesh', 'peering']
  const named = resources.filter(each => !plain.includes(each) && each !== 'intention')
  const rule = () => {
    const level = one(['read', 'write', 'deny'])
    if (random() < 0.2) return `${one(plain)} = "${level}"`
    const resource = one(named)
    const intentions = resource === 'service' && random() < 0.5 ? ` intentions = "${one(['read', 'write', 'deny'])}"` : ''
    return `${resource}${one(['', '_prefix'])} ${JSON.stringify(one(names))} { policy = "${level}"${intentions} }`
  }
  const { access, server, token } = await accessScene(t)
  const resolvers = [access.resolver, server.parts.acl.resolver]
  const decisions = (authorizer: Authorizer) =>
    resources.flatMap(resource =>
      (['read', 'write'] as Access[]).flatMap(each => [
        authorizer.allowsAny(resource, each),
        ...names.flatMap(name => [authorizer.allows(resource, each, name), authorizer.allowsAll(resource, each, name)]),
      ]),
    )
  let made = 0
  for (let i = 0; i < 60; i++) {
    const rules = [...new Set(Array.from({ length: 1 + Math.floor(random() * 6) }, rule))]
    const created = await token(rules.join('\n')).catch(() => undefined)
    // Two levels for one plain resource are refused.
    if (!created) continue
    made += 1
    await access.resolver.learn(created.secretId)
    const [there, here] = resolvers.map(each => each.resolve(created.secretId) as Resolved)
    t.strictSame(decisions(there!.authorizer), decisions(here!.authorizer), rules.join(' '))
    t.equal(there!.authorizer.id, here!.authorizer.id)
  }
  t.ok(made > 30)
})
