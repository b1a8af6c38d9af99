// Calls to the host names of imported services, through the HTTP proxy port and from Node programs. test/transparent/dns.test.ts has captured DNS.
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { Agent, createServer } from 'node:http'
import { createServer as createHttpsServer } from 'node:https'
import type { AddressInfo, Server } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { Mint } from '../../support/mint.ts'
import { call, cliPath, start, until } from '../../support/processes.ts'
import { startTwoClusters } from '../../support/scenes/two-clusters.ts'

async function listen(server: Server): Promise<number> {
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  return (server.address() as AddressInfo).port
}

const mint = new Mint()
const root = await mint.root('west.example')
const leaf = await mint.leaf(root, { san: 'DNS:vault.west.example' })
const vault = await listen(createHttpsServer({ cert: leaf.certPem, key: leaf.keyPem }, (_, response) => response.end('secret')))
// The sidecar sends hosts outside the mesh to this proxy, so no test resolves a public name.
const outside = await listen(createServer((_, response) => response.end('public')))
const [proxyPort] = (await freePorts(1)) as [number]
const scene = await startTwoClusters()
t.teardown(() => scene.stop())
const { east, west } = scene
await west.api('PUT', '/v1/agent/service/register', { Name: 'vault', Port: vault, Connect: { SidecarService: {} } })
await west.proxy('vault', 'sidecar', '--for', 'vault')
for (const name of ['api', 'db', 'vault']) await scene.allow('job', name)
await scene.export(['api', 'db', 'vault'])
await east.api('PUT', '/v1/agent/service/register', { Name: 'job', Port: 9, Connect: { SidecarService: {} } })
const env = { ISTHMUS_HTTP_ADDR: `127.0.0.1:${east.ports.http}`, NODE_EXTRA_CA_CERTS: root.certPath, no_proxy: '', NO_PROXY: '' }
const sidecar = start(process.execPath, [cliPath, 'sidecar', '--for', 'job', '--http-proxy', `127.0.0.1:${proxyPort}`], {
  ...env,
  http_proxy: `http://127.0.0.1:${outside}`,
})
t.teardown(() => sidecar.stop())

const agent = new Agent({ keepAlive: true, maxSockets: 1 })
t.teardown(() => agent.destroy())
const get = (url: string) => call(proxyPort, url, { agent })
const importing = (...Services: object[]) => east.api('PUT', '/v1/config', { Kind: 'imported-services', Name: 'west', Services })
const all = { Name: '*', Callers: ['job'], Hosts: ['{service}.west.example'] }

async function node(args: string[], more: Record<string, string> = {}): Promise<string> {
  const running = start(process.execPath, args, { ...env, ISTHMUS_LOG_LEVEL: 'error', ...more })
  await once(running.child, 'close')
  return running.log()
}

t.test('an import applies to a connection that is open', async t => {
  await until('the host is public', async () => (await get('http://api.west.example/')).text === 'public')
  await importing(all)
  const { headers } = await until('it leads to the peer', async () => {
    const { status, text } = await get('http://api.west.example/')
    return status === 200 && text !== 'public' && (JSON.parse(text) as { headers: object })
  })
  t.match(headers, { host: 'api.west.example', 'x-forwarded-client-cert': /svc\/job/ })
  await until('vault is imported', async () => !/does not export/.test((await get('http://vault.west.example/')).text))
})

t.test('a listed host fails closed', async t => {
  t.match(await get('http://shop.west.example/'), { status: 502, text: /the peer west does not export shop/ })
  await importing({ ...all, Callers: ['web'] })
  await until('the sidecar has the change', async () => (await get('http://api.west.example/')).status !== 200)
  t.match(await get('http://api.west.example/'), { status: 403, text: /isthmus import api@west --for job/ }, 'for a refused caller')
  await importing(all)
  t.equal((await get('http://a.b.west.example/')).text, 'public', 'a pattern covers one label')
  t.equal((await call(proxyPort, '/', { headers: { host: 'api.west.example' } })).status, 400, 'a web page cannot use the port')
})

