// Real Envoys as API, ingress and terminating gateways. The API gateway is compared with ours, request by request.
import { once } from 'node:events'
import { createServer, request as plainRequest, type IncomingMessage } from 'node:http'
import { createServer as createHttpsServer, request as secureRequest, type RequestOptions } from 'node:https'
import type { AddressInfo, Server } from 'node:net'
import { text } from 'node:stream/consumers'
import type { TLSSocket } from 'node:tls'
import t, { type Test } from 'tap'
import { echo, upperCaseServer, type Seen } from '../edge/scene.ts'
import { freePorts } from '../support/free-ports.ts'
import { keySet, signingKey } from '../support/key-server.ts'
import { Mint } from '../support/mint.ts'
import { call, until } from '../support/processes.ts'
import { exchange } from '../support/scenes/two-clusters.ts'
import { skip, startEnvoy, startHost } from './envoy.ts'

t.setTimeout(600_000)
const mint = new Mint()

async function startScene(t: Test) {
  const host = await startHost(t, 'dc1')
  const { cluster } = host
  const write = async (...entries: object[]) => {
    for (const entry of entries) await cluster.api('PUT', '/v1/config', entry)
  }
  const register = (service: object) => cluster.api('PUT', '/v1/agent/service/register', service)
  const app = async (Name: string, Protocol: string, server: Server) => {
    await write({ Kind: 'service-defaults', Name, Protocol })
    await register({ Name, Port: await portOf(server), Connect: { SidecarService: {} } })
    await cluster.proxy(Name, 'sidecar', '--for', Name)
  }
  return { host, cluster, write, register, app }
}

async function portOf(server: Server): Promise<number> {
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  return (server.address() as AddressInfo).port
}

async function send(options: RequestOptions) {
  const sent = (options.ca ? secureRequest : plainRequest)({ host: '127.0.0.1', agent: false, ...options }).end()
  const [response] = (await once(sent, 'response')) as [IncomingMessage]
  const shown = options.ca && (response.socket as TLSSocket).getPeerX509Certificate()!.toString()
  const body = await text(response)
  return {
    status: response.statusCode!,
    headers: response.headers,
    shown,
    seen: (body.startsWith('{') ? JSON.parse(body) : undefined) as Seen | undefined,
  }
}

