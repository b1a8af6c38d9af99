// Ways in which tokens let somebody in, or lock everybody out, that have been seen elsewhere: each tried against a whole agent.
import t, { type Test } from 'tap'
import { createLogger } from '../../../../src/lib/log.ts'
import { agentWithHttp, type AgentPartsOptions, type HttpTestAgent } from '../../../support/scenes/agent-parts.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'

const root = 'root'

async function start(t: Test, options: AgentPartsOptions = {}): Promise<HttpTestAgent> {
  const agent = await agentWithHttp({ grpc: false, acl: { tokens: { initialManagement: root } }, ...options })
  t.teardown(() => agent.close())
  return agent
}

type Answer = [status: number, body: string]

async function ask({ url }: HttpTestAgent, method: string, path: string, token: string, body?: unknown): Promise<Answer> {
  const headers: Record<string, string> = token === '' ? {} : { 'X-Consul-Token': token }
  const response = await fetch(url + path, { method, headers, ...(body !== undefined && { body: JSON.stringify(body) }) })
  return [response.status, await response.text()]
}

/** A token of these rules. */
async function tokenOf(agent: HttpTestAgent, name: string, Rules: string): Promise<{ AccessorID: string; SecretID: string }> {
  await ask(agent, 'PUT', '/v1/acl/policy', root, { Name: name, Rules })
  const [status, body] = await ask(agent, 'PUT', '/v1/acl/token', root, { Policies: [{ Name: name }] })
  if (status !== 200) throw new Error(body)
  return JSON.parse(body) as { AccessorID: string; SecretID: string }
}

t.test('what stands for a secret that may not be seen is no secret', async t => {
  const agent = await start(t)
  const reader = await tokenOf(agent, 'reader', 'acl = "read"')
  const [, list] = await ask(agent, 'GET', '/v1/acl/tokens', reader.SecretID)
  const secrets = new Set((JSON.parse(list) as { SecretID: string }[]).map(each => each.SecretID))
  t.same([...secrets], ['<hidden>'], 'every secret is hidden')
  t.same(await ask(agent, 'GET', '/v1/kv/x', '<hidden>'), [403, 'ACL not found'])
  // A tool that writes back what it read.
  const path = `/v1/acl/token/${reader.AccessorID}`
  const [, shown] = await ask(agent, 'GET', path, reader.SecretID)
  t.same(await ask(agent, 'PUT', path, root, JSON.parse(shown)), [500, "Changing a token's SecretID is not permitted"])
  t.same((await ask(agent, 'PUT', '/v1/acl/token', root, { SecretID: '<hidden>' }))[0], 500)
  t.notOk(list.includes(reader.SecretID))
})

t.test("only a client on the server's host can bootstrap ACLs", async t => {
  const agent = await start(t, { acl: {} })
  const bootstrap = async (body: unknown, headers = {}): Promise<Answer> => {
    const response = await fetch(`${agent.url}/v1/acl/bootstrap`, { method: 'PUT', headers, body: JSON.stringify(body) })
    return [response.status, await response.text()]
  }
  const withSecret = { BootstrapSecret: '2b778dd9-f5f1-6f29-b4b4-9a5fa948757a' }
  for (const body of [{}, withSecret])
    t.match(await bootstrap(body, { 'X-Forwarded-For': '192.0.2.1' }), [403, /only on the host of a server/], 'a proxy forwards it')
  t.match(await bootstrap({ BootstrapSecret: 'x' }), [500, /^BootstrapSecret is not a UUID/])
  t.equal((await bootstrap(withSecret))[0], 200)
  t.match(await ask(agent, 'PUT', '/v1/acl/bootstrap', ''), [403, /no longer allowed/])
})

t.test('who may write one prefix deletes nothing beside it', async t => {
  const agent = await start(t)
  const writer = await tokenOf(agent, 'writer', 'key_prefix "app/" { policy = "write" } key "app/locked" { policy = "read" }')
  for (const key of ['app/a', 'app/b/c', 'apple', 'other']) await ask(agent, 'PUT', `/v1/kv/${key}`, root, 1)
  for (const prefix of ['', 'a', 'app', 'app/', 'app/l']) {
    t.same((await ask(agent, 'DELETE', `/v1/kv/${prefix}?recurse`, writer.SecretID))[0], 403, prefix)
  }
  t.same(await ask(agent, 'DELETE', '/v1/kv/app/b?recurse', writer.SecretID), [200, 'true'])
  t.same(await ask(agent, 'GET', '/v1/kv/?keys', root), [200, '["app/a","apple","other"]'])
})

