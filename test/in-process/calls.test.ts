// Apps with the mesh in their processes call each other: by ports and by names, in every protocol, with the hooks and by the API.
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { call, ClusterProcess } from '../support/processes.ts'
import { Apps, grpcEcho, passing, says } from './scene.ts'

const cluster = await ClusterProcess.startInsecure('dc1', { default_intention_policy: 'deny' })
const apps = new Apps(cluster)
t.teardown(() => apps.stop().then(() => cluster.stop()))

const services = { api: 'http', rpc: 'grpc', db: 'tcp', old: 'tcp' }
const names = Object.keys(services) as (keyof typeof services)[]
const ports = async () => Object.fromEntries((await freePorts(names.length)).map((port, i) => [names[i], port])) as Record<string, number>
const [own, local] = [await ports(), await ports()]
const socketPath = join(cluster.directory, 'files.sock')
const allow = (Name: string, Sources: object[] = [{ Name: 'web', Action: 'allow' }]) =>
  cluster.api('PUT', '/v1/config', { Kind: 'service-intentions', Name, Sources })
for (const Name of names) {
  await cluster.api('PUT', '/v1/config', { Kind: 'service-defaults', Name, Protocol: services[Name] })
  await cluster.api('PUT', '/v1/agent/service/register', { Name, Port: own[Name], Connect: { SidecarService: {} } })
  await allow(Name)
}
const Upstreams = [
  ...names.map(name => ({ DestinationName: name, LocalBindPort: local[name] })),
  { DestinationName: 'files', LocalBindSocketPath: socketPath },
]
await cluster.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'files', Protocol: 'http' })
await cluster.api('PUT', '/v1/agent/service/register', { Name: 'web', Connect: { SidecarService: { Proxy: { Upstreams } } } })
const certificate = 'req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=db -keyout db.key -out db.pem'
execFileSync('openssl', certificate.split(' '), { cwd: apps.directory, stdio: 'ignore' })

const httpApp = (port: number) => `
import { createHash } from 'node:crypto'
import { createServer } from 'node:http'
import { mesh } from 'isthmus/mesh'
createServer(async (request, response) => {
  if (request.url === '/large') return response.end(Buffer.alloc(20_000_000, 'large'))
  if (request.url === '/header') return response.end(String('x-forwarded-client-cert' in request.headers))
  if (request.url === '/address') return response.end(JSON.stringify([request.socket.remoteAddress, request.socket.localPort]))
  const hash = createHash('sha1')
  for await (const chunk of request) hash.update(chunk)
  response.end(request.method === 'POST' ? hash.digest('hex') : 'for ' + (mesh.caller(request)?.service ?? 'a stranger'))
}).on('upgrade', (_request, socket) => {
  socket.write('HTTP/1.1 101 Switching Protocols\\r\\nconnection: upgrade\\r\\nupgrade: echo\\r\\n\\r\\n')
  socket.pipe(socket)
}).listen(${port}, '127.0.0.1')`
const [api] = await Promise.all([
  apps.run(httpApp(own['api']!), { service: 'api' }),
  apps.run(httpApp(own['old']!), { service: 'old' }),
  apps.run(
    `${grpcEcho}
    import { mesh } from 'isthmus/mesh'
    const server = new grpc.Server()
    server.addService(echo, { say: (call, done) => done(null, call.request + ' for ' + (mesh.caller(call)?.service ?? 'a stranger')) })
    server.bindAsync('127.0.0.1:${own['rpc']}', grpc.ServerCredentials.createInsecure(), () => {})`,
    { service: 'rpc' },
  ),
  // Like PostgreSQL, it greets in plain text and then speaks TLS.
  apps.run(
    `import { readFileSync } from 'node:fs'
    import { createServer } from 'node:net'
    import { TLSSocket } from 'node:tls'
    import { mesh } from 'isthmus/mesh'
    createServer(socket => {
      socket.on('error', () => {}).write('hello ' + mesh.caller(socket)?.service, () => {
        const secure = new TLSSocket(socket, { isServer: true, key: readFileSync('db.key'), cert: readFileSync('db.pem') })
        secure.on('error', () => {}).pipe(secure)
      })
    }).listen(${own['db']}, '127.0.0.1')`,
    { service: 'db' },
  ),
])
await Promise.all(names.map(name => passing(cluster, name)))

