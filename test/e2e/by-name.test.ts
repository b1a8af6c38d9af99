// Calls to a peer by name, without listed upstreams: `isthmus run --as`, the HTTP proxy port, and the mesh inside an app.
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { Agent, createServer } from 'node:http'
import { connect as connectHttp2, createServer as createHttp2Server } from 'node:http2'
import { connect, createServer as createTcpServer, type AddressInfo, type Server } from 'node:net'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { call, cliPath, start, until, type Call } from '../support/processes.ts'
import { exchange, startTwoClusters } from '../support/scenes/two-clusters.ts'

const [proxyPort, localPort, closedPort] = (await freePorts(3)) as [number, number, number]
const scene = await startTwoClusters()
const { east, west } = scene
t.teardown(() => scene.stop())

async function listen(server: Server): Promise<number> {
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  return (server.address() as AddressInfo).port
}

const outside = await listen(createServer(({ url, headers }, response) => response.end(`${url} ${headers['proxy-authorization']}`)))
let lastAuthority = ''
const http2App = createHttp2Server((request, response) => response.end(`http2 ${request.url}`))
const http2Port = await listen(http2App.on('request', request => (lastAuthority = request.authority)))
await west.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'h2', Protocol: 'http2' })
for (const [Name, Port] of Object.entries({ plain: scene.apiApp.port, h2: http2Port })) {
  await west.api('PUT', '/v1/agent/service/register', { Name, Port, Connect: { SidecarService: {} } })
  await west.proxy(Name, 'sidecar', '--for', Name)
}
for (const name of ['api', 'db', 'plain', 'h2']) await scene.allow('job', name)
await east.api('PUT', '/v1/agent/service/register', { Name: 'job', Port: 9, Connect: { SidecarService: {} } })
const flags = ['--http-proxy', `127.0.0.1:${proxyPort}`, '--upstream', `db@west:${localPort}`, '--cache-dir', join(east.directory, 'job')]
const startJob = () => east.proxy('job', 'sidecar', '--for', 'job', ...flags)
const firstJob = await startJob()

const get = (url: string, options?: Call) => call(proxyPort, url, options)
const raw = (sent: string) => text(connect({ port: proxyPort, host: '127.0.0.1', allowHalfOpen: true }).end(sent))
const subscribed = async () =>
  ((await call(east.adminPort('job'), '/plan')).json as { upstreams: { name: string }[] }).upstreams.map(each => each.name)

async function node(args: string[], env: Record<string, string> = {}) {
  const running = start(process.execPath, args, { ISTHMUS_HTTP_ADDR: `127.0.0.1:${east.ports.http}`, ...env })
  const [code] = await once(running.child, 'close')
  return { code, output: running.log() }
}
const runAs = (more: string[], script: string, env?: Record<string, string>) =>
  node([cliPath, 'run', '--as', ...more, '--', process.execPath, '-e', script], env)

t.test('a sidecar subscribes at the first request, which keeps its body', async t => {
  t.strictSame(await subscribed(), [])
  const body = { text: 'x'.repeat(300_000) }
  const { json } = await get('http://API.virtual.west.consul/orders?a=1', { method: 'POST', body })
  t.match(json, { url: '/orders?a=1', body: JSON.stringify(body), headers: { 'x-forwarded-client-cert': /svc\/job/ } })
  t.strictSame(await subscribed(), ['api?peer=west'])
})

t.test('a name that cannot be called fails with the reason', async t => {
  const reasons = {
    'plain.virtual.west.consul': /the peer west does not export plain.*isthmus why job http:\/\/plain.virtual.west.consul/,
    'api.virtual.north.consul': /no peer named north/,
    'api.virtual.consul': /no service named api.*is api.virtual.west.consul/,
    'api.virtual.team.ap.consul': /the partition team does not export api/,
    [`${'a'.repeat(400)}.virtual.consul`]: /too long/,
  }
  for (const [host, reason] of Object.entries(reasons)) {
    t.match(await get(`http://${host}/`), { status: 502, text: reason })
    t.match(await raw(`CONNECT ${host}:80 HTTP/1.1\r\n\r\n`), reason)
  }
})

t.test('and is in the access log', async t => {
  await east.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', AccessLogs: { Enabled: true } })
  t.teardown(() => east.api('DELETE', '/v1/config/proxy-defaults/global'))
  const lineWith = (part: string) =>
    firstJob
      .log()
      .split('\n')
      .find(line => line.includes(`"destination":"plain@west",${part}`))
  const request = await until('the request', () => get('http://plain.virtual.west.consul/a').then(() => lineWith('"method":"GET"')))
  t.match(JSON.parse(request), { caller: 'job', path: '/a', response_code: 502, reason: 'no-route' })
  await raw('CONNECT plain.virtual.west.consul:80 HTTP/1.1\r\n\r\n')
  t.match(JSON.parse(await until('the connection', async () => lineWith('"method":null'))), { reason: 'no-route' })
})