t.test('nobody learns without a permission which tokens there are', async t => {
  const agent = await start(t)
  const { AccessorID } = await tokenOf(agent, 'none', '')
  for (const [method, end] of [
    ['GET', ''],
    ['PUT', ''],
    ['DELETE', ''],
    ['PUT', '/clone'],
  ] as const) {
    const of = (id: string) => ask(agent, method, `/v1/acl/token/${id}${end}`, '', method === 'PUT' ? {} : undefined)
    t.strictSame(await of(AccessorID), await of('11111111-2222-3333-4444-555555555555'), `${method} ${end}`)
  }
})

t.test('with an open default, access control itself stays closed', async t => {
  const agent = await start(t, { acl: { defaultPolicy: 'allow', tokens: { initialManagement: root } } })
  t.same((await ask(agent, 'PUT', '/v1/kv/x', '', 1))[0], 200)
  for (const path of ['/v1/acl/tokens', '/v1/acl/policies', '/v1/snapshot']) t.same((await ask(agent, 'GET', path, ''))[0], 403, path)
  t.same((await ask(agent, 'PUT', '/v1/acl/token', '', { Policies: [{ Name: 'global-management' }] }))[0], 403)
})

t.test('a damaged record locks nobody else out, now or after a restart', async t => {
  const dir = temporaryDirectory('acl')
  const first = await agentWithHttp({ grpc: false, dir, acl: { tokens: { initialManagement: root } } })
  const damaged = ['acl/token/x', 'acl/policy/x', 'acl/role/x', 'acl/auth-method/x', 'acl/binding-rule/x']
  const ops = damaged.flatMap(key => [
    { op: 'put' as const, key, value: Buffer.from('{}') },
    { op: 'put' as const, key: `${key}y`, value: Buffer.from('{"secretId":"half","name":7,"policies":3,"rules":null}') },
  ])
  await first.store.txn({ ops })
  await first.parts.tables.current()
  t.same((await ask(first, 'GET', '/v1/agent/self', root))[0], 200)
  await first.close()
  const second = await start(t, { dir })
  for (const path of ['tokens', 'policies', 'roles', 'auth-methods', 'binding-rules']) {
    t.same((await ask(second, 'GET', `/v1/acl/${path}`, root))[0], 200, path)
  }
  t.same(await ask(second, 'GET', '/v1/kv/x', 'half'), [403, 'ACL not found'])
  const { SecretID } = await tokenOf(second, 'writer', 'key "x" { policy = "write" }')
  t.same(await ask(second, 'PUT', '/v1/kv/x', SecretID, 1), [200, 'true'])
  t.same((await ask(second, 'POST', '/v1/acl/login', '', { AuthMethod: 'x' }))[0], 403)
})

t.test('the log says when requests without a token may manage tokens, and when an older way in is left', async t => {
  const dir = temporaryDirectory('acl')
  const lines: string[] = []
  const logger = createLogger({ level: 'info', stream: { write: (line: string) => void lines.push(line) } })
  const before = await agentWithHttp({ grpc: false, dir, logger, acl: { tokens: { initialManagement: 'first-secret' } } })
  t.notOk(lines.some(each => each.includes('without a token')))
  t.same((await ask(before, 'PUT', '/v1/agent/token/default', 'first-secret', { Token: 'first-secret' }))[0], 200)
  t.ok(lines.some(each => each.includes('requests without a token may do everything')))
  await before.close()
  await start(t, { dir, logger, acl: { tokens: { initialManagement: 'second-secret' } } })
  t.ok(lines.some(each => each.includes('an earlier initial management token is still valid')))
  t.notOk(
    lines.some(each => each.includes('first-secret') || each.includes('second-secret')),
    'no line holds a secret',
  )
})

t.test('an alias check tells nothing of a service that the caller may not read', async t => {
  const agent = await start(t)
  const secret = { Name: 'secret', ID: 's1', Port: 1, Check: { TTL: '1h', Status: 'critical', Notes: 'x' } }
  t.equal((await ask(agent, 'PUT', '/v1/agent/service/register', root, secret))[0], 200)
  const app = await tokenOf(agent, 'app', 'service_prefix "app" { policy = "write" } node "alpha" { policy = "write" }')
  const refused = /lacks permission 'service:read' on "secret"/
  const alias = { Name: 'spy', AliasService: 's1' }
  t.match(await ask(agent, 'PUT', '/v1/agent/check/register', app.SecretID, alias), [403, refused])
  for (const checks of [{ Check: alias }, { Checks: [alias] }, { Connect: { SidecarService: { Check: alias } } }]) {
    t.match(await ask(agent, 'PUT', '/v1/agent/service/register', app.SecretID, { Name: 'app', ...checks }), [403, refused])
  }
  const own = { Name: 'app', ID: 'a1', Port: 2, Connect: { SidecarService: {} }, Check: { Name: 'own', AliasService: 'a1' } }
  t.equal((await ask(agent, 'PUT', '/v1/agent/service/register', app.SecretID, own))[0], 200)
})
