/** copy.sh of docs/move-from-consul.md, as it stands there: from a real Consul, once more to catch up, and back. CONSUL_BIN names the binary. */
import { execFile, spawnSync } from 'node:child_process'
import { generateKeyPairSync, randomUUID, sign } from 'node:crypto'
import { readFileSync } from 'node:fs'
import t from 'tap'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { call, cliPath } from '../support/processes.ts'
import { consulBin, ConsulProcess } from './consul-process.ts'

type Json = Record<string, unknown>
interface Side {
  port: number
  token: string
}

t.setTimeout(300_000)

const script = readFileSync('examples/move-from-consul/copy.sh', 'utf8')
const lacksJq = spawnSync('jq', ['--version']).error ? 'jq is not installed' : false
const skip = consulBin ? lacksJq : 'CONSUL_BIN is not set'

function copy(from: Side, to: Side, consul = consulBin): Promise<{ code: unknown; stdout: string; stderr: string }> {
  const programs = `consul() { "${consul}" "$@"; }\nisthmus() { "${process.execPath}" "${cliPath}" "$@"; }\n`
  const [OLD, NEW] = [from, to].map(({ port }) => `http://127.0.0.1:${port}`)
  const env = { ...process.env, OLD, NEW, OLD_TOKEN: from.token, NEW_TOKEN: to.token }
  return new Promise(resolve =>
    execFile('bash', ['-c', programs + script], { env }, (error, stdout, stderr) => resolve({ code: error?.code ?? 0, stdout, stderr })),
  )
}

async function ask<T = Json>({ port, token }: Side, method: string, path: string, body?: unknown): Promise<T> {
  const answer = await call(port, `/v1/${path}`, { method, body, headers: { 'X-Consul-Token': token } })
  if (answer.status !== 200) throw new Error(`${method} ${path}: ${answer.status} ${answer.text}`)
  return answer.json as T
}

/** What has to be the same on each side. */
async function contents(side: Side, secret: string): Promise<unknown> {
  const get = <T = Json[]>(path: string) => ask<T>(side, 'GET', path)
  const names = (links: unknown) => (links as Json[]).map(each => each['Name'])
  const token = await ask({ ...side, token: secret }, 'GET', 'acl/token/self')
  return {
    key: (await get('kv/a'))[0]!['Value'],
    intentions: (await get('connect/intentions')).map(each => [each['SourceName'], each['DestinationName'], each['Action']]),
    queries: (await get('query')).map(each => JSON.stringify([each['Name'], each['Token'], each['DNS']])).sort(),
    rules: (await get<Json>('acl/policy/name/app'))['Rules'],
    role: names((await get<Json>('acl/role/name/dev'))['Policies']),
    token: [token['AccessorID'], token['Description'], names(token['Roles'])],
    anonymous: names((await get<Json>('acl/token/00000000-0000-0000-0000-000000000002'))['Policies']),
    external: (await get('health/service/pg')).map(each => [(each['Node'] as Json)['Address'], names(each['Checks'])]),
  }
}

/** Returns the accessor of the token. */
async function logIn(side: Side): Promise<string> {
  const { publicKey, privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 })
  const Config = { JWTValidationPubKeys: [publicKey.export({ type: 'spki', format: 'pem' })] }
  await ask(side, 'PUT', 'acl/auth-method', { Name: 'ci', Type: 'jwt', Config })
  await ask(side, 'PUT', 'acl/binding-rule', { AuthMethod: 'ci', BindType: 'role', BindName: 'dev' })
  const now = Math.floor(Date.now() / 1000)
  const claims = { sub: 'job', nbf: now - 10, exp: now + 3600 }
  const signed = [{ alg: 'RS256' }, claims].map(each => Buffer.from(JSON.stringify(each)).toString('base64url')).join('.')
  const BearerToken = `${signed}.${sign('sha256', Buffer.from(signed), privateKey).toString('base64url')}`
  return (await ask<{ AccessorID: string }>({ ...side, token: '' }, 'POST', 'acl/login', { AuthMethod: 'ci', BearerToken })).AccessorID
}