t.test('an API gateway answers as ours does', { skip }, async t => {
  const { host, cluster, write, register, app } = await startScene(t)
  await Promise.all([
    app('shop', 'http', createServer(echo('shop'))),
    app('blog', 'http', createServer(echo('blog'))),
    app('db', 'tcp', upperCaseServer()),
  ])
  const [port, secure, tcp, health] = (await freePorts(4)) as [number, number, number, number]
  const ca = await mint.root('ca')
  const [named, wild] = await Promise.all(['shop', '*'].map(name => mint.leaf(ca, { san: `DNS:${name}.example.com` })))
  const key = signingKey('one')
  const JWT = { Providers: [{ Name: 'login', VerifyClaims: [{ Path: ['role'], Value: 'admin' }] }] }
  const at = (Value: string, Match = 'prefix', more = {}) => [{ Path: { Match, Value }, ...more }]
  const to = (Name: string) => [{ Name }]
  const Certificates = [
    { Kind: 'file-system-certificate', Name: 'wild' },
    { Kind: 'inline-certificate', Name: 'named' },
  ]
  const Listeners = [
    { Name: 'http', Port: port, Protocol: 'http' },
    { Name: 'https', Port: secure, Protocol: 'http', TLS: { Certificates } },
    { Name: 'tcp', Port: tcp, Protocol: 'tcp' },
  ]
  const Parents = ['http', 'https'].map(SectionName => ({ Name: 'edge', SectionName }))
  const edits = { Headers: [{ Set: { 'x-rule': 'set' }, Remove: ['x-secret'] }] }
  const route = (Name: string, Hostnames: string[], Rules: object[]) => ({ Kind: 'http-route', Name, Parents, Hostnames, Rules })
  await write(
    {
      Kind: 'jwt-provider',
      Name: 'login',
      Meta: { 'isthmus-any-audience': 'true' },
      Issuer: 'me',
      JSONWebKeySet: { Local: { JWKS: Buffer.from(keySet(key)).toString('base64') } },
      Forwarding: { HeaderName: 'x-claims' },
    },
    { Kind: 'inline-certificate', Name: 'named', Certificate: named!.certPem, PrivateKey: named!.keyPem },
    { Kind: 'file-system-certificate', Name: 'wild', Certificate: wild!.certPath, PrivateKey: wild!.keyPath },
    {
      Kind: 'service-router',
      Name: 'shop',
      Routes: [{ Match: { HTTP: { PathPrefix: '/news/' } }, Destination: { Service: 'blog', PrefixRewrite: '/' } }],
    },
    { Kind: 'api-gateway', Name: 'edge', Listeners },
    route(
      'main',
      ['shop.example.com'],
      [
        { Matches: at('/v1'), Filters: { ...edits, URLRewrite: { Path: '/' } }, ResponseFilters: edits, Services: to('blog') },
        { Matches: at('/old', 'exact'), Filters: { URLRewrite: { Path: '/new' } }, Services: to('blog') },
        { Matches: at('/id/[0-9]+', 'regex', { Method: 'POST' }), Services: to('blog') },
        { Matches: at('/q', 'prefix', { Query: [{ Name: 'a', Match: 'exact', Value: '1' }] }), Services: to('blog') },
        {
          Matches: at('/half'),
          Services: [
            { Name: 'shop', Weight: 1 },
            { Name: 'blog', Weight: 3 },
          ],
        },
        { Matches: at('/'), Services: to('shop') },
      ],
    ),
    route(
      'guarded',
      ['a.example.com'],
      [
        { Matches: at('/admin'), Filters: { JWT }, Services: to('blog') },
        { Matches: at('/'), Services: to('blog') },
      ],
    ),
    { Kind: 'tcp-route', Name: 'db', Parents: [{ Name: 'edge', SectionName: 'tcp' }], Services: to('db') },
  )
  await register({ ID: 'envoy', Name: 'edge', Kind: 'api-gateway', Address: '127.0.0.1' })
  const [envoy] = await Promise.all([
    startEnvoy(t, host, 'envoy'),
    cluster.proxy('edge', 'gateway', '--kind', 'api', '--name', 'edge', '--address', `127.0.0.2:${health}`),
  ])
  const outcome = async (address: string, name: string, path: string, headers = {}, method = 'GET') => {
    const {
      status,
      seen,
      headers: answered,
    } = await send({ host: address, port, path, method, headers: { host: name, 'x-secret': 's', 'x-claims': 'forged', ...headers } })
    const { 'x-rule': rule, 'x-secret': secret, 'x-claims': claims, 'x-forwarded-proto': scheme } = seen?.headers ?? {}
    return {
      status,
      app: seen?.app,
      url: seen?.url,
      rule,
      secret,
      claims: claims && claims !== 'forged' ? 'of the token' : claims,
      scheme,
      answered: answered['x-rule'],
    }
  }
  for (const address of ['127.0.0.1', '127.0.0.2'])
    for (const path of ['/', '/v1']) await until('it serves', async () => (await outcome(address, 'shop.example.com', path)).status === 200)
  const paths = '/ /x?y=1 /v1 /v1/a?b /v1x /v1../a /v1/../x /old /old/ /q?a=1 /q?a=2 /news/today?x /news /a%20b'.split(' ')
  const cases: [string, string, object?, string?][] = [
    ...paths.map((path): [string, string] => ['shop.example.com', path]),
    ['SHOP.example.com:1234', '/id/7', {}, 'POST'],
    ['shop.example.com.', '/id/7', { 'x-forwarded-proto': 'https' }],
    ['other.test', '/'],
    ['a.example.com', '/open/a%20b'],
    ['a.example.com', '/admin'],
    ['a.example.com', '/x/../admin'],
    ['a.example.com', '/admin', { authorization: key.bearer({ role: 'guest' }) }],
    ['a.example.com', '/admin', { authorization: key.bearer({ role: 'admin' }) }],
  ]
  for (const each of cases) t.same(await outcome('127.0.0.1', ...each), await outcome('127.0.0.2', ...each), `${each[0]} ${each[1]}`)
  for (const path of ['//admin', '/ADMIN', '/%61dmin', '/;/admin', '/%2fadmin', '/\\admin', '/a/..;/admin'])
    t.ok([400, 401].includes((await outcome('127.0.0.1', 'a.example.com', path)).status), path)
  let blog = 0
  for (let i = 0; i < 200; i++) blog += Number((await outcome('127.0.0.1', 'shop.example.com', '/half')).app === 'blog')
  t.ok(blog > 115 && blog < 185, `${blog} of 200 at a weight of three in four`)
  t.equal(await exchange(tcp, 'x'), 'X')
  const shown = async (servername: string) =>
    (await send({ port: secure, servername, ca: ca.certPem, headers: { host: servername } })).shown
  t.same(await shown('shop.example.com'), named!.certPem, 'an exact name gets its own certificate')
  t.same(await shown('a.example.com'), wild!.certPem, 'another name gets the wildcard certificate')

  const listeners = await envoy.count('listener_manager.listener_(modified|removed)')
  await cluster.restartAgent()
  await until('it has a new certificate', async () => (await envoy.count('sds.leaf.update_success')) > 1)
  t.equal(await envoy.count('listener_manager.listener_(modified|removed)'), listeners, 'a restart of the agent replaces no listener')
  await write({ Kind: 'api-gateway', Name: 'edge', Listeners, Meta: { isthmus_redirect_to_https: '443' } })
  const redirected = await until(
    'it redirects',
    async () => (await send({ port, path: '/a?b', headers: { host: `shop.example.com:${port}` } })).headers.location,
  )
  t.equal(redirected, 'https://shop.example.com:443/a?b')
  await cluster.api('DELETE', '/v1/config/inline-certificate/named')
  await cluster.api('DELETE', '/v1/config/file-system-certificate/wild')
  t.ok(
    await until('the agent says so', async () =>
      /isthmus_xds_problems\{proxy="envoy".*\} 1/.test((await cluster.api('GET', '/v1/agent/metrics?format=prometheus')).text),
    ),
  )
  t.equal(await envoy.count('update_rejected'), 0)
})