const helpers = `
import { once } from 'node:events'
import http from 'node:http'
const fetched = (url, init, how = fetch) => how(url, init).then(answer => answer.text(), error => error.cause.code + ' ' + error.cause.message)
const got = (...args) => new Promise(resolve =>
  http.get(...args, async answer => resolve(String(Buffer.concat(await answer.toArray())))).on('error', error => resolve(error.code)))
/** The connections that the listeners on the ports of upstreams have counted. */
const missed = async () => /door="outbound",via="socket".* (\\d+)/.exec(await got('http://' + process.env.ISTHMUS_ADMIN + '/metrics'))?.[1] ?? '0'
`
const web = { service: 'web' }

t.test('calls to ports and names are taken in the process, and the app ends by itself afterwards', async t => {
  const lines = await apps.output(
    `${helpers}${grpcEcho}
    import http2 from 'node:http2'
    for (const host of ['127.0.0.1:${local['api']}', 'localhost:${local['api']}', 'api.virtual.consul', 'API.virtual.consul.:8080'])
      console.log(await fetched('http://' + host), '|', await got('http://' + host))
    console.log(await fetched('http://old.virtual.consul'), '|', await got({ port: ${local['old']} }))
    console.log(await got({ socketPath: ${JSON.stringify(socketPath)} }))
    for (const target of ['127.0.0.1:${local['rpc']}', 'localhost:${local['rpc']}', 'rpc.virtual.consul:80']) console.log(await say(target, 'hi'))
    const session = http2.connect('http://rpc.virtual.consul')
    console.log((await once(session.request({ ':method': 'POST', ':path': '/none' }).end(), 'response'))[0][':status'])
    session.unref()
    console.log(await missed())`,
    web,
  )
  t.same(lines, [...Array<string>(5).fill('for web | for web'), 'no healthy upstream', ...Array<string>(3).fill('hi for web'), '415', '0'])
  t.same(Object.keys(await api.connections()), ['inbound memory'])
})

t.test('large bodies, upgrades and TLS within a TCP connection pass whole', async t => {
  const lines = await apps.output(
    `${helpers}
    import { createHash } from 'node:crypto'
    import net from 'node:net'
    import tls from 'node:tls'
    const large = Buffer.alloc(20_000_000, 'large')
    const hash = createHash('sha1').update(large).digest('hex')
    for (const name of ['api', 'old']) {
      const url = 'http://' + name + '.virtual.consul/'
      console.log((await fetched(url, { method: 'POST', body: large })) === hash, (await fetched(url + 'large')) === String(large))
    }
    const [, tunnel] = await once(http.get('http://api.virtual.consul', { headers: { connection: 'upgrade', upgrade: 'echo' } }), 'upgrade')
    console.log(String(Buffer.concat(await tunnel.end('through').toArray())))
    const socket = net.connect(${local['db']})
    console.log(String(await once(socket, 'data')))
    const secure = tls.connect({ socket, rejectUnauthorized: false })
    secure.write('secret')
    console.log(String(await once(secure, 'data')), await missed())
    secure.unref()`,
    web,
  )
  t.same(lines, ['true true', 'true true', 'through', 'hello web', 'secret 0'])
})

t.test('the app sees the addresses that a sidecar has', async t => {
  const lines = await apps.output(`${helpers} console.log(await got('http://api.virtual.consul/address'))`, web)
  t.same(lines, [JSON.stringify(['127.0.0.1', own['api']])])
})

