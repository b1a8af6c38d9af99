// An ingress gateway by its config entry: real agent, sidecars, apps and clients.
import { once } from 'node:events'
import { connect } from 'node:net'
import { connect as connectTls } from 'node:tls'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { until } from '../support/processes.ts'
import { ask1, ask2, startScene, upperCaseServer } from './scene.ts'

t.test('hosts, the wildcard, headers, the routers of services, and TCP', async t => {
  const scene = await startScene(t)
  const [port, tcp] = (await freePorts(2)) as [number, number]
  await Promise.all([scene.app('web'), scene.app('api'), scene.app('db', 'tcp', upperCaseServer())])
  const web = {
    Name: 'web',
    Hosts: ['shop.example.com', '*.shop.example.com', 'only.example.com:81'],
    RequestHeaders: { Add: { 'x-in': '1' } },
    ResponseHeaders: { Set: { 'x-out': '2' }, Remove: ['x-app'] },
  }
  const Listeners = [
    { Port: port, Protocol: 'http', Services: [web, { Name: '*' }, { Name: 'db' }] },
    { Port: tcp, Services: [{ Name: 'db' }] },
  ]
  const { headers } = await scene.write({ Kind: 'ingress-gateway', Name: 'edge', Listeners })
  t.match(headers['x-isthmus-note'], /service "db" has protocol "tcp", which does not match defined listener protocol "http"/)
  await scene.write({
    Kind: 'service-router',
    Name: 'web',
    Routes: [{ Match: { HTTP: { PathPrefix: '/api/' } }, Destination: { Service: 'api', PrefixRewrite: '/' } }],
  })
  await scene.gateway('ingress-gateway')
  const outcome = async (host: string, path = '/') => {
    const { status, seen } = await ask1(port, host, path)
    return status === 200 ? `${seen.app} ${seen.url}` : status
  }
  const hosts = [
    'shop.example.com',
    'a.shop.example.com:80',
    'only.example.com:81',
    'only.example.com',
    'api.ingress.dc1.consul',
    'web.ingress.consul',
    'db.ingress.consul',
  ]
  t.same(await Promise.all(hosts.map(host => outcome(host))), ['web /', 'web /', 'web /', 404, 'api /', 404, 503])
  t.equal(await outcome('shop.example.com', '/api/x'), 'api /x')
  const answer = await ask2(scene.http2(`http://127.0.0.1:${port}`), { ':authority': 'shop.example.com', ':path': '/' })
  t.same(answer.seen.headers['x-in'], '1', 'the app gets the added request header')
  t.same(answer.headers['x-out'], '2', 'the client gets the added response header')
  t.same(answer.headers['x-app'], undefined, 'the removed response header does not reach the client')
  await scene.app('late')
  await until('the wildcard has a new service', async () => (await outcome('late.ingress.consul')) === 'late /')

  const socket = connect(tcp, '127.0.0.1').on('error', () => {})
  t.teardown(() => socket.destroy())
  socket.write('select')
  t.equal(String(await once(socket, 'data')), 'SELECT')
  await scene.write({ Kind: 'ingress-gateway', Name: 'edge', Listeners: Listeners.slice(1) })
  await until('the port of a removed listener is closed', () =>
    ask1(port, 'shop.example.com').then(
      () => false,
      () => true,
    ),
  )
  socket.write('again')
  t.equal(String(await once(socket, 'data')), 'AGAIN')
})

t.test('the limits of a service apply', async t => {
  const scene = await startScene(t)
  const [port] = (await freePorts(1)) as [number]
  const open: (() => void)[] = []
  await scene.app('api', 'http', (_, response) => open.push(() => response.end()))
  await scene.write({
    Kind: 'ingress-gateway',
    Name: 'edge',
    Defaults: { MaxConcurrentRequests: 1 },
    Listeners: [{ Port: port, Protocol: 'http', Services: [{ Name: 'api' }] }],
  })
  await scene.gateway('ingress-gateway')
  const first = ask1(port, 'api.ingress.consul')
  await until('it has arrived', async () => open.length === 1)
  t.match(await ask1(port, 'api.ingress.consul'), { status: 503, text: /overflow/ })
  open[0]!()
  t.equal((await first).status, 200)
})