t.test('services that are exported later can be called, each request of a connection by its own host', async t => {
  await scene.export(['api', 'db', 'plain', 'h2'])
  for (const name of ['plain', 'h2']) await until(name, async () => (await get(`http://${name}.virtual.west.consul/`)).status === 200)
  const hosts = [
    'plain.virtual.west.consul',
    'none.virtual.consul',
    `127.0.0.1:${outside}`,
    'h2.virtual.west.consul',
    'api.virtual.west.peer.consul:8080',
  ]
  const said = await raw(
    hosts.map((host, i) => `GET http://${host}/${i} HTTP/1.1\r\nHost: ${host}\r\nProxy-Authorization: x\r\n\r\n`).join(''),
  )
  t.match(said, /"url":"\/0".*no service named none.*\/2 undefined.*http2 \/3.*"url":"\/4"/s)
})

t.test('CONNECT and local ports carry every protocol', async t => {
  t.equal(await raw('CONNECT db.virtual.west.consul:5432 HTTP/1.0\r\n\r\nearly'), 'HTTP/1.1 200 Connection established\r\n\r\nEARLYbye')
  t.equal(await exchange(localPort, 'x'), 'Xbye')
  for (const host of ['api.virtual.west.consul:80', `127.0.0.1:${outside}`])
    t.match(await raw(`CONNECT ${host} HTTP/1.1\r\n\r\nGET /in HTTP/1.1\r\nHost: a\r\n\r\n`), /established.*200 OK.*\/in/s)
  const reused = connect(proxyPort, '127.0.0.1')
  reused.write('HEAD http://api.virtual.west.consul/ HTTP/1.1\r\nHost: a\r\n\r\n')
  await once(reused, 'readable')
  t.match(await text(reused.end('CONNECT db.virtual.west.consul:1 HTTP/1.1\r\n\r\nlate')), /200 OK.*established.*LATEbye$/s)
  const socket = connect(proxyPort, '127.0.0.1')
  socket.write('CONNECT h2.virtual.west.consul:80 HTTP/1.1\r\n\r\n')
  await once(socket, 'data')
  const session = connectHttp2('http://h2', { createConnection: () => socket })
  t.teardown(() => session.destroy())
  t.equal(await text(session.request({ ':path': '/two' })), 'http2 /two')
})

const addressOf = async (service: string): Promise<string> =>
  JSON.parse((await east.cli('resolve', `${service}.virtual.west.consul`, '--format', 'json')).stdout).VirtualAddress

t.test('a virtual address leads to its service, in every notation', async t => {
  const [api, db] = [await addressOf('api'), await addressOf('db')]
  for (const host of [`${api}:8080`, api.replace('.0.0.', '.'), `[::ffff:${api}]`])
    t.match((await get(`http://${host}/a`)).json, { url: '/a', headers: { 'x-forwarded-client-cert': /svc\/job/ } }, host)
  t.equal(await raw(`CONNECT ${db}:5432 HTTP/1.0\r\n\r\nx`), 'HTTP/1.1 200 Connection established\r\n\r\nXbye')
  t.equal((await get('/', { headers: { host: api } })).status, 400, 'a request in origin-form, as from a web page, is refused')
})

t.test('the proxy port refuses what it must not pass on', async t => {
  t.match(await get('/', { headers: { host: `127.0.0.1:${outside}` } }), { status: 400, text: /this is an HTTP proxy/ })
  t.equal((await get(`https://127.0.0.1:${outside}/`)).status, 502, 'an https URL does not leave in plain text')
  t.equal((await get(`http://127.0.0.1:${proxyPort}/`)).status, 400, 'no loop')
  t.match(await get(`http://127.0.0.1:${closedPort}/`), { status: 502, text: /ECONNREFUSED/ })
  t.match(await raw('CONNECT db HTTP/1.1\r\n\r\n'), /^HTTP\/1.1 400/)
  t.match(await east.cli('sidecar', '--for', 'job', '--http-proxy', '0.0.0.0:0'), { code: 1, stderr: /loopback/ })
  let open = 0
  const silent = createTcpServer(
    socket =>
      void socket
        .on('error', () => {})
        .on('close', () => (open -= 1))
        .resume(),
  ).on('connection', () => (open += 1))
  await once(silent.listen(0, '127.0.0.1').unref(), 'listening')
  const at = `127.0.0.1:${(silent.address() as AddressInfo).port}`
  for (const line of [`CONNECT ${at}`, `GET http://${at}/`])
    connect(proxyPort, '127.0.0.1')
      .on('error', () => {})
      .unref()
      .write(`${line} HTTP/1.1\r\nHost: ${at}\r\n\r\n`)
  await until('a tunnel and a request are open', async () => open === 2)
  await east.api('PUT', '/v1/config', { Kind: 'mesh', TransparentProxy: { MeshDestinationsOnly: true } })
  await until('both are closed', async () => open === 0)
  await until('refused', async () => (await get(`http://127.0.0.1:${outside}/`)).status === 403)
  t.match(await raw(`CONNECT 127.0.0.1:${outside} HTTP/1.1\r\n\r\n`), /403.*MeshDestinationsOnly/s)
  await east.api('DELETE', '/v1/config/mesh/mesh')
})

