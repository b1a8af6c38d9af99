// A terminating gateway between real processes: the sidecar of web calls services without one, in its own cluster and from a peer.
import { generateKeyPairSync, sign } from 'node:crypto'
import { Resolver } from 'node:dns/promises'
import { once } from 'node:events'
import { copyFileSync } from 'node:fs'
import { createServer as createHttpServer, type RequestListener } from 'node:http'
import { connect as connectHttp2, createSecureServer } from 'node:http2'
import { createServer as createHttpsServer } from 'node:https'
import { connect, createServer as createTcpServer, type AddressInfo, type Server } from 'node:net'
import { join } from 'node:path'
import { createServer as createTlsServer, type TLSSocket } from 'node:tls'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { Mint } from '../../support/mint.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'
import { eastName, exchange, peer, registerWeb, westName } from '../../support/scenes/two-clusters.ts'
import { startZoneServer } from '../../support/network/zone-server.ts'

t.setTimeout(300_000)
const mint = new Mint()
const [east, west, zone] = await Promise.all([
  ClusterProcess.startInsecure('east'),
  ClusterProcess.startInsecure('west'),
  startZoneServer(),
])
const servers: Server[] = []
t.teardown(async () => {
  await Promise.all([east, west].flatMap(({ proxies }) => [...proxies.values()].map(each => each.stop('SIGKILL'))))
  await Promise.all([east.stop(), west.stop()])
  for (const server of servers) server.close()
  zone.close()
})

async function listen(server: Server, host = '127.0.0.1', port = 0): Promise<number> {
  servers.push(server)
  await once(server.listen(port, host), 'listening')
  return (server.address() as AddressInfo).port
}

const app =
  (name: string): RequestListener =>
  (request, response) =>
    response.end(`${name} ${request.headers.host?.replace(/:\d+$/, '')}`)
/** Answers each chunk with its name. */
const database = (name: string) => createTcpServer(socket => socket.on('error', () => {}).on('data', () => socket.write(name)))
const write = (entry: object) => west.api('PUT', '/v1/config', entry)
const link = (...Services: object[]) => write({ Kind: 'terminating-gateway', Name: 'exit', Services })
const intentions = (Name: string, ...Sources: object[]) => write({ Kind: 'service-intentions', Name, Sources })
const register = (Service: string, ID: string, Address: string, Port: number, Status = 'passing') =>
  west.api('PUT', '/v1/catalog/register', {
    Node: 'outside',
    Address: '127.0.0.1',
    Service: { Service, ID, Address, Port, Meta: { id: ID } },
    Check: { CheckID: ID, Name: ID, ServiceID: ID, Status },
  })
const answers = (port: number, text: string, path = '/') =>
  until(`${path} is answered with ${text}`, async () => {
    const got = (await call(port, path)).text
    if (!got.includes(text)) throw new Error(got)
    return true
  })
const why = async (...question: string[]) => (await west.cli('why', ...question)).stdout
const log = () => west.proxies.get('exit')!.log()

const names = ['api', 'db', 'secure', 'rpc', 'mail', 'later'] as const
const [gatewayPort, meshPort, peerApi, peerDb, ...local] = (await freePorts(4 + names.length)) as [
  number,
  number,
  number,
  number,
  ...number[],
]
const ports = Object.fromEntries(names.map((name, i) => [name, local[i]!])) as Record<(typeof names)[number], number>
const apiPorts = [await listen(createHttpServer(app('one'))), await listen(createHttpServer(app('two')))] as const
const dbPort = await listen(database('first'))