t.test('the copy refuses a limited token, and lists revoked tokens', { skip: lacksJq }, async t => {
  const start = async (): Promise<Side> => {
    const token = randomUUID()
    const agent = await agentWithHttp({ grpc: false, acl: { tokens: { initialManagement: token } } })
    t.teardown(() => agent.close())
    return { port: agent.server.port, token }
  }
  const [old, here] = [await start(), await start()]
  const limited = await ask<{ SecretID: string; AccessorID: string }>(old, 'PUT', 'acl/token', {})
  const refusal = await copy({ ...old, token: limited.SecretID }, here, 'isthmus')
  t.match(refusal, { code: 1, stderr: 'lacks the policy global-management' }, 'a limited token is refused')
  const revoked = await ask<{ AccessorID: string }>(here, 'PUT', 'acl/token', {})
  await ask(here, 'PUT', 'acl/token', { SecretID: limited.SecretID, AccessorID: limited.AccessorID })
  const { stdout } = await copy(old, here, 'isthmus')
  t.match(stdout, `isthmus acl token delete --accessor-id ${revoked.AccessorID}`, 'a token that the old cluster lacks is listed')
  t.notMatch(stdout, limited.AccessorID, 'a token of both is not')
})

t.test('the data of a Consul move here, follow its changes and move back', { skip }, async t => {
  const startConsul = async (): Promise<Side> => {
    const token = randomUUID()
    const consul = await ConsulProcess.start('dc1', { token })
    t.teardown(() => consul.stop())
    return { port: consul.ports.http, token }
  }
  const [old, back] = await Promise.all([startConsul(), startConsul()])
  const agent = await agentWithHttp({ grpc: false, acl: { tokens: { initialManagement: old.token } } })
  t.teardown(() => agent.close())
  const here = { port: agent.server.port, token: old.token }

  const put = (path: string, body: unknown) => ask<{ ID: string; AccessorID: string }>(old, 'PUT', path, body)
  const secret = randomUUID()
  await put('kv/a', 'one')
  await put('config', { Kind: 'service-intentions', Name: 'db', Sources: [{ Name: 'web', Action: 'allow' }] })
  const policy = await put('acl/policy', { Name: 'app', Rules: 'key "a" { policy = "read" }' })
  await put('acl/role', { Name: 'dev', Policies: [{ Name: 'app' }] })
  const token = await put('acl/token', { SecretID: secret, Roles: [{ Name: 'dev' }], ExpirationTTL: '1h' })
  await put('acl/token/00000000-0000-0000-0000-000000000002', { Policies: [{ Name: 'app' }] })
  const login = await logIn(old)
  const named = { Name: 'db-q', Token: secret, Service: { Service: 'db' } }
  const query = await ask<{ ID: string }>(old, 'POST', 'query', named)
  await ask(old, 'POST', 'query', { Template: { Type: 'name_prefix_match' }, Service: { Service: '${name.full}' } })
  const Checks = [{ Name: 'up', ServiceID: 'pg', Status: 'passing' }, { Name: 'ping' }]
  await put('catalog/register', { Node: 'rds', Address: 'db.example.test', Service: { Service: 'pg', Port: 5432 }, Checks })

  const leftOut = { code: 0, stderr: `left out: token ${login} of a login with ci\n` }
  t.has(await copy(old, here), leftOut)
  t.same(await contents(here, secret), await contents(old, secret))

  await put('kv/a', 'two')
  await put(`acl/policy/${policy.ID}`, { Name: 'app', Rules: 'key "a" { policy = "write" }' })
  await put(`acl/token/${token.AccessorID}`, { Description: 'changed', Roles: [{ Name: 'dev' }] })
  await put(`query/${query.ID}`, { ...named, DNS: { TTL: '3s' } })
  t.has(await copy(old, here), leftOut, 'a second run')
  const changed = await contents(old, secret)
  t.same(await contents(here, secret), changed)

  await ask(here, 'PUT', 'acl/token', { Description: 'ends too soon to be created', ExpirationTTL: '1m' })
  t.match(await copy(here, back), { code: 1, stderr: /^failed: token [\da-f-]{36}: .*\n$/ }, 'a refused record is named')
  t.same(await contents(back, secret), changed, 'and all others are copied')
})