t.test("TLS has a certificate of the cluster for the hosts, and for no name of the cluster's own", async t => {
  const scene = await startScene(t)
  const [port] = (await freePorts(1)) as [number]
  await scene.app('web')
  const write = (...Hosts: string[]) =>
    scene.write({
      Kind: 'ingress-gateway',
      Name: 'edge',
      TLS: { Enabled: true },
      Listeners: [{ Port: port, Protocol: 'http', Services: [{ Name: 'web', Hosts }] }],
    })
  await write('shop.example.com:8443', 'server.dc1.consul', '*.dc1.consul', 'localhost', '127.0.0.1', '*')
  await scene.gateway('ingress-gateway')
  const ca = (await scene.api('GET', '/v1/connect/ca/roots?pem=true')).text
  const names = async (servername: string) => {
    const socket = connectTls({ host: '127.0.0.1', port, servername, ca })
    await once(socket, 'secureConnect')
    const { subjectAltName } = socket.getPeerX509Certificate()!
    socket.destroy()
    return subjectAltName!.replace(/, URI:.*/, '')
  }
  t.equal(await names('web.ingress.dc1.consul'), 'DNS:*.ingress.consul, DNS:*.ingress.dc1.consul, DNS:shop.example.com')
  await write('*.example.org')
  t.match(await until('a new host is in the certificate', () => names('a.example.org')), /DNS:\*\.example\.org$/)
  t.equal(
    (
      await ask2(scene.http2(`https://127.0.0.1:${port}`, { ca, servername: 'a.example.org' }), {
        ':authority': 'a.example.org',
        ':path': '/',
      })
    ).status,
    200,
  )
})

t.test("the variable for the client's address is filled in, in the headers of a gateway and of a router", async t => {
  const scene = await startScene(t)
  const [port] = (await freePorts(1)) as [number]
  await scene.app('web')
  const address = '%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%'
  const RequestHeaders = { Set: { 'x-real-ip': address, 'x-other': '%HOSTNAME%' } }
  const Services = [{ Name: 'web', Hosts: ['*'], RequestHeaders, ResponseHeaders: { Set: { 'x-you': address } } }]
  await scene.write({ Kind: 'ingress-gateway', Name: 'edge', Listeners: [{ Port: port, Protocol: 'http', Services }] })
  const Destination = { RequestHeaders: { Add: { forwarded: `for=${address}` } } }
  await scene.write({ Kind: 'service-router', Name: 'web', Routes: [{ Destination }] })
  await scene.gateway('ingress-gateway')
  const { seen, headers } = await ask1(port, 'web', '/', { 'x-real-ip': 'forged' })
  t.same(seen.headers['x-real-ip'], '127.0.0.1', "the client's address replaces a forged header")
  t.same(seen.headers.forwarded, 'for=127.0.0.1', "the router's header has the client's address")
  t.same(headers['x-you'], '127.0.0.1', "the response header has the client's address")
  t.same(seen.headers['x-other'], '%HOSTNAME%', 'other variables are not expanded')
})

t.test('settings for TLS that do not hold are named to their writer', async t => {
  const { api, write } = await startScene(t)
  const notes = async (entry: object) => JSON.stringify((await write(entry)).headers)
  const Listeners = [{ Port: 9, Services: [{ Name: 'db' }] }]
  const ingress = (TLS: object) => notes({ Kind: 'ingress-gateway', Name: 'edge', TLS, Listeners })
  t.match(await ingress({ TLSMinVersion: 'TLSv1_3' }), /on port 9 has no TLS.Enabled, so it speaks plain text/)
  t.match(await ingress({ Enabled: true, TLSMinVersion: 'TLSv1_0' }), /refuses versions before TLS 1.2/)
  t.notMatch(await ingress({ Enabled: true, TLSMinVersion: 'TLSv1_3' }), /listener/)
  const plain = { Name: 'l', Port: 9, TLS: { MinVersion: 'TLSv1_3' } }
  await t.rejects(write({ Kind: 'api-gateway', Name: 'api', Listeners: [plain] }), /serves plain text; set TLS.Certificates/)
  await write({ Kind: 'tcp-route', Name: 'db', Parents: [{ Name: 'api' }], Services: [{ Name: 'db' }] })
  t.match((await api('GET', '/v1/config/tcp-route/db')).json, { Parents: [{ Kind: 'api-gateway' }] })
})