const calls = `(async () => {
  console.log((await (await fetch('http://api.west.example/')).json()).headers.host)
  console.log(await (await fetch('https://vault.west.example/')).text())
  console.log(await require('node:stream/consumers').text(require('node:net').connect(5432, 'db.west.example').end('x')))
  console.log(await require('node:dns').promises.lookup('shop.west.example').catch(({ code, message }) => code + /does not export/.test(message)))
})()`
const called = 'api.west.example\nsecret\nXbye\nENOTFOUNDtrue\n'

t.test('Node programs call imported hosts, with TLS of their own', async t => {
  t.equal(await node([cliPath, 'run', '--as', 'job', '--', process.execPath, '-e', calls]), called, 'under run')
  await east.api('PUT', '/v1/agent/service/register', { Name: 'job', ID: 'inside', Port: 9, Connect: { SidecarService: {} } })
  const file = join(east.directory, 'app.cjs')
  writeFileSync(file, `${calls}.then(() => process.send || require('node:child_process').fork(__filename))`)
  const inProcess = join(cliPath, '../in-process')
  const inside = { ISTHMUS_SERVICE: 'inside' }
  t.equal(await node(['--import', join(inProcess, 'register.js'), file], inside), called + called, 'with the mesh inside, and its child')
  const { VirtualAddress } = JSON.parse((await east.cli('resolve', 'vault.west.example', '--format', 'json')).stdout)
  const script = `const { mesh } = await import(${JSON.stringify(join(inProcess, 'mesh.js'))}); await mesh.start()
    console.log(await (await mesh.fetch('https://vault.west.example/')).text())
    console.log(await mesh.fetch('https://${VirtualAddress}/').catch(({ cause }) => cause.cert.subjectaltname)); await mesh.close()`
  writeFileSync(`${file}.mjs`, script)
  t.equal(
    await node([`${file}.mjs`], inside),
    'secret\nDNS:vault.west.example\n',
    'with mesh.fetch, which also reaches the app at its virtual address',
  )
})

t.test('a running Node program learns of a new host', async t => {
  // The name server is a closed port, so a lookup that leaves the mesh fails.
  const script = `const resolver = new dns.promises.Resolver({ tries: 1 }); resolver.setServers(['127.0.0.1:1'])
    setInterval(() => resolver.resolve4('late.example').then(([address]) => fetch('http://' + address)).then(r => r.status, e => e.code).then(String).then(console.log), 100)`
  const running = start(process.execPath, [cliPath, 'run', '--as', 'job', '--', process.execPath, '-e', script], env)
  t.teardown(() => running.stop())
  await until('the host is unknown', async () => running.log().includes('ECONNREFUSED'))
  await importing(all, { Name: 'api', Callers: [], Hosts: ['late.example'] })
  await t.resolves(until('it leads to the peer', async () => running.log().includes('200')))
})

t.test('a child gets more hosts than a variable holds', async t => {
  await importing(all, { Name: 'api', Callers: [], Hosts: Array.from({ length: 700 }, (_, i) => `${`h${i}`.padEnd(60, 'x')}.example`) })
  t.equal(await node([cliPath, 'run', '--as', 'job', '--', process.execPath, '-e', calls]), called)
  await importing(all)
})

t.test('why names the host, and TLS to an HTTP service', async t => {
  const why = async (url: string) => (await east.cli('why', 'job', url)).stdout
  t.match(await why('postgres://db.west.example:5432/shop'), /db.west.example is an imported host of db@west/)
  t.match(await why('http://shop.west.example/'), /west does not export shop/)
  t.match(await why('https://api.west.example/'), /the URL asks for TLS, but the protocol of api@west is http/)
  t.notMatch(await why('https://vault.west.example/'), /asks for TLS/)
})