zone.records = [
  { name: 'db.test', type: 'CNAME', data: 'first.test', ttl: 3600 },
  { name: 'first.test', type: 'A', data: '127.0.0.1', ttl: 3600 },
  { name: 'secure.test', type: 'A', data: '127.0.0.1', ttl: 3600 },
]
await write({
  Kind: 'proxy-defaults',
  Name: 'global',
  AccessLogs: { Enabled: true, TextFormat: 'call %ISTHMUS_CALLER% %ISTHMUS_DESTINATION% %UPSTREAM_HOST% %RESPONSE_CODE%' },
})
for (const Name of ['api', 'secure', 'later']) await write({ Kind: 'service-defaults', Name, Protocol: 'http' })
await write({ Kind: 'service-defaults', Name: 'rpc', Protocol: 'grpc' })
await register('api', 'one', '127.0.0.1', apiPorts[0])
await register('api', 'two', '127.0.0.1', apiPorts[1])
await register('db', 'db', 'db.test', dbPort)
await link({ Name: 'api' }, { Name: 'db' })
await registerWeb(
  west,
  names.map(name => ({ DestinationName: name, LocalBindPort: ports[name] })),
)
await registerWeb(east, [
  { DestinationName: 'api', DestinationPeer: westName, LocalBindPort: peerApi },
  { DestinationName: 'db', DestinationPeer: westName, LocalBindPort: peerDb },
])
const withoutGateway = await why('web', 'api')
const flags = ['--kind', 'terminating', '--name', 'exit', '--address', `127.0.0.1:${gatewayPort}`, '--dns-server', zone.address]
await Promise.all([
  west.proxy('exit', 'gateway', ...flags),
  west.proxy('web', 'sidecar', '--for', 'web'),
  west.proxy('mesh', 'gateway', '--address', `127.0.0.1:${meshPort}`),
  east.proxy('web', 'sidecar', '--for', 'web'),
  peer({ east, west }),
])

async function fourAnswers(port: number): Promise<string> {
  const texts: string[] = []
  for (let i = 0; i < 4; i++) texts.push((await call(port, '/')).text.split(' ')[0]!)
  return texts.sort().join()
}
const reaches = (expected: string, port = ports.api) =>
  until(`the calls reach ${expected}`, async () => (await fourAnswers(port)) === expected)

t.test('the gateway is the mesh endpoint of a linked service, in the API and in DNS', async t => {
  await answers(ports.api, '127.0.0.1')
  t.match((await west.api('GET', '/v1/health/connect/api')).json, [{ Service: { Kind: 'terminating-gateway', ID: 'exit' } }])
  t.match((await west.api('GET', '/v1/catalog/connect/db')).json, [{ ServiceName: 'exit', ServicePort: gatewayPort }])
  t.same((await west.api('GET', '/v1/health/connect/later')).json, [])
  const resolver = new Resolver()
  resolver.setServers([`127.0.0.1:${west.ports.dns}`])
  t.match(await resolver.resolveSrv('api.connect.consul'), [{ port: gatewayPort }])
})

t.test('requests are balanced over the healthy instances of their subset', async t => {
  await reaches('one,one,two,two')
  await register('api', 'one', '127.0.0.1', apiPorts[0], 'critical')
  await reaches('two,two,two,two')
  const Subsets = { first: { Filter: 'Service.Meta.id == one' } }
  await write({ Kind: 'service-resolver', Name: 'api', Subsets, DefaultSubset: 'first' })
  await answers(ports.api, 'remote connection failure')
  t.match(await why('web', 'api'), 'the terminating gateway exit passes calls to 1 instance of api, 0 healthy, without TLS')
  await register('api', 'one', '127.0.0.1', apiPorts[0])
  await reaches('one,one,one,one')
  await west.api('DELETE', '/v1/config/service-resolver/api')
  await reaches('one,one,two,two')
  const LoadBalancer = { Policy: 'ring_hash', HashPolicies: [{ Field: 'header', FieldValue: 'host' }] }
  await write({ Kind: 'service-resolver', Name: 'api', LoadBalancer })
  const isSticky = async () => new Set((await Promise.all([1, 2, 3, 4].map(() => fourAnswers(ports.api)))).join().split(',')).size === 1
  await until('equal requests reach one instance', isSticky)
  await west.api('DELETE', '/v1/config/service-resolver/api')
  t.match(withoutGateway, 'api is linked to the terminating gateway exit, of which no instance is registered')
})

