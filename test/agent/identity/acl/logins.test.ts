// Logins: whoever an auth method vouches for gets a token of what the binding rules say, and nobody else gets one.
import { createServer, type Server } from 'node:http'
import { createServer as createTlsServer } from 'node:https'
import { generateKeyPairSync, sign } from 'node:crypto'
import type { AddressInfo } from 'node:net'
import t, { type Test } from 'tap'
import type { Logins } from '../../../../src/agent/identity/acl/logins.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { createLogger, silentLogger } from '../../../../src/lib/log.ts'
import { AclRole, AuthMethod, BindingRule } from '../../../../src/mesh/acl/records.ts'
import { agentParts } from '../../../support/scenes/agent-parts.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { freePorts } from '../../../support/free-ports.ts'
import { Mint } from '../../../support/mint.ts'
import { infinityKey } from '../../../support/infinity-key.ts'
import { until } from '../../../support/until.ts'

const { publicKey, privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' })
const pem = publicKey.export({ type: 'spki', format: 'pem' })
const base64url = (value: unknown) => Buffer.from(JSON.stringify(value)).toString('base64url')

function tokenOf(claims: object, header: object = { alg: 'ES256' }): string {
  const signed = `${base64url(header)}.${base64url(claims)}`
  return `${signed}.${sign('sha256', Buffer.from(signed), { key: privateKey, dsaEncoding: 'ieee-p1363' }).toString('base64url')}`
}

const nowSeconds = Math.floor(Date.now() / 1000)
const claims = { iss: 'https://id.example', aud: 'mesh', exp: nowSeconds + 600, team: 'Web', groups: ['ops'], 'host.name': 'n1' }
const jwtConfig = {
  BoundIssuer: 'https://id.example',
  BoundAudiences: ['mesh'],
  ClaimMappings: { team: 'team', 'host.name': 'host', '/deep/id': 'id' },
  ListClaimMappings: { groups: 'groups' },
}

async function start(t: Test, logger = silentLogger()) {
  const agent = await agentParts({ grpc: false, datacenter: 'dc3', logger, acl: {} })
  t.teardown(() => agent.close())
  return agent.parts.acl
}

async function listen(t: Test, server: Server): Promise<number> {
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  t.teardown(() => new Promise(resolve => server.close(resolve).closeAllConnections()))
  return (server.address() as AddressInfo).port
}

const rule = (authMethod: string, selector: string, bindType: string, bindName: string) =>
  BindingRule.parse({ authMethod, selector, bindType, bindName })

/** What a login gives, or why it gives nothing. */
async function login(logins: Logins, authMethod: string, bearerToken: string): Promise<unknown> {
  try {
    const {
      serviceIdentities = [],
      nodeIdentities = [],
      roles = [],
      local,
      authMethod: method,
    } = await logins.login({ authMethod, bearerToken, meta: {} })
    return {
      services: serviceIdentities.map(each => each.serviceName),
      nodes: nodeIdentities.map(each => each.nodeName),
      roles: roles.map(each => each.name),
      local,
      method,
    }
  } catch (error) {
    if (error instanceof MeshError) return error.message
    throw error
  }
}

t.test('the log says why a login gave no token', async t => {
  const lines: { msg: string; why?: string }[] = []
  const stream = { write: (line: string) => void lines.push(JSON.parse(line) as (typeof lines)[0]) }
  const { logins } = await start(t, createLogger({ level: 'warn', stream }))
  await logins.writeMethod(AuthMethod.parse({ name: 'sso', type: 'jwt', config: { ...jwtConfig, JWTValidationPubKeys: [pem] } }))
  t.equal(await login(logins, 'sso', tokenOf(claims)), 'Permission denied')
  await logins.writeRule(rule('sso', '', 'role', 'missing'))
  t.equal(await login(logins, 'sso', tokenOf(claims)), 'Permission denied')
  t.same(
    lines.filter(each => each.msg === 'login refused').map(each => each.why),
    ['no binding rule of the auth method matches', 'no role is named missing'],
  )
})

t.test('a signed token becomes what the rules that select it say', async t => {
  const { logins, policies, tokens } = await start(t)
  const method = AuthMethod.parse({
    name: 'sso',
    type: 'jwt',
    maxTokenTtlMs: 300_000,
    config: { ...jwtConfig, JWTValidationPubKeys: [pem] },
  })
  await logins.writeMethod(method)
  t.equal(await login(logins, 'sso', tokenOf(claims)), 'Permission denied', 'no rule binds to anything')
  await policies.writeRole(AclRole.parse({ name: 'ops' }))
  for (const [selector, type, name] of [
    ['value.team == Web', 'service', '${value.team}'],
    ['value.team == other', 'service', 'other'],
    ['ops in list.groups', 'role', 'ops'],
    ['', 'role', 'no-such-role'],
    ['value.host matches "^n"', 'node', '${value.host}'],
  ] as const) {
    await logins.writeRule(rule('sso', selector, type, name))
  }
  t.same(await login(logins, 'sso', tokenOf(claims)), { services: ['web'], nodes: ['n1'], roles: ['ops'], local: true, method: 'sso' })
  const [made] = tokens.list({ authMethod: 'sso' }).value
  t.ok(Date.parse(made!.expirationTime!) - Date.parse(made!.createTime) === 300_000)

  const refused = {
    'has expired': { ...claims, exp: nowSeconds - 600 },
    'is for another audience': { ...claims, aud: 'others' },
    'has another issuer': { ...claims, iss: 'https://elsewhere.example' },
    'is not valid yet': { ...claims, nbf: nowSeconds + 600 },
    'has neither an issue time nor an expiry': { ...claims, exp: undefined },
  }
  for (const [why, given] of Object.entries(refused))
    t.equal(await login(logins, 'sso', tokenOf(given)), `Permission denied: login refused: the token ${why}`)
  for (const forged of [
    `${base64url({ alg: 'none' })}.${base64url(claims)}.`,
    // The public key as a shared secret.
    tokenOf(claims, { alg: 'HS256' }),
    `${tokenOf(claims).slice(0, -4)}AAAA`,
    'x',
    '',
  ]) {
    t.match(await login(logins, 'sso', forged), /^Permission denied: login refused: the token is (?:signed by no key|not a JWT)/)
  }
  t.match(
    await login(logins, 'sso', tokenOf({ ...claims, 'host.name': 'n1" { policy = "write" } #' })),
    /no node can be named/,
    'a claim cannot write rules',
  )
  t.equal(await login(logins, 'nope', 'x'), 'ACL not found: auth method "nope" not found')
})

t.test('a rule that could never select, or would select everybody by mistake, is refused', async t => {
  const { logins } = await start(t)
  await logins.writeMethod(AuthMethod.parse({ name: 'sso', type: 'jwt', config: { ...jwtConfig, JWTValidationPubKeys: [pem] } }))
  for (const [selector, type, name, why] of [
    ['value.taem != guests', 'service', 'web', 'invalid Binding Rule: Selector is invalid: Selector "value.taem" is not valid'],
    ['', 'service', '${value.nope}', 'Invalid Binding Rule: invalid BindName'],
    ['', 'service', 'UPPER', 'Invalid Binding Rule: invalid BindName'],
    ['', 'group', 'x', 'Invalid Binding Rule: unknown BindType "group"'],
  ] as const) {
    await t.rejects(logins.writeRule(rule('sso', selector, type, name)), { message: why })
  }
  await t.rejects(logins.writeMethod(AuthMethod.parse({ name: 'sso', type: 'kubernetes' })), /Config\.Host is required/)
})

t.test('who logged in can log out; the end of an auth method ends its tokens', async t => {
  const { logins, tokens, resolver } = await start(t)
  await logins.writeMethod(AuthMethod.parse({ name: 'sso', type: 'jwt', config: { ...jwtConfig, JWTValidationPubKeys: [pem] } }))
  await logins.writeRule(rule('sso', '', 'service', 'web'))
  const request = { authMethod: 'sso', bearerToken: tokenOf(claims), meta: { pod: 'a' } }
  const [first, second] = [await logins.login(request), await logins.login(request)]
  t.equal(first.description, 'token created via login: {"pod":"a"}')
  await logins.logout(first.secretId)
  await t.rejects(logins.logout(first.secretId), { message: 'ACL not found' })
  const own = await tokens.create({ ...first, accessorId: '', secretId: '', authMethod: undefined, expirationTime: undefined })
  await t.rejects(logins.logout(own.secretId), /wasn't created via login/)
  t.notOk(resolver.resolve(second.secretId) instanceof MeshError)
  t.ok(await logins.deleteMethod('sso'))
  t.ok(resolver.resolve(second.secretId) instanceof MeshError)
  t.same(logins.rules().value, [], 'the binding rules are deleted with their method')
  t.same(await logins.deleteMethod('sso'), false, 'a second deletion finds no method')
})

t.test('keys are taken from where the issuer publishes them', async t => {
  const { logins } = await start(t)
  let issuer = ''
  const server = createServer((request, response) => {
    const keys = { keys: [{ ...publicKey.export({ format: 'jwk' }), kid: 'k1' }] }
    response.end(JSON.stringify(request.url === '/keys' ? keys : { issuer, jwks_uri: `${issuer}/keys` }))
  })
  issuer = `http://127.0.0.1:${await listen(t, server)}`
  const { BoundIssuer: _issuer, ...config } = jwtConfig
  await logins.writeMethod(AuthMethod.parse({ name: 'jwks', type: 'jwt', config: { ...config, JWKSURL: `${issuer}/keys` } }))
  await logins.writeMethod(AuthMethod.parse({ name: 'oidc', type: 'jwt', config: { ...config, OIDCDiscoveryURL: issuer } }))
  for (const name of ['jwks', 'oidc']) await logins.writeRule(rule(name, '', 'service', '${value.team}'))
  const named = (method: string) => ({ services: ['web'], nodes: [], roles: [], local: true, method })
  t.same(await login(logins, 'jwks', tokenOf(claims)), named('jwks'))
  t.same(await login(logins, 'oidc', tokenOf({ ...claims, iss: issuer })), named('oidc'))
  t.match(await login(logins, 'oidc', tokenOf(claims)), /has another issuer$/)
  const secret = issuer.replace('//', '//user:password@')
  await t.rejects(
    logins.writeMethod(AuthMethod.parse({ name: 'no', type: 'jwt', config: { JWKSURL: `${secret}/%?key=1`.replace('http', 'ftp') } })),
    {
      message: /cannot ask ftp:\/\/127\.0\.0\.1:\d+\/%: it is not an http or https URL$/,
    },
  )
  await t.rejects(
    logins.writeMethod(AuthMethod.parse({ name: 'no', type: 'jwt', config: { JWKSURL: `${issuer}/` } })),
    /returns no JSON web keys/,
  )
})

t.test('Kubernetes says whose a service account token is', async t => {
  const { logins } = await start(t)
  const mint = new Mint()
  const root = await mint.root('kubernetes')
  const leaf = await mint.leaf(root, { san: 'IP:127.0.0.1' })
  // A signature is another one each time.
  const accounts = new Map(['agent', 'web', 'api', 'node', 'stranger'].map(name => [name, tokenOf({ sub: name })]))
  const account = (name: string) => accounts.get(name)!
  const seen: string[] = []
  const server = createTlsServer({ key: leaf.keyPem, cert: leaf.certPem }, (request, response) => {
    let body = ''
    request.on('data', chunk => (body += chunk))
    request.on('end', () => {
      seen.push(`${request.method} ${request.url} ${request.headers.authorization === `Bearer ${account('agent')}`}`)
      const known = ['web', 'api', 'node'].find(name => body.includes(account(name)))
      const username = known === 'node' ? 'system:node:x' : `system:serviceaccount:shop:${known}`
      const review = { status: { authenticated: known !== undefined, user: { username, uid: 'u1' } } }
      const annotations = request.url!.endsWith('/api') ? { 'consul.hashicorp.com/service-name': 'orders' } : undefined
      response.end(JSON.stringify(request.method === 'POST' ? review : { metadata: { annotations } }))
    })
  })
  const port = await listen(t, server)
  const config = { Host: `https://127.0.0.1:${port}`, CACert: root.certPem, ServiceAccountJWT: account('agent') }
  await logins.writeMethod(AuthMethod.parse({ name: 'k8s', type: 'kubernetes', config }))
  await logins.writeRule(rule('k8s', 'serviceaccount.namespace == shop', 'service', '${serviceaccount.name}'))
  const named = (service: string) => ({ services: [service], nodes: [], roles: [], local: true, method: 'k8s' })
  t.same(await login(logins, 'k8s', account('web')), named('web'))
  t.same(await login(logins, 'k8s', account('api')), named('orders'), 'the annotation names the service')
  t.equal(await login(logins, 'k8s', account('stranger')), 'Permission denied: login refused: Kubernetes does not know the token')
  t.equal(await login(logins, 'k8s', account('node')), 'Permission denied: login refused: the token is not that of a service account')
  t.same(seen.slice(0, 2), [
    'POST /apis/authentication.k8s.io/v1/tokenreviews true',
    'GET /api/v1/namespaces/shop/serviceaccounts/web true',
  ])
  const other = await mint.root('other')
  await logins.writeMethod(AuthMethod.parse({ name: 'k8s', type: 'kubernetes', config: { ...config, CACert: other.certPem } }))
  t.match(await login(logins, 'k8s', account('web')), /^cannot ask https:.*certificate/, 'the token goes to no server of another authority')
})

/** An auth method `sso` whose provider publishes the key under the ids in `kids`. */
async function withProvider(t: Test) {
  const clock = new FakeClock(Date.now())
  const warnings: string[] = []
  const logger = createLogger({ level: 'warn', stream: { write: (line: string) => void warnings.push(line) } })
  const agent = await agentParts({ grpc: false, acl: {}, clock, logger })
  t.teardown(() => agent.close())
  const { logins } = agent.parts.acl
  const provider = { kids: ['a'], status: 200, fetches: 0, url: '' }
  const server = createServer(({ url = '' }, response) => {
    provider.url = url
    if (url === '/moved' || url === '/loop') return void response.writeHead(302, { location: url === '/loop' ? url : '/keys' }).end()
    provider.fetches += 1
    const keys = (url === '/other' ? ['other'] : provider.kids).map(kid => ({ ...publicKey.export({ format: 'jwk' }), kid }))
    response.writeHead(provider.status, { 'cache-control': 'max-age=604800' }).end(JSON.stringify({ keys }))
  })
  const origin = `http://127.0.0.1:${await listen(t, server)}`
  const use = (JWKSURL: string, more = {}) =>
    logins.writeMethod(AuthMethod.parse({ name: 'sso', type: 'jwt', config: { ...jwtConfig, JWKSURL, ...more } }))
  await use(`${origin}/moved`)
  await logins.writeRule(rule('sso', '', 'service', 'web'))
  const withKey = async (kid: string, waitMs = 1000) => {
    const result = login(logins, 'sso', tokenOf(claims, { alg: 'ES256', kid }))
    if (waitMs > 0) await clock.advance(waitMs)
    return result
  }
  return { logins, clock, provider, origin, use, withKey, warnings }
}
const accepted = { services: ['web'] }

t.test('logins follow a key rotation, share fetches, and survive an outage of the provider', async t => {
  const { logins, clock, provider, origin, use, withKey, warnings } = await withProvider(t)
  t.match(await withKey('a'), accepted)
  Object.assign(provider, { kids: ['b'], fetches: 0 })
  const burst = Array.from({ length: 40 }, () => withKey('b', 0))
  await clock.advance(0)
  t.match(
    await Promise.all(burst),
    burst.map(() => accepted),
  )
  t.equal(provider.fetches, 1)
  t.match(await withKey('a'), /signed by no key/)
  provider.status = 503
  await clock.advance(60_000)
  await until('the failure is logged', async () =>
    warnings.some(line => line.includes('keys of an auth method; keeping the previous keys')),
  )
  t.match(await withKey('b', 0), accepted)
  provider.status = 200
  await use(`${origin}/other`)
  t.match([await withKey('b'), await withKey('other')], [/signed by no key/, accepted], 'another URL applies at once')
  await logins.deleteMethod('sso')
  provider.fetches = 0
  await clock.advance(120_000)
  await use(`${origin}/moved`)
  t.equal(provider.fetches, 1, 'a deleted method is not refreshed')
})

t.test('a token may be large, and end in a line break', async t => {
  const { logins } = await withProvider(t)
  const withGroups = (count: number) => tokenOf({ ...claims, groups: Array(count).fill('g'.repeat(36)) })
  t.match(await login(logins, 'sso', `${withGroups(300)}\r\n`), accepted)
  t.match(await login(logins, 'sso', withGroups(9000)), /longer than 262144 bytes/)
})

t.test('redirects are limited, and never leave https', async t => {
  const { origin, use } = await withProvider(t)
  await t.rejects(use(`${origin}/loop`), /stopped after 10 redirects/)
  const mint = new Mint()
  const { certPem: cert, keyPem: key } = await mint.leaf(await mint.root('a.consul'), { san: 'IP:127.0.0.1' })
  const port = await listen(
    t,
    createTlsServer({ cert, key }, (_, response) => response.writeHead(302, { location: origin }).end()),
  )
  await t.rejects(use(`https://127.0.0.1:${port}`, { JWKSCACert: cert }), /redirects to a URL that is not https/)
})

t.test('a provider without a direct route is reached through HTTP_PROXY', async t => {
  const { origin, provider, use, withKey } = await withProvider(t)
  const { env } = process
  t.teardown(() => void (process.env = env))
  process.env = { HTTP_PROXY: origin }
  // A closed port of this host, under an address that does not bypass the proxy.
  const url = `http://0.0.0.0:${(await freePorts(1))[0]}/keys`
  await use(url)
  t.match([await withKey('a'), provider.url], [accepted, url])
  process.env['NO_PROXY'] = '0.0.0.0'
  await t.rejects(use(url), /ECONNREFUSED/)
})

t.test('a public key at infinity is refused', async t => {
  const { logins } = await start(t)
  const key = `-----BEGIN PUBLIC KEY-----\n${infinityKey.toString('base64')}\n-----END PUBLIC KEY-----\n`
  const method = AuthMethod.parse({ name: 'sso', type: 'jwt', config: { ...jwtConfig, JWTValidationPubKeys: [key] } })
  await t.rejects(async () => logins.writeMethod(method), /error parsing public key/)
})

t.test('a restart deletes the tokens of an auth method whose deletion a crash interrupted', async t => {
  const dir = t.testdir()
  let agent = await agentParts({ grpc: false, dir, acl: {} })
  t.teardown(() => agent.close())
  const secrets: string[] = []
  for (const name of ['deleted', 'Kept']) {
    const { logins } = agent.parts.acl
    await logins.writeMethod(
      AuthMethod.parse({ name, type: 'jwt', config: { ...jwtConfig, JWTValidationPubKeys: [pem], JWTSupportedAlgs: ['ES256'] } }),
    )
    await logins.writeRule(rule(name, '', 'service', 'web'))
    secrets.push((await logins.login({ authMethod: name, bearerToken: tokenOf(claims), meta: {} })).secretId)
  }
  await agent.store.txn({ ops: [{ op: 'delete', key: 'acl/auth-method/deleted' }] })
  await agent.close()
  agent = await agentParts({ grpc: false, dir, acl: {} })
  t.equal(agent.parts.acl.tokens.bySecret(secrets[0]!), undefined, 'the token of the deleted method is gone')
  t.ok(agent.parts.acl.tokens.bySecret(secrets[1]!), 'the token of the other method stays')
})
