// Tokens at an API gateway: real agent, sidecar, app, key server and clients.
import { once } from 'node:events'
import { connect } from 'node:net'
import t from 'tap'
import { keySet, signingKey, startKeyServer } from '../support/key-server.ts'
import { until } from '../support/processes.ts'
import { ask1, ask2, startSimple } from './scene.ts'
import { within } from '../support/until.ts'

const key = signingKey('one')
const Parents = [{ Name: 'edge' }]
const Services = [{ Name: 'api' }]
const needs = (claim?: string, Value?: string) => ({
  JWT: { Providers: [{ Name: 'login', ...(claim && { VerifyClaims: [{ Path: [claim], Value }] }) }] },
})
const provider = (URI: string) => ({
  Kind: 'jwt-provider',
  Name: 'login',
  Meta: { 'isthmus-any-audience': 'true' },
  Issuer: 'me',
  ClockSkewSeconds: 1,
  Forwarding: { HeaderName: 'x-claims' },
  JSONWebKeySet: { Remote: { URI, CacheDuration: '1s' } },
})
const under = (Value: string, Filters: object) => ({ Matches: [{ Path: { Match: 'prefix', Value } }], Filters, Services })

t.test('a rule asks for a token, in every spelling of its path', async t => {
  const { port, write, api, session } = await startSimple(t)
  const route = { Kind: 'http-route', Name: 'all', Parents, Rules: [{ Services }, under('/admin/', needs('role', 'admin'))] }
  t.match(await api('PUT', '/v1/config', route), { status: 500, text: /JWT Provider does not exist.*login/s })
  await write(provider((await startKeyServer(t, keySet(key))).uri))
  await write(route)
  const admin = { authorization: key.bearer({ role: 'admin' }) }
  const status = async (path: string, headers = {}) => (await ask1(port, 'a', path, headers)).status
  await until('the rule and its keys are there', async () => (await status('/admin/')) === 401 && (await status('/admin/', admin)) === 200)

  t.match(await ask1(port, 'a', '/admin/'), { headers: { 'www-authenticate': 'Bearer' } })
  t.equal(await status('/admin/', { authorization: key.bearer({ role: 'user' }) }), 403)
  t.equal(await status('/admin/', { authorization: key.bearer({ role: 'admin', exp: 1 }) }), 401)
  t.equal(await status('/admin/', { authorization: signingKey('one').bearer({ role: 'admin' }) }), 401)
  for (const path of [
    '/admin/x',
    '/;/admin/x',
    '/admin;a=1/x',
    '//admin/x',
    '//host/admin/x',
    '/ADMIN/x',
    '/%41dmin/x',
    '/%61dmin/x',
    '/admin%2fx',
    '/admin\\x',
    '/x/../admin/x',
    '/x/%2e%2e/admin/x',
  ]) {
    t.equal(await status(path), 401, path)
    t.equal((await ask2(session, { ':path': path })).status, 401, path)
    t.equal(await status(path, admin), 200, path)
  }
  t.equal(await status('/%zz'), 400)

  const open = await ask1(port, 'a', '/', { 'x-claims': 'forged' })
  t.match(open, { status: 200, seen: { headers: { 'x-claims': undefined } } })
  const { seen } = await ask2(session, { ':path': '/admin/', 'x-claims': 'forged', ...admin })
  t.same(JSON.parse(Buffer.from(String(seen.headers['x-claims']), 'base64url').toString()), { iss: 'me', role: 'admin' })
  t.match(await api('DELETE', '/v1/config/jwt-provider/login'), { status: 500, text: /http-route\/all asks for its tokens/ })
})