t.test('the intentions of each service decide about requests and open connections', async t => {
  await intentions('api', { Name: 'web', Permissions: [{ Action: 'deny', HTTP: { PathPrefix: '/admin' } }] })
  await answers(ports.api, 'RBAC: access denied', '/admin')
  t.equal((await call(ports.api, '/')).status, 200)
  t.match(await why('web', 'api', 'GET', '/admin'), /denie/i)
  const metrics = await call(west.adminPort('exit'), '/metrics')
  t.match(metrics.text, /isthmus_proxy_denials_total\{service="api",caller="web"/)

  const open = connect(ports.db, '127.0.0.1').on('error', () => {})
  open.write('x')
  t.equal(String(await once(open, 'data')), 'first')
  await intentions('db', { Name: 'web', Action: 'deny' })
  await until('the open connection ends', async () => open.destroyed)
  t.equal(await exchange(ports.db, 'x').catch(() => ''), '')
  await intentions('db', { Name: 'web', Action: 'allow' })
})

t.test('a token is demanded by the intentions of one service', async t => {
  const { publicKey, privateKey } = generateKeyPairSync('ed25519')
  const encoded = (value: object) => Buffer.from(JSON.stringify(value)).toString('base64url')
  const Filename = `${t.testdir({ 'keys.json': JSON.stringify({ keys: [publicKey.export({ format: 'jwk' })] }) })}/keys.json`
  await write({
    Kind: 'jwt-provider',
    Name: 'login',
    Meta: { 'isthmus-any-audience': 'true' },
    Issuer: 'login',
    JSONWebKeySet: { Local: { Filename } },
  })
  await write({
    Kind: 'service-intentions',
    Name: 'api',
    JWT: { Providers: [{ Name: 'login' }] },
    Sources: [{ Name: 'web', Action: 'allow' }],
  })
  await answers(ports.api, 'RBAC: access denied')
  const claims = `${encoded({ alg: 'EdDSA' })}.${encoded({ iss: 'login', exp: Math.round(Date.now() / 1000) + 600 })}`
  const authorization = `Bearer ${claims}.${sign(null, Buffer.from(claims), privateKey).toString('base64url')}`
  t.ok(await until('the keys are loaded', async () => (await call(ports.api, '/', { headers: { authorization } })).status === 200))
  await intentions('api', { Name: 'web', Action: 'allow' })
})

t.test('the access log of the gateway names the service and its instance', async t => {
  await until('a request and a tunnel are logged', async () => /call web api 127/.test(log()) && /call web db 127/.test(log()))
  t.match(log(), `call web api 127.0.0.1:${apiPorts[1]} 200`)
})

t.test('a peer calls exported services through the mesh gateway, by their intentions', async t => {
  await write({
    Kind: 'exported-services',
    Name: 'default',
    Services: ['api', 'db'].map(Name => ({ Name, Consumers: [{ Peer: eastName }] })),
  })
  await answers(peerApi, 'RBAC: access denied')
  await intentions('*', { Name: 'web', Peer: eastName, Action: 'allow' })
  await answers(peerApi, '127.0.0.1')
  await until('a tunnel crosses', async () => (await exchange(peerDb, 'x')) === 'first')
  t.match(await why(`web@${eastName}`, 'db'), 'the terminating gateway exit passes calls to 1 instance of db, 1 healthy')

  // Passed through under the name of the export, and then routed at the mesh gateway.
  const Subsets = { first: { Filter: 'Service.Meta.id == one' }, second: { Filter: 'Service.Meta.id == two' } }
  await write({ Kind: 'service-resolver', Name: 'api', Subsets, DefaultSubset: 'second' })
  await reaches('two,two,two,two', peerApi)
  await write({
    Kind: 'service-router',
    Name: 'api',
    Routes: [{ Match: { HTTP: { PathPrefix: '/' } }, Destination: { ServiceSubset: 'first' } }],
  })
  await reaches('one,one,one,one', peerApi)
  for (const kind of ['router', 'resolver']) await west.api('DELETE', `/v1/config/service-${kind}/api`)
})

t.test('new connections follow a CNAME despite its TTL; open ones stay, and so do working addresses while DNS fails', async t => {
  const open = connect(ports.db, '127.0.0.1')
  t.teardown(() => void open.destroy())
  const ask = async () => {
    open.write('x')
    return String(await once(open, 'data'))
  }
  t.equal(await ask(), 'first')
  // Not every host has IPv6, or more than one address on loopback.
  const moved = await listen(database('second'), '::1', dbPort).then(
    () => ({ type: 'AAAA', data: '::1' }) as const,
    () => listen(database('second'), '127.0.0.2', dbPort).then(() => ({ type: 'A', data: '127.0.0.2' }) as const),
  )
  zone.records[0] = { name: 'db.test', type: 'CNAME', data: 'second.test', ttl: 1 }
  zone.records.push({ name: 'second.test', ttl: 3600, ...moved })
  await until('connections go to the new address', async () => (await exchange(ports.db, 'x')) === 'second')
  t.equal(await ask(), 'first')
  zone.isFailing = true
  await until('the failure is logged', async () => log().includes('found no address of db.test (ESERVFAIL): keeping its last addresses'))
  t.equal(await exchange(ports.db, 'x'), 'second')
  zone.isFailing = false
})

t.test('an address that fails is dropped, unless DNS confirms it', async t => {
  const [port] = await freePorts(1)
  await register('db', 'db', 'first.test', port!)
  const isLogged = (text: string) => until(text, async () => (await exchange(ports.db, 'x').catch(() => ''), log().includes(text)))
  await isLogged(`cannot reach db at 127.0.0.1:${port}`)
  zone.isFailing = true
  await isLogged('found no address of first.test (ESERVFAIL): correct')
  await listen(database('stranger'), '127.0.0.1', port)
  t.equal(await exchange(ports.db, 'x').catch(() => ''), '', 'the next owner of the address gets no call')
  zone.isFailing = false
  await register('db', 'db', 'db.test', dbPort)
  await until('db is back', async () => (await exchange(ports.db, 'x')) === 'second')
})

t.test('TLS to a service verifies its authority and name, and shows the client certificate', async t => {
  const [root, other] = [await mint.root('outside'), await mint.root('other')]
  const [server, client] = [await mint.leaf(root, { san: 'DNS:name.test' }), await mint.leaf(root, { san: 'DNS:client.test' })]
  const tls = { cert: server.certPem, key: server.keyPem, ca: root.certPem, requestCert: true }
  const https = createHttpsServer(tls, (request, response) => {
    const socket = request.socket as TLSSocket
    response.end(`${request.headers.host} ${String(socket.servername)} ${socket.getPeerCertificate().subjectaltname}`)
  })
  const http2 = createSecureServer(tls, (request, response) => {
    response.addTrailers({ 'grpc-status': '0' })
    response.end(request.authority)
  })
  await register('secure', 'secure', 'secure.test', await listen(https))
  await register('rpc', 'rpc', 'secure.test', await listen(http2))
  const CAFile = join(mint.dir, 'ca.pem')
  const files = { CAFile, CertFile: client.certPath, KeyFile: client.keyPath, SNI: 'name.test' }
  const greeter = createTlsServer(tls, socket => socket.on('error', () => {}).end('hello'))
  await register('mail', 'mail', '127.0.0.1', await listen(greeter))
  await link(...['secure', 'rpc', 'mail'].map(Name => ({ Name, ...files })))
  await until('the missing file is logged', async () => log().includes('cannot use the TLS files of secure'))
  const fails = (cause: string) =>
    until(
      cause,
      async () => (await call(ports.secure, '/')).status === 503 && new RegExp(`cannot reach secure at [^"]*${cause}`).test(log()),
    )
  copyFileSync(other.certPath, CAFile)
  await fails('(SELF_SIGNED|UNABLE_TO)')
  copyFileSync(root.certPath, CAFile)
  await answers(ports.secure, 'secure.test name.test DNS:client.test')
  await link(...['secure', 'rpc', 'mail'].map(Name => ({ Name, ...files, DisableAutoHostRewrite: Name === 'secure' })))
  await answers(ports.secure, `127.0.0.1:${ports.secure} name.test DNS:client.test`)
  await link(...['secure', 'rpc', 'mail'].map(Name => ({ Name, ...files })))

  await until('a server that speaks first is heard', async () => (await connect(ports.mail, '127.0.0.1').toArray()).join() === 'hello')
  await until('the files are read again', async () => (await call(ports.rpc, '/')).status === 200)

  const session = connectHttp2(`http://127.0.0.1:${ports.rpc}`)
  t.teardown(() => session.destroy())
  const stream = session.request({ ':method': 'POST', ':path': '/a.B/C', 'content-type': 'application/grpc' }).end()
  const [[body], [trailers]] = await Promise.all([once(stream, 'data'), once(stream, 'trailers')])
  t.same(String(body), 'secure.test', 'the response comes from the TLS service')
  t.same(trailers['grpc-status'], '0', 'the gRPC status is OK')

  await link({ Name: 'secure', ...files, SNI: 'wrong.test' })
  await fails('ERR_TLS_CERT_ALTNAME_INVALID')
})

t.test("without SNI, the certificate must name the instance's host", async t => {
  const root = await mint.root('public')
  const server = await mint.leaf(root, { san: 'DNS:secure.test' })
  const files = { cert: server.certPem, key: server.keyPem }
  const https = createHttpsServer(files, ({ socket, headers }, response) =>
    response.end(`${String((socket as TLSSocket).servername)} ${/Cert=|Chain=/.test(String(headers['x-forwarded-client-cert']))}`),
  )
  const port = await listen(https)
  await register('secure', 'secure', 'first.test', port)
  await link({ Name: 'secure', CAFile: root.certPath })
  const isRefused = async () => (await call(ports.secure, '/')).status === 503
  const refusal = new RegExp(`cannot reach secure at 127.0.0.1:${port}: [^"]*ALTNAME`)
  await until('a certificate for another name is refused', async () => (await isRefused()) && refusal.test(log()))
  await register('secure', 'secure', 'secure.test', port)
  await until('the host is verified', async () => (await call(ports.secure, '/')).status === 200)
  t.equal((await call(ports.secure, '/')).text, 'secure.test false', "the service gets its name as SNI, and no caller's certificate")
  await register('secure', 'secure', '127.0.0.1', await listen(createHttpsServer(files, app('other'))))
  await until('an address that the certificate lacks is refused', isRefused)
})

t.test('a request fails over when the gateway reaches no instance', async t => {
  const [closed] = (await freePorts(1)) as [number]
  await register('later', 'later', '127.0.0.1', closed)
  await link({ Name: 'later' }, { Name: 'api' })
  await write({ Kind: 'service-resolver', Name: 'later', Failover: { '*': { Targets: [{ Service: 'api' }] } } })
  await answers(ports.later, '127.0.0.1')
  await until('the cause is logged', async () => log().includes(`cannot reach later at 127.0.0.1:${closed}: ECONNREFUSED`))
  t.equal((await call(ports.later, '/', { method: 'POST', body: 'x' })).status, 200)
  await west.api('DELETE', '/v1/config/service-resolver/later')
  await west.api('PUT', '/v1/catalog/deregister', { Node: 'outside', ServiceID: 'later' })
})

t.test('a wildcard links a service that is registered later, and a removed link ends its calls', async t => {
  await link({ Name: '*' })
  t.same((await west.api('GET', '/v1/health/connect/later')).json, [])
  await register('later', 'later', '127.0.0.1', apiPorts[0])
  await answers(ports.later, 'one')
  await until('the database is linked again', async () => (await exchange(ports.db, 'x')) === 'second')
  const open = connect(ports.db, '127.0.0.1').on('error', () => {})
  open.write('x')
  await once(open, 'data')
  await link({ Name: 'api' })
  await answers(ports.later, 'no healthy upstream')
  await until('the open connection ends', async () => open.destroyed)
  t.notMatch(log(), 'internal error')
})