t.test('no header makes a stranger a caller, and no caller another one', async t => {
  const { TrustDomain } = (await cluster.api('GET', '/v1/agent/connect/ca/roots')).json as { TrustDomain: string }
  const headers = { 'x-forwarded-client-cert': `By=x;URI=spiffe://${TrustDomain}/ns/default/dc/dc1/svc/admin` }
  for (const name of ['api', 'old']) t.equal((await call(own[name]!, '/', { headers })).text, 'for a stranger', name)
  const lines = await apps.output(
    `${helpers}${grpcEcho}
    const headers = ${JSON.stringify(headers)}
    console.log(await got('http://api.virtual.consul', { headers }), '|', await got('http://old.virtual.consul', { headers }))
    const metadata = grpc.Metadata.fromHttp2Headers(headers)
    new Echo('127.0.0.1:${own['rpc']}', grpc.credentials.createInsecure()).say('hi', metadata, (_error, answer) => console.log(answer))`,
    web,
  )
  t.same(lines, ['for web | for web', 'hi for a stranger'])
})

t.test('mesh.caller knows the caller while the mesh entry hides the header, and no header of a caller changes that', async t => {
  const { TrustDomain } = (await cluster.api('GET', '/v1/agent/connect/ca/roots')).json as { TrustDomain: string }
  const headers = { 'x-isthmus-caller': `By=x;URI=spiffe://${TrustDomain}/ns/default/dc/dc1/svc/admin` }
  const app = await apps.run(
    `${helpers}${grpcEcho}
    const ask = path => got('http://api.virtual.consul' + path, { headers: ${JSON.stringify(headers)} })
    console.log('before', await ask('/'))
    while ((await ask('/header')) === 'true');
    console.log('after', await ask('/'), await say('rpc.virtual.consul:80', 'hi'))`,
    web,
  )
  await says(app, /before for web/)
  await cluster.api('PUT', '/v1/config', { Kind: 'mesh', HTTP: { SanitizeXForwardedClientCert: true } })
  await says(app, /after for web hi for web/)
  t.equal((await call(own['api']!, '/', { headers })).text, 'for a stranger')
})

t.test('an intention counts for the next request of an open connection', async t => {
  const app = await apps.run(
    `${helpers}
    let answer
    console.log(await fetched('http://api.virtual.consul'))
    while ((answer = await fetched('http://api.virtual.consul')) === 'for web');
    console.log(answer)`,
    web,
  )
  await says(app, /for web/)
  await allow('api', [{ Name: 'web', Action: 'deny' }])
  t.same(await app.ended(), 0, 'the app exits with 0')
  t.same(app.lines(), ['for web', 'RBAC: access denied'], 'the call is allowed first, and denied after the change')
  await allow('api')
})

t.test('an unknown name, and TLS to an upstream, fail at once and say why', async t => {
  const lines = await apps.output(
    `${helpers}
    import { lookup } from 'node:dns/promises'
    console.log(await fetched('http://other.virtual.consul'))
    console.log(await lookup('api.virtual.west.consul').catch(error => error.message))
    console.log(await fetched('https://api.virtual.consul'))`,
    web,
  )
  t.match(lines, [
    /^ENOTFOUND other.virtual.consul: this cluster has no service named other/,
    /no peer named west; see: isthmus why web http:..api.virtual.west.consul$/,
    'EPROTO api is called with TLS, which the mesh adds by itself: call http://api.virtual.consul',
  ])
})

t.test('the first fetch of a process fails if its upstream has no endpoint', async t => {
  const [LocalBindPort] = await freePorts(1)
  const Proxy = { Upstreams: [{ DestinationName: 'nobody', LocalBindPort }] }
  await cluster.api('PUT', '/v1/agent/service/register', { Name: 'job', Connect: { SidecarService: { Proxy } } })
  const text = `await fetch('http://nobody.virtual.consul').catch(error => console.log(error.cause.code))`
  t.same(await apps.output(text, { service: 'job' }), ['ECONNRESET'])
})