t.test('Override always holds, Default unless the rule has its own, and another listener of the host is no way around', async t => {
  const { port, write, api } = await startSimple(t)
  await write(provider((await startKeyServer(t, keySet(key))).uri))
  const guarded = {
    Name: 'b',
    Port: port,
    Protocol: 'http',
    Hostname: 'in.test',
    Default: needs('team', 'a'),
    Override: needs('org', 'us'),
  }
  await write({ Kind: 'api-gateway', Name: 'edge', Listeners: [{ Name: 'a', Port: port, Protocol: 'http' }, guarded] })
  const Rules = [{ Services }, under('/b', needs('team', 'b'))]
  await write({ Kind: 'http-route', Name: 'all', Parents, Hostnames: ['in.test'], Rules })
  const status = async (path: string, claims: object) => (await ask1(port, 'in.test', path, { authorization: key.bearer(claims) })).status
  await until('they apply', async () => (await status('/b', { org: 'us', team: 'a' })) === 403)
  t.equal(await status('/', { org: 'us', team: 'a' }), 200)
  t.equal(await status('/', { org: 'us', team: 'b' }), 403)
  t.equal(await status('/b', { org: 'us', team: 'b' }), 200)
  t.equal(await status('/b', { team: 'b' }), 403)
  t.equal((await ask1(port, 'in.test')).status, 401)

  const tcp = { Kind: 'api-gateway', Name: 'x', Listeners: [{ ...guarded, Protocol: 'tcp' }] }
  t.match((await api('PUT', '/v1/config', tcp)).text, /requires a JWT, which needs the protocol http/)
  const ofService = { Kind: 'http-route', Name: 'x', Rules: [{ Services: [{ Name: 'api', Filters: needs() }] }] }
  t.match((await api('PUT', '/v1/config', ofService)).text, /JWT belongs in the Filters of the rule/)
})

t.test('a stream ends with its token, and a tunnel with its key', async t => {
  const { port, write, session } = await startSimple(t, (request, response) => {
    if (request.url === '/events') response.writeHead(200).write('first')
    else if (request.headers.upgrade) request.socket.write('HTTP/1.1 101 x\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n')
    else response.end()
  })
  const keys = await startKeyServer(t, keySet(key))
  await write(provider(keys.uri))
  await write({ Kind: 'http-route', Name: 'all', Parents, Rules: [under('/', { ...needs(), TimeoutFilter: { RequestTimeout: '1h' } })] })
  const authorization = key.bearer()
  await until(
    'it asks',
    async () => (await ask1(port, 'a')).status === 401 && (await ask1(port, 'a', '/', { authorization })).status === 200,
  )

  const socket = connect(port, '127.0.0.1').on('error', () => {})
  socket.write(`GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\nAuthorization: ${authorization}\r\n\r\n`)
  t.match(String(await once(socket, 'data')), /^HTTP\/1.1 101/)
  const exp = Date.now() / 1000 + 3
  const stream = session.request({ ':path': '/events', authorization: key.bearer({ exp }) }).on('error', () => {})
  await within('the stream ends', new Promise(resolve => stream.resume().on('close', resolve)))
  t.ok(Date.now() / 1000 >= exp)
  t.notOk(socket.closed)
  keys.answer = keySet(signingKey('two'))
  t.ok(await until('the tunnel is closed', async () => socket.closed))
})

t.test('an HTTP/1.1 event stream ends with its token or with a new requirement, and survives other changes', async t => {
  const open = new Map<string, { end(text: string): unknown }>()
  const { port, write } = await startSimple(t, (request, response) => {
    if (!request.url!.endsWith('/events')) return void response.end()
    response.writeHead(200).write('first')
    open.set(request.url!, response)
  })
  await write(provider((await startKeyServer(t, keySet(key))).uri))
  const route = (...Rules: object[]) => write({ Kind: 'http-route', Name: 'all', Parents, Rules: [{ Services }, ...Rules] })
  const becomes = (path: string, status: number, headers = {}) =>
    until(`${path} is ${status}`, async () => (await ask1(port, 'a', path, headers)).status === status)
  const stream = (path: string, headers = {}) =>
    ask1(port, 'a', `${path}/events`, headers).then(
      ({ text }) => text,
      () => 'cut',
    )
  await route(under('/a', needs()))
  await becomes('/a', 401)
  await becomes('/a', 200, { authorization: key.bearer() })
  // It is the oldest, so the others are not cut by their timeout.
  const lasting = stream('/a/1', { authorization: key.bearer() })
  const [unguarded, expiring] = [stream('/b'), stream('/a/2', { authorization: key.bearer({ exp: Date.now() / 1000 + 1 }) })]
  t.equal(await expiring, 'cut')
  await route(under('/a', needs()), under('/b', needs()))
  t.equal(await unguarded, 'cut')
  await route()
  await becomes('/a', 200)
  open.get('/a/1/events')!.end(', last')
  t.equal(await lasting, 'first, last')
})