t.test('wrong names neither displace nor disturb an upstream that is in use', async t => {
  const agent = new Agent({ keepAlive: true, maxSockets: 100 })
  t.teardown(() => agent.destroy())
  const urls = Array.from({ length: 1500 }, (_, i) =>
    i % 100 === 0 ? 'http://api.virtual.west.consul/' : `http://no-${i}.virtual.consul/`,
  )
  const statuses = await Promise.all(urls.map(async url => (await get(url, { agent, timeoutMs: 120_000 })).status))
  t.strictSame(
    statuses,
    urls.map(url => (url.includes('no-') ? 502 : 200)),
  )
  t.strictSame(
    await subscribed(),
    ['api', 'db', 'h2', 'plain'].map(name => `${name}?peer=west`),
  )
})

const calls = `(async () => {
  const { text } = require('node:stream/consumers')
  console.log((await fetch('http://api.virtual.west.consul/', { method: 'POST', body: 'a' })).status)
  console.log(await text(require('node:net').connect(5432, 'db.virtual.west.consul').end('x')).catch(() => ''))
  console.log(await fetch('http://none.virtual.west.consul/').catch(({ cause }) => cause.code + ' ' + cause.message.split(';')[0]))
})()`
const called = '200\nXbye\nENOTFOUND none.virtual.west.consul: the peer west does not export none to this cluster\n'

t.test('run --as passes output and exit code through, and registers nothing', async t => {
  const index = async () => (await east.api('GET', '/v1/catalog/services')).headers['x-consul-index']
  const before = await index()
  t.strictSame(await runAs(['job'], `${calls}; process.exitCode = 7`), { code: 7, output: called })
  const script = `require('node:net').connect(process.env.DB_WEST_PORT, '127.0.0.1').end('y').pipe(process.stdout)`
  t.strictSame(await runAs(['job', '--upstream', 'db.virtual.west.consul'], script), { code: 0, output: 'Ybye' })
  t.match(await runAs(['job', '--upstream', 'none@west'], ''), { code: 1, output: /does not export none/ })
  t.equal((await runAs(['job'], `process.kill(process.pid, 'SIGINT')`)).code, null, 'it ends by SIGINT, too')
  t.match(await runAs(['*'], ''), { code: 1, output: /not the name of a local service/ })
  t.equal(await index(), before)
})

t.test('run --as sends other hosts to the former proxy', async t => {
  const script = `require('node:http').get(process.env.http_proxy, { path: 'http://other.invalid/a' }, r => r.pipe(process.stdout)); console.log(process.env.no_proxy)`
  const { output } = await runAs(['job'], script, { http_proxy: `http://u:p@127.0.0.1:${outside}`, no_proxy: '.consul,corp', NO_PROXY: '' })
  t.equal(output, '.service.consul,.node.consul,.query.consul,corp,localhost,127.0.0.1,::1\nhttp://other.invalid/a Basic dTpw')
})

// The former proxy is on loopback, and answers every request. So a wrong sidecar would get 200 there, and send nothing to the network.
t.test('run --as refuses an unassigned virtual address, and does not ask the former proxy', async t => {
  const script = `require('node:http').get(process.env.http_proxy, { path: 'http://240.9.9.9/' }, r => r.pipe(process.stdout).write(r.statusCode + ' '))`
  const { output } = await runAs(['job'], script, { http_proxy: `http://127.0.0.1:${outside}`, no_proxy: '', NO_PROXY: '' })
  t.match(output, /^502 isthmus: 240.9.9.9 is not the virtual address of a service/)
})

t.test('an app with the mesh inside calls by name, and so does its child', async t => {
  await east.api('PUT', '/v1/agent/service/register', { Name: 'job', ID: 'inside', Port: 9, Connect: { SidecarService: {} } })
  const file = join(east.directory, 'app.cjs')
  writeFileSync(file, `${calls}.then(() => process.send || require('node:child_process').fork(__filename))`)
  const env = { ISTHMUS_SERVICE: 'inside', ISTHMUS_LOG_LEVEL: 'error' }
  t.strictSame(await node(['--import', join(cliPath, '../in-process/register.js'), file], env), { code: 0, output: called + called })
})