t.test('an ingress gateway reaches services behind a terminating gateway', { skip }, async t => {
  const { host, cluster, write, register } = await startScene(t)
  const [port, tcp, exit] = (await freePorts(3)) as [number, number, number]
  const ca = await mint.root('outside')
  const [server, client] = await Promise.all(['billing.example.com', 'client'].map(name => mint.leaf(ca, { san: `DNS:${name}` })))
  const billing = createHttpsServer({ cert: server!.certPem, key: server!.keyPem, ca: ca.certPem, requestCert: true }, echo('billing'))
  const outside = async (Service: string, Address: string, app: Server) =>
    cluster.api('PUT', '/v1/catalog/register', { Node: Service, Address, Service: { Service, Port: await portOf(app) } })
  await outside('billing', 'localhost', billing)
  await outside('db', '127.0.0.1', upperCaseServer())
  const link = { Name: 'billing', CAFile: ca.certPath, CertFile: client!.certPath, KeyFile: client!.keyPath, SNI: 'billing.example.com' }
  const Permissions = [{ Action: 'deny', HTTP: { PathPrefix: '/admin' } }]
  const Listeners = [
    {
      Port: port,
      Protocol: 'http',
      TLS: { Enabled: true },
      Services: [{ Name: 'billing', RequestHeaders: { Add: { 'x-via': 'ingress' } } }],
    },
    { Port: tcp, Protocol: 'tcp', Services: [{ Name: 'db' }] },
  ]
  await write(
    { Kind: 'service-defaults', Name: 'billing', Protocol: 'http' },
    { Kind: 'terminating-gateway', Name: 'exit', Services: [link, { Name: 'db' }] },
    { Kind: 'ingress-gateway', Name: 'entry', Listeners },
    { Kind: 'service-intentions', Name: 'billing', Sources: [{ Name: 'entry', Permissions }] },
  )
  await register({ Name: 'entry', Kind: 'ingress-gateway', Address: '127.0.0.1' })
  await register({ Name: 'exit', Kind: 'terminating-gateway', Address: '127.0.0.1', Port: exit })
  const envoys = await Promise.all([startEnvoy(t, host, 'entry'), startEnvoy(t, host, 'exit')])
  const root = ((await cluster.api('GET', '/v1/connect/ca/roots')).json as any).Roots[0].RootCert
  const ask = (path = '/') =>
    send({ port, path, ca: root, servername: 'billing.ingress.consul', headers: { host: `billing.ingress.consul:${port}` } })
  const seen = await until('a request crosses', async () => (await ask()).seen)
  t.match(seen, { app: 'billing', headers: { host: 'localhost', 'x-via': 'ingress', 'x-forwarded-client-cert': /svc\/entry/ } })
  t.notMatch(seen.headers['x-forwarded-client-cert'], /Cert=|Chain=/, "the caller's certificate stays in the mesh")
  for (const path of ['/admin', '//admin']) t.equal((await ask(path)).status, 403, path)
  t.equal(await exchange(tcp, 'x'), 'X')

  await write({ Kind: 'terminating-gateway', Name: 'exit', Services: [{ ...link, DisableAutoHostRewrite: true }, { Name: 'db' }] })
  await until('the Host is kept', async () => (await ask()).seen?.headers.host === `billing.ingress.consul:${port}`)

  const changes = () => envoys[1].count('listener_manager.listener_(modified|removed)')
  const before = await changes()
  const renewals = () => Promise.all([envoys[0].count('sds.leaf.update_success'), envoys[1].count('sds.leaf_db.update_success')])
  const renewed = await renewals()
  await cluster.restartAgent()
  await until('both have reconnected', async () => (await renewals()).every((count, i) => count > renewed[i]!))
  t.equal(await changes(), before, 'a restart of the agent replaces no listener')
  await write({ Kind: 'service-intentions', Name: 'db', Sources: [{ Name: 'entry', Action: 'deny' }] })
  t.ok(await until('bytes are denied', async () => (await exchange(tcp, 'x').catch(() => '')) === ''))
  t.equal((await ask()).status, 200, 'the intentions of one service are not those of the other')
  await write({ Kind: 'terminating-gateway', Name: 'exit', Services: [{ ...link, SNI: 'other.example.com' }] })
  t.ok(await until('a server with another name is refused', async () => (await ask()).status === 503))
  const local = await mint.leaf(ca, { san: 'DNS:localhost' })
  await outside('billing', 'localhost', createHttpsServer({ cert: local.certPem, key: local.keyPem }, echo('local')))
  await write({ Kind: 'terminating-gateway', Name: 'exit', Services: [{ ...link, SNI: '' }] })
  await until('without SNI, the registered host is accepted', async () => (await ask()).seen?.app === 'local')
  await outside('billing', 'localhost', createHttpsServer({ cert: server!.certPem, key: server!.keyPem }, echo('other')))
  t.ok(await until('and another name is refused', async () => (await ask()).status === 503))
  t.same(await Promise.all(envoys.map(each => each.count('update_rejected'))), [0, 0])
  await write(
    { Kind: 'service-intentions', Name: 'db', Sources: [{ Name: 'entry', Action: 'allow' }] },
    { Kind: 'terminating-gateway', Name: 'exit', Services: [{ Name: 'db' }] },
  )
  const crosses = async () => (await exchange(tcp, 'x').catch(() => '')) === 'X'
  await until('bytes cross', crosses)
  await write({ Kind: 'terminating-gateway', Name: 'exit', Services: [{ Name: 'db', CAFile: '/no/such/file' }] })
  t.ok(await until('a link with unusable files carries nothing in plain text', async () => !(await crosses())))
  await cluster.api('PUT', '/v1/agent/service/deregister/entry')
  t.ok(await until('the agent warns', async () => /this Envoy was deregistered/.test(cluster.agent.log())))
  t.match((await call(envoys[1].admin, '/listeners')).text, `default:127.0.0.1:${exit}`)
})