t.test('a write that takes a token away says so, and one that would lose it by mistake is refused', async t => {
  const { port, write, api } = await startSimple(t)
  await write(provider('http://127.0.0.1:9/keys'))
  const notes = async (entry: object) => decodeURIComponent(JSON.stringify((await write(entry)).headers))
  const Hostnames = ['shop.test']
  await write({ Kind: 'http-route', Name: 'all', Parents, Hostnames, Rules: [{ Services }] })
  const admin = {
    Kind: 'http-route',
    Name: 'admin',
    Parents: [{ Name: 'edge', SectionName: 'web' }],
    Hostnames,
    Rules: [under('/admin', needs())],
  }
  t.match(await notes({ ...admin, Hostnames: [] }), /asks for no token at the host shop.test, which has routes of its own/)
  const lost = /http-route\/admin\[0\] no longer asks requests for \/admin at the host shop.test for a token/
  for (const mistake of [{ Hostnames: ['shop.tset'] }, { Rules: [under('/admin', {})] }, { Rules: [under('/admin/*', needs())] }]) {
    await write(admin)
    t.notMatch(await notes(admin), /token/)
    t.match(await notes({ ...admin, ...mistake }), lost)
  }
  await write(admin)
  const renamed = { Kind: 'api-gateway', Name: 'edge', Listeners: [{ Name: 'other', Port: port, Protocol: 'http' }] }
  for (const [entry, text] of [
    [{ ...admin, Parents: [{ Name: 'egde' }] }, /api-gateway "egde" does not exist/],
    [{ ...admin, Parents: [] }, /has no Parents/],
    [{ ...admin, Parents: [{ Name: 'edge', SectionName: 'wbe' }] }, /no HTTP listener of "edge" matches/],
    [{ ...admin, Rules: [{ Filters: needs() }] }, /without Services/],
    [{ ...admin, Rules: [{ Matches: [{ Path: { Match: 'regex', Value: '/admin(' } }], Filters: needs(), Services }] }, /is invalid/],
    [renamed, /http-route\/admin: .* change or delete that route first/],
  ] as const)
    t.match(await api('PUT', '/v1/config', entry), { status: 500, text })
  await until('the rule applies', async () => (await ask1(port, 'shop.test', '/admin')).status === 401)
  await write({ ...admin, Rules: [under('/admin', {})] })
  t.match(await notes(renamed), /http-route\/admin had a listener of edge, and now none fits/)
  t.match((await api('PUT', '/v1/config', { ...admin, Rules: [under('/', { JWT: { Providers: [] } })] })).text, /JWT has no Providers/)
})

t.test('the first requests with a new key wait for its fetch', async t => {
  const { port, write, session } = await startSimple(t)
  const server = await startKeyServer(t, keySet(key))
  await write({ ...provider(server.uri), JSONWebKeySet: { Remote: { URI: server.uri } } })
  await write({ Kind: 'http-route', Name: 'all', Parents, Rules: [under('/', needs())] })
  await until('the rule and its keys are there', async () => (await ask1(port, 'a', '/')).status === 401 && server.requests.length > 0)
  const next = signingKey('two')
  server.answer = keySet(next)
  const headers = { authorization: next.bearer() }
  for (const response of await Promise.all([ask1(port, 'a', '/', headers), ask2(session, { ':path': '/', ...headers })]))
    t.match(response, { status: 200, seen: { headers: { 'x-forwarded-for': /^127\.0\.0\.1$/ } } })
})