t.test('Node programs call virtual addresses, under run --as and with the mesh inside', async t => {
  const script = `(async () => {
    console.log((await fetch('http://${await addressOf('api')}/')).status)
    console.log(await require('node:stream/consumers').text(require('node:net').connect(5432, '${await addressOf('db')}').end('x')))
    require('node:net').connect(80, '240.9.9.9').on('error', ({ message }) => console.log(message.split(';')[0]))
  })()`
  const expected = { code: 0, output: '200\nXbye\n240.9.9.9 is not the virtual address of a service\n' }
  t.strictSame(await runAs(['job'], script), expected)
  const env = { ISTHMUS_SERVICE: 'inside', ISTHMUS_LOG_LEVEL: 'error' }
  t.strictSame(await node(['--import', join(cliPath, '../in-process/register.js'), '-e', script], env), expected)
})

t.test('load calls a service as a caller that has no port', async t => {
  const load = (...args: string[]) => node([cliPath, 'load', '--duration', '200ms', '--connections', '2', ...args])
  const elsewhere = { ISTHMUS_HTTP_ADDR: `127.0.0.1:${closedPort}` }
  const args = ['load', 'api@west/orders', '--as', 'job', '--duration', '200ms', '--http-addr', `127.0.0.1:${east.ports.http}`]
  t.match(await node([cliPath, ...args], elsewhere), { code: 0, output: /^statuses +200: \d+$/m }, "its sidecar gets the command's agent")
  t.match(
    await load('http://api.virtual.west.consul/orders', '--as', 'job'),
    { code: 0, output: /^statuses +200: \d+$/m },
    'by its mesh name',
  )
  t.match(await load('h2@west', '--as', 'job'), { code: 0, output: /of HTTP\/2 /m }, "with the service's protocol")
  await load('http://h2.virtual.west.consul/', '--as', 'job')
  t.equal(lastAuthority, 'h2.virtual.west.consul', 'the app gets the host of the URL')
  t.match(await load('api@west', '--as', 'stranger'), { code: 1, output: /requests failed \(403: \d+\).*RBAC: access denied/ })
  t.match(await load('api@west', '--as', '*'), { code: 1, output: /not the name of a local service.*No request was sent/s })
  t.match(await east.cli('load', 'db@west', '--as', 'job'), { code: 1, stderr: /db@west is a tcp service/ })
  t.match(await east.cli('load', 'h2@west'), { code: 1, stderr: /no port on this host.*add --as CALLER/s })
})

t.test('why explains a URL, also for a caller that is not registered', async t => {
  const steps = async (...args: string[]) =>
    JSON.parse((await east.cli('why', ...args, '--format', 'json')).stdout).Steps as { State: string }[]
  const failed = async (...args: string[]) => (await steps(...args)).filter(each => each.State === 'failed')
  t.strictSame(await failed('job', 'POST', 'http://api.virtual.west.consul/orders'), [])
  t.strictSame(await failed('unregistered', 'postgres://me@db.virtual.west.consul:5432/shop'), [])
  t.match(await failed('job', 'http://none.virtual.west.consul'), [{ Step: 'import' }])
  t.match(await east.cli('why', 'job', `http://${await addressOf('api')}/`), { code: 0, stdout: /^job -> api@west/ })
  t.match(await east.cli('why', 'job', 'http://240.9.9.9/'), { code: 1, stderr: /not the virtual address of a service/ })
})

t.test('used names survive a restart of the sidecar without its agent', async t => {
  await east.killAgent()
  await east.proxies.get('job')!.stop('SIGKILL')
  await startJob()
  t.equal((await get('http://api.virtual.west.consul/')).status, 200)
  t.equal(await exchange(localPort, 'x'), 'Xbye')
  t.match(await get('http://new.virtual.west.consul/'), { status: 503, text: /needs the control plane/ })
  await east.restartAgent()
  t.equal((await get('http://new.virtual.west.consul/')).status, 502)
})

t.test('a deny holds on every path', async t => {
  for (const name of ['api', 'db', 'plain']) await scene.allow('other', name)
  await until('http', async () => (await get('http://api.virtual.west.consul/')).text === 'RBAC: access denied')
  await until('tcp', async () =>
    /closed the connection without a response: west withdrew the share/.test((await get('http://plain.virtual.west.consul/')).text),
  )
  await until('a local port', async () => (await exchange(localPort, 'x').catch(() => '')) === '')
  t.match(await raw('CONNECT api.virtual.west.consul:80 HTTP/1.1\r\n\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\n'), /403 Forbidden/)
  const { output } = await runAs(['job'], calls)
  t.match(output, /^403\n/)
  t.notMatch(output, /Xbye/)
  const waiting = await runAs(['job'], `require('node:net').connect(1, 'db.virtual.west.consul').on('error', () => {}).resume()`)
  t.match(waiting.output, /db@west closed the connection without a response/)
})