t.test('worker threads, children and sockets with a handle reach the ports', async t => {
  apps.write(
    'guest.mjs',
    `${helpers} console.log(await got({ port: ${local['api']} }), '|', await fetched('http://api.virtual.consul'), '|', await fetched('http://no.virtual.consul'))`,
  )
  const lines = await apps.output(
    `${helpers}
    import { fork } from 'node:child_process'
    import net from 'node:net'
    import { Worker } from 'node:worker_threads'
    await once(new Worker('./guest.mjs'), 'exit')
    await once(fork('./guest.mjs'), 'exit')
    const own = new (class extends net.Socket {})().connect(1, 'db.virtual.consul')
    console.log(String(await once(own, 'data')), await missed())
    own.destroy()`,
    web,
  )
  t.match(lines, [
    /^for web \| for web \| ENOTFOUND no.virtual.consul: this cluster has no service named no,/,
    /^for web \| for web \| ENOTFOUND no.virtual.consul: this cluster has no service named no,/,
    'hello web 5',
  ])
})

t.test('fake timers of the app do not reach the mesh', async t => {
  const lines = await apps.output(
    `${helpers}
    globalThis.setImmediate = () => {}
    globalThis.Date = class extends Date { static now = () => 0 }
    console.log(await got({ host: 'api.virtual.consul' }))`,
    web,
  )
  t.same(lines, ['for web'])
})

t.test('the API changes nothing in Node, and loads nothing of the agent', async t => {
  const lines = await apps.output(
    `${helpers}${grpcEcho}
    import net from 'node:net'
    import { mesh } from 'isthmus/mesh'
    const { connect } = net.Socket.prototype
    console.log(await got('http://api.virtual.consul', { agent: mesh.httpAgent }))
    await Promise.all([mesh.start({ service: 'web' }), mesh.start()])
    await mesh.ready()
    for (const host of ['api.virtual.consul', '127.0.0.1:${local['api']}', '127.0.0.1:${own['api']}'])
      console.log(await fetched('http://' + host, {}, mesh.fetch), '|', await got('http://' + host, { agent: mesh.httpAgent }))
    console.log(await (await mesh.dispatcher.request({ origin: 'http://api.virtual.consul', path: '/', method: 'GET' })).body.text())
    console.log(await fetched('http://other.virtual.consul', {}, mesh.fetch).then(text => text.slice(0, 9)), net.Socket.prototype.connect === connect)
    const { target, options } = mesh.grpc('rpc')
    console.log(await say(target, 'hi', options), await missed())
    console.log(process.report.getReport().sharedObjects.some(path => path.includes('lmdb')))
    await mesh.close()
    console.log(await got({ port: ${local['api']} }))`,
    { service: '', flags: [] },
  )
  const both = 'for web | for web'
  t.same(lines, [
    'unavailable',
    both,
    both,
    'for a stranger | for a stranger',
    'for web',
    'ENOTFOUND true',
    'hi for web 0',
    'false',
    'ECONNREFUSED',
  ])
})

t.test('an app in CommonJS has the mesh and the API', async t => {
  const text = `require('isthmus/mesh').mesh.fetch('http://api.virtual.consul').then(answer => answer.text()).then(console.log)`
  const app = await apps.start(apps.write('app.cjs', text), web)
  t.same(await app.ended(), 0, 'the app exits with 0')
  t.same(app.log(), 'for web\n', 'the call through the API is answered')
})

t.test('an app that survives an exception in a listener keeps its mesh', async t => {
  const lines = await apps.output(
    `${helpers}
    import net from 'node:net'
    process.on('uncaughtException', error => console.log(error.message))
    const socket = net.connect(${local['api']}).on('data', () => { socket.destroy(); throw new Error('thrown') })
    socket.write('GET / HTTP/1.1\\r\\nhost: api\\r\\n\\r\\n')
    console.log(await Promise.all([once(socket, 'close'), got('http://api.virtual.consul')]).then(([, text]) => text))`,
    web,
  )
  t.same(lines, ['thrown', 'for web'])
})
