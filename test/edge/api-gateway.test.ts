// An API gateway by its config entries: real agent, sidecars, apps and clients.
import { once } from 'node:events'
import { copyFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import { connect as connectTls } from 'node:tls'
import t from 'tap'
import { retireLimits } from '../../src/proxy/io/retire.ts'
import { viewsPath } from '../../src/wire/views/ui-views.ts'
import { freePorts } from '../support/free-ports.ts'
import { Mint } from '../support/mint.ts'
import { call, until } from '../support/processes.ts'
import { root } from '../support/test-tokens.ts'
import { ask1, ask2, startScene, startSimple, upperCaseServer } from './scene.ts'

const Parents = [{ Name: 'edge' }]
const to = (Name: string, more = {}) => ({ Services: [{ Name }], ...more })
const path = (Value: string, Match = 'prefix') => ({ Path: { Match, Value } })

t.test('routes choose by host, path, method, header and query, and edit the request', async t => {
  const scene = await startScene(t)
  const [port] = (await freePorts(1)) as [number]
  await Promise.all([scene.app('web'), scene.app('api'), scene.app('wide', 'http2')])
  await scene.write({
    Kind: 'api-gateway',
    Name: 'edge',
    Listeners: [{ Name: 'l', Port: port, Protocol: 'http', Hostname: '*.example.com' }],
  })
  const Filters = { URLRewrite: { Path: '/v2' }, Headers: [{ Add: { 'x-a': '1' }, Set: { 'x-b': '2' }, Remove: ['x-c'] }] }
  const Rules = [
    to('web'),
    to('api', { Matches: [path('/api')], Filters }),
    to('wide', { Matches: [path('/wide', 'exact'), { ...path('/'), Headers: [{ Match: 'suffix', Name: 'X-Beta', Value: 'yes' }] }] }),
    to('api', {
      Matches: [
        { ...path('/'), Method: 'delete' },
        { ...path('/'), Query: [{ Match: 'present', Name: 'raw' }] },
        path('/n/[0-9]+', 'regex'),
      ],
    }),
    {
      Matches: [path('/split')],
      Services: [
        { Name: 'web', Weight: 3 },
        { Name: 'api', Weight: 1 },
      ],
    },
  ]
  await scene.write({ Kind: 'http-route', Name: 'shop', Parents, Hostnames: ['shop.example.com', 'other.org'], Rules })
  await scene.write({
    Kind: 'http-route',
    Name: 'rest',
    Parents,
    Rules: [to('api', { Matches: [path('/public')] }), to('api', { Matches: [path('/cut')], Filters: { URLRewrite: { Path: '/' } } })],
  })
  await scene.gateway('api-gateway')
  const session = scene.http2(`http://127.0.0.1:${port}`)
  const cases: [host: string, path: string, headers: Record<string, string>, method: string, outcome: string][] = [
    ['shop.example.com', '/', {}, 'GET', 'web /'],
    ['SHOP.example.com.:8443', '/x?y', {}, 'GET', 'web /x?y'],
    ['shop.example.com', '/api/a?b=c', {}, 'GET', 'api /v2/a?b=c'],
    ['shop.example.com', '/wide', {}, 'GET', 'wide /wide'],
    ['shop.example.com', '/wider', {}, 'GET', 'web /wider'],
    ['shop.example.com', '/', { 'x-beta': 'oh yes' }, 'GET', 'wide /'],
    ['shop.example.com', '/', {}, 'DELETE', 'api /'],
    ['shop.example.com', '/?raw', {}, 'GET', 'api /?raw'],
    ['shop.example.com', '/n/12', {}, 'GET', 'api /n/12'],
    ['a.b.example.com', '/public/x', {}, 'GET', 'api /public/x'],
    ['a.example.com', '/', {}, 'GET', '404'],
    ['a.example.com', '/public/../admin', {}, 'GET', '404'],
    ['a.example.com', '/public/%2e%2E/admin', {}, 'GET', '404'],
    ['a.example.com', '/public/..;/admin', {}, 'GET', '400'],
    ['a.example.com', '/public/..%2fadmin', {}, 'GET', '400'],
    ['a.example.com', '/x/../public/a/b?../', {}, 'GET', 'api /public/a/b?../'],
    ['a.example.com', '/x//../public/a', {}, 'GET', '400'],
    ['a.example.com', '/cut../admin', {}, 'GET', '400'],
    ['other.org', '/', {}, 'GET', '404'],
    ['example.com', '/public', {}, 'GET', '404'],
  ]
  for (const [host, target, headers, method, outcome] of cases) {
    const answers = [
      await ask1(port, host, target, headers, method),
      await ask2(session, { ':authority': host, ':path': target, ':method': method, ...headers }),
    ]
    const outcomes = answers.map(({ status, seen }) => (status === 200 ? `${seen.app} ${seen.url}` : String(status)))
    t.same(outcomes, [outcome, outcome], `${method} ${host}${target}`)
  }

  const forged = {
    'x-b': 'old',
    'x-c': 'gone',
    'x-forwarded-for': '192.0.2.1',
    'x-forwarded-proto': 'https',
    'x-forwarded-client-cert': 'URI=admin',
  }
  const { headers } = (await ask1(port, 'shop.example.com', '/api', forged)).seen
  t.has(headers, {
    'x-a': '1',
    'x-b': '2',
    'x-forwarded-for': '192.0.2.1, 127.0.0.1',
    'x-forwarded-proto': 'http',
    host: 'shop.example.com',
  })
  t.same(headers['x-c'], undefined, 'the header x-c does not reach the app')
  t.same(/admin/.test(String(headers['x-forwarded-client-cert'])), false, 'a forged client certificate header does not reach the app')
  t.match(headers['x-forwarded-client-cert'], /URI=spiffe:[^;]*\/svc\/edge$/)

  const apps = await Promise.all(
    Array.from({ length: 400 }, async () => (await ask2(session, { ':authority': 'shop.example.com', ':path': '/split' })).seen.app),
  )
  const share = apps.filter(app => app === 'api').length
  t.ok(share > 55 && share < 145 && apps.every(app => app === 'api' || app === 'web'), `${share} of 400`)

  await scene.write({ Kind: 'service-intentions', Name: 'web', Sources: [{ Name: 'edge', Action: 'deny' }] })
  await until('the intention applies', async () => (await ask1(port, 'shop.example.com')).status === 403)
  await scene.api('DELETE', '/v1/config/http-route/shop')
  await until(
    'an open connection has the new routes',
    async () => (await ask2(session, { ':authority': 'shop.example.com', ':path': '/api' })).status === 404,
  )
})

t.test('TLS by name, with certificates from entries and from files that change', async t => {
  const scene = await startScene(t)
  const mint = new Mint()
  const ca = await mint.root('example')
  const [shop, wild, shop2, wild2] = await Promise.all(
    ['shop', '*', 'shop', '*'].map(name => mint.leaf(ca, { san: `DNS:${name}.example.com` })),
  )
  const files = { Certificate: join(mint.dir, 'now.pem'), PrivateKey: join(mint.dir, 'now.key') }
  copyFileSync(wild!.certPath, files.Certificate)
  copyFileSync(wild!.keyPath, files.PrivateKey)
  const [secure, plain, tcp] = (await freePorts(3)) as [number, number, number]
  await Promise.all([scene.app('api'), scene.app('db', 'tcp', upperCaseServer())])
  const inline = ({ certPem, keyPem }: typeof ca, Name = 'shop') => ({
    Kind: 'inline-certificate',
    Name,
    Certificate: certPem,
    PrivateKey: keyPem,
  })
  await t.rejects(scene.write({ ...inline(shop!), PrivateKey: wild!.keyPem }), /private key does not match/)
  for (const entry of [inline(shop!), inline(wild2!, 'unused'), { Kind: 'file-system-certificate', Name: 'wild', ...files }])
    await scene.write(entry)
  const Certificates = [
    { Kind: 'file-system-certificate', Name: 'wild' },
    { Kind: 'inline-certificate', Name: 'shop' },
  ]
  const Listeners = [
    { Name: 'https', Port: secure, Protocol: 'http', TLS: { Certificates } },
    { Name: 'http', Port: plain, Protocol: 'http' },
    { Name: 'db', Port: tcp, Protocol: 'tcp', TLS: { Certificates, MinVersion: 'TLSv1_3' } },
  ]
  await scene.write({ Kind: 'api-gateway', Name: 'edge', Listeners, Meta: { isthmus_redirect_to_https: '8443' } })
  await scene.write({ Kind: 'http-route', Name: 'all', Parents, Rules: [to('api')] })
  await scene.write({ Kind: 'tcp-route', Name: 'db', Parents, ...to('db') })
  await scene.gateway('api-gateway')
  const dial = async (port: number, servername: string, more = {}) => {
    const socket = connectTls({ host: '127.0.0.1', port, servername, ca: ca.certPem, ...more })
    scene.keep({ close: () => socket.destroy() })
    await once(socket, 'secureConnect')
    return socket
  }
  const shown = async (name: string) => (await dial(secure, name)).getPeerX509Certificate()!.toString()
  t.same(await shown('shop.example.com'), shop!.certPem, 'an exact name gets its own certificate')
  t.same(await shown('a.example.com'), wild!.certPem, 'another name gets the wildcard certificate')
  const session = scene.http2(`https://127.0.0.1:${secure}`, { ca: ca.certPem, servername: 'shop.example.com' })
  t.has((await ask2(session, { ':path': '/' })).seen, { version: '1.1', headers: { 'x-forwarded-proto': 'https' } })
  t.has(await ask1(plain, 'shop.example.com:80', '/a?b'), { status: 308, headers: { location: 'https://shop.example.com:8443/a?b' } })
  const tunnel = await dial(tcp, 'db.example.com')
  tunnel.write('select')
  t.equal(String(await once(tunnel, 'data')), 'SELECT')
  await t.rejects(dial(tcp, 'db.example.com', { maxVersion: 'TLSv1.2' }))

  // The key follows the certificate later, as when a program renews them.
  copyFileSync(wild2!.certPath, files.Certificate)
  await scene.write(inline(shop2!))
  await until('the new entry is in use', async () => (await shown('shop.example.com')) === shop2!.certPem)
  t.equal(await shown('a.example.com'), wild!.certPem)
  copyFileSync(wild2!.keyPath, files.PrivateKey)
  await until('the new files are in use', async () => (await shown('a.example.com')) === wild2!.certPem, undefined, 200)
  t.equal((await ask2(session, { ':path': '/' })).status, 200)

  const secret = shop2!.keyPem.split('\n')[2]!
  const reads = [
    'inline-certificate/shop',
    'inline-certificate',
    '',
    `inline-certificate?filter=${encodeURIComponent('PrivateKey matches "KEY"')}`,
  ]
  const texts = await Promise.all(reads.map(async each => (await scene.api('GET', `/v1/config/${each}`)).text))
  t.same(
    texts.map(text => text.includes(secret)),
    [false, false, false, false],
    'no read returns the private key',
  )
  t.same(texts[3], '[]', 'a filter cannot match the private key')
  for (const view of ['entries', 'entry?kind=inline-certificate&name=shop']) {
    const { text } = await scene.api('GET', `${viewsPath}?view=${encodeURIComponent(`:${view}`)}`)
    t.same([text.includes('BEGIN CERTIFICATE'), text.includes('PRIVATE KEY')], [true, false], view)
  }
  t.notMatch(JSON.stringify(scene.agent.parts.snapshots.snapshot('edge')!.value), 'PRIVATE KEY')
  const keyOf = async (proxy: string, Name: string) => (await scene.api('PUT', `/v1/internal/isthmus/edge-key/${proxy}`, { Name })).status
  t.same(await keyOf('edge', 'shop'), 200, 'the gateway gets the key of a certificate that it uses')
  t.same(await keyOf('edge', 'unused'), 404, 'it gets no key of an unused certificate')
  t.same(await keyOf('api-sidecar-proxy', 'shop'), 404, 'a sidecar gets no key')

  const limits = { ...retireLimits }
  t.teardown(() => void Object.assign(retireLimits, limits))
  retireLimits.requestsMs = 100
  await scene.api('DELETE', '/v1/config/tcp-route/db')
  await until('the tunnel of a deleted route ends', async () => tunnel.on('error', () => {}).resume().destroyed)
})

t.test('conditions and notes say why a route is not served; invalid entries are refused', async t => {
  const scene = await startScene(t)
  const conditions = async (path: string) => {
    const { Status } = (await scene.api('GET', `/v1/config/${path}`)).json as { Status: { Conditions: Record<string, string>[] } }
    return Status.Conditions.map(({ Type, Status, Reason }) => `${Type} ${Status} ${Reason}`)
  }
  const route = { Kind: 'http-route', Name: 'r', Parents, Rules: [to('api')] }
  t.match((await scene.write(route)).headers['x-isthmus-note'], /not served: route protocol does not match .*"api" has tcp/)
  t.same(await conditions('http-route/r'), ['Accepted False InvalidDiscoveryChain', 'Bound False GatewayNotFound'])
  await scene.write({ Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  const index = (await scene.api('GET', '/v1/config/http-route/r')).headers['x-consul-index']
  const waiting = scene.api('GET', `/v1/config/http-route/r?index=${String(index)}`)
  const Listeners = [
    { Name: 'a', Port: 1, Protocol: 'http', TLS: { Certificates: [{ Kind: 'inline-certificate', Name: 'c' }] } },
    { Name: 'b', Port: 2, Protocol: 'tcp' },
  ]
  t.match((await scene.write({ Kind: 'api-gateway', Name: 'edge', Listeners })).headers['x-isthmus-note'], /certificate "c" not found/)
  t.match((await waiting).text, 'successfully bound route')
  for (const Name of ['t1', 't2']) await scene.write({ Kind: 'tcp-route', Name, Parents, ...to('db') })
  t.same(await conditions('api-gateway/edge'), [
    'ResolvedRefs False InvalidCertificateRef',
    'ResolvedRefs True ResolvedRefs',
    'Accepted False InvalidCertificates',
    'Conflicted False NoConflict',
    'Conflicted True RouteConflict',
  ])
  await scene.write({ ...route, Parents: [{ Name: 'edge', SectionName: 'b' }] })
  t.same(await conditions('http-route/r'), ['Accepted True Accepted', 'Bound False FailedToBind'])

  const gateway = (...Listeners: object[]) => ({ Kind: 'api-gateway', Name: 'g', Listeners })
  const http = { Name: 'a', Port: 1, Protocol: 'http' }
  for (const [entry, text] of [
    [{ ...route, Rules: [to('api', { Matches: [path('api')] })] }, /doesn't start with '\/'/],
    [{ ...route, Rules: [to('api', { Matches: [path('/', 'glob')] })] }, /Rule\[0\], Match\[0\], match type/],
    [{ ...route, Rules: [to('api', { Matches: [path('(', 'regex')] })] }, /regular expression is invalid/],
    [{ ...route, Hostnames: ['*.a.com'] }, /must not be a wildcard/],
    [gateway(http, { ...http, Name: 'b', Protocol: 'tcp' }), /listeners on port 1 differ/],
    [gateway({ ...http, TLS: { MaxVersion: 'TLSv1_1' } }), /no version of TLS is left/],
    [gateway({ ...http, TLS: { CipherSuites: ['RC4'] } }), /no matching TLS cipher suite found for RC4/],
    [{ ...gateway(http), Meta: { isthmus_redirect_to_https: 'true' } }, /must be the port/],
  ] as const)
    await t.rejects(scene.write(entry), text)
})

t.test('a service with the wrong protocol fails alone, and its host falls to no other route', async t => {
  const { port, write } = await startSimple(t)
  const Filters = { Headers: [{ Set: { 'Content-Length': '1' } }] }
  const Rules = [to('mistyped'), to('api', { Matches: [path('/api')], Filters })]
  const { headers } = await write({ Kind: 'http-route', Name: 'admin', Parents, Hostnames: ['admin.test'], Rules })
  t.match(headers['x-isthmus-note'], /"mistyped" has tcp, so calls to it fail.*the header "Content-Length" is not changed/)
  await until('the route is in use', async () => (await ask1(port, 'admin.test')).status === 503)
  t.equal((await ask1(port, 'admin.test', '/api')).status, 200)
})

t.test('why follows a call from the gateway', async t => {
  const { api, write, app } = await startSimple(t)
  await app('other')
  const why = async (destination: string) => (await api('GET', `/v1/isthmus/why?source=edge&destination=${destination}`)).json
  t.match(await why('api'), {
    Verdict: 'allow',
    Probe: undefined,
    Steps: [{ Step: 'source' }, { Details: [/^port \d+, host \*, prefix \/ \[http-route\/all\[0\]\]$/] }],
  })
  t.match(await why('other'), { Verdict: 'unreachable', Steps: [Object, { Code: 'upstream-missing' }] })
  await write({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'edge', Action: 'deny' }] })
  t.match(await why('api'), { Verdict: 'deny' })
})

t.test('a listener whose certificate is missing serves nothing in plain text', async t => {
  const { port, write } = await startSimple(t)
  await write({
    Kind: 'api-gateway',
    Name: 'edge',
    Listeners: [{ Name: 'web', Port: port, Protocol: 'http', TLS: { Certificates: [{ Name: 'none' }] } }],
  })
  t.ok(
    await until('it refuses', () =>
      call(port, '/').then(
        () => false,
        () => true,
      ),
    ),
  )
})

t.test('clients that are slow or too many are dropped; the health port tells of a drain', async t => {
  const scene = await startScene(t)
  const [port, secure, health] = (await freePorts(3)) as [number, number, number]
  await scene.app('api')
  await scene.write({ Kind: 'service-defaults', Name: 'edge', MaxInboundConnections: 3 })
  const Services = [{ Name: 'api', Hosts: ['*'] }]
  await scene.write({
    Kind: 'ingress-gateway',
    Name: 'edge',
    Listeners: [
      { Port: port, Protocol: 'http', Services },
      { Port: secure, Protocol: 'http', Services, TLS: { Enabled: true } },
    ],
  })
  const gateway = await scene.gateway(
    'ingress-gateway',
    { limits: { handshakeMs: 1500, headTimeoutMs: 1500, prefaceTimeoutMs: 1500 } },
    health,
  )
  const drip = async (at: number, first: string) => {
    const socket = connect(at, '127.0.0.1').on('error', () => {})
    await once(socket, 'connect')
    socket.resume().write(first, 'latin1')
    const timer = setInterval(() => first !== '' && socket.write('a'), 100)
    return { closed: new Promise(resolve => socket.once('close', () => resolve(clearInterval(timer)))) }
  }
  const slow = [await drip(port, 'GET / HTTP/1.1\r\nx: '), await drip(secure, '\x16\x03\x01\x20\x00\x01\x00\x1f\x00'), await drip(port, '')]
  await t.rejects(call(port, '/'))
  if (process.platform === 'linux') {
    const other = connect({ port, host: '127.0.0.1', localAddress: '127.0.0.2' })
    other.write('GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n')
    t.match(String(await once(other, 'data')), /^HTTP\/1\.1 /, 'a client from another address gets a place')
  }
  await Promise.all(slow.map(({ closed }) => closed))
  await until('there is room again', async () => (await call(port, '/')).status === 200)
  t.equal((await call(health, '/')).status, 200)
  const drained = gateway.drain(2000)
  t.equal((await call(health, '/')).status, 503)
  await drained
})

t.test('a rule has its own timeout and retries, and edits responses', async t => {
  let calls = 0
  const { api, write, port, session } = await startSimple(t, (request, response) => {
    // Sooner than the default timeout.
    if (request.url === '/slow') return void setTimeout(() => response.end(), 12_000).unref()
    response.writeHead(request.url === '/shaky' && ++calls < 3 ? 502 : 200, { server: 'app' }).end()
  })
  const Filters = { TimeoutFilter: { RequestTimeout: '200ms' } }
  const ResponseFilters = { Headers: [{ Set: { 'strict-transport-security': 'max-age=1' }, Remove: ['server'] }] }
  const Rules = [
    to('api', { Matches: [path('/slow')], Filters }),
    to('api', { Filters: { RetryFilter: { NumRetries: 2, RetryOnStatusCodes: [502] } }, ResponseFilters }),
  ]
  await write({ Kind: 'http-route', Name: 'all', Parents, Rules })
  await until('it applies', async () => (await ask1(port, 'a')).headers['strict-transport-security'] === 'max-age=1')
  t.match(await ask2(session, { ':path': '/shaky' }), { status: 200, headers: { server: undefined } })
  t.equal(calls, 3)
  t.equal((await ask1(port, 'a', '/slow')).status, 504)
  t.match((await api('GET', '/v1/config/http-route/all')).text, /"RequestTimeout": ?200000000\b/)
  const wrong = { Kind: 'http-route', Name: 'x', Rules: [to('api', { Filters: { RetryFilter: { RetryOn: ['rain'] } } })] }
  t.match((await api('PUT', '/v1/config', wrong)).text, /RetryFilter contains an invalid retry condition: "rain"/)
})

t.test('its requests can be tapped', async t => {
  const { agent, port } = await startSimple(t)
  const ending = new AbortController()
  t.teardown(() => ending.abort())
  const tap = await fetch(`${agent.url}/v1/isthmus/tap?source=edge&destination=api`, {
    headers: { 'x-consul-token': root },
    signal: ending.signal,
  })
  let lines = ''
  for await (const chunk of tap.body!) {
    lines += Buffer.from(chunk).toString()
    if (lines.includes('"request"')) break
    await ask1(port, 'a', '/tapped')
  }
  t.match(lines, /"attached".*\/tapped/s)
})
