// A vendor whose sidecars have the limits of a shared process, and two customers. Real proxies and agents, in this process.
import { once } from 'node:events'
import { connect, createServer, type AddressInfo, type Socket } from 'node:net'
import t from 'tap'
import { startGateway } from '../../src/index.ts'
import { Closing } from '../../src/lib/closing.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { bufferLimits } from '../../src/proxy/io/buffer-budget.ts'
import { Sidecar } from '../../src/proxy/sidecar.ts'
import { freePorts } from '../support/free-ports.ts'
import { setLimits } from '../support/limits.ts'
import { call } from '../support/processes.ts'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { root } from '../support/test-tokens.ts'
import { eventually, until } from '../support/until.ts'

t.setTimeout(240_000)
const logger = silentLogger()
const closing = new Closing()
const keep = <T extends { close(): unknown }>(part: T) => closing.keep(part, async each => void (await each.close()))
const ports = await freePorts(20)

/** With two customers and the local cluster, each has a reserve of 4, and 12 are common. */
let maxConnections = 24
const [reserve, common] = [4, 12]

/** The app of all services. It echoes, except that a connection which begins with `!` is not read until the test says so. */
const stalled: Socket[] = []
const app = createServer(socket => {
  socket.on('error', () => {})
  socket.once('data', bytes => {
    if (bytes[0] === 33) stalled.push(socket.pause())
    else socket.pipe(socket).write(bytes)
  })
}).listen(0, '127.0.0.1')
await once(app.unref(), 'listening')

/** Starts a cluster whose service `db` calls the `db` of its partners. */
async function startCluster(datacenter: string, partners: string[]) {
  const agent = keep(await agentWithHttp({ datacenter }))
  const api = (method: string, path: string, body?: unknown) =>
    call(agent.server.port, path, { method, body, headers: { 'X-Consul-Token': root } })
  const portTo = Object.fromEntries(partners.map(name => [name, ports.pop()!]))
  const start = async () => {
    const write = (entry: object) => api('PUT', '/v1/config', entry)
    await write({ Kind: 'service-intentions', Name: 'db', Sources: partners.map(Peer => ({ Name: 'db', Peer, Action: 'allow' })) })
    await write({ Kind: 'exported-services', Name: 'default', Services: [{ Name: 'db', Consumers: partners.map(Peer => ({ Peer })) }] })
    await write({ Kind: 'service-resolver', Name: 'alias', Redirect: { Service: 'db', Peer: partners[0] } })
    await api('PUT', '/v1/agent/service/register', { Name: 'gateway', Kind: 'mesh-gateway', Address: '127.0.0.1', Port: ports.pop() })
    const Upstreams = [
      ...partners.map(DestinationPeer => ({ DestinationName: 'db', DestinationPeer, LocalBindPort: portTo[DestinationPeer] })),
      { DestinationName: 'alias', LocalBindPort: (portTo['alias'] = ports.pop()!) },
    ]
    const SidecarService = { Port: ports.pop(), Checks: [{ TTL: '1h', Status: 'passing', Name: 'up' }], Proxy: { Upstreams } }
    await api('PUT', '/v1/agent/service/register', { Name: 'db', Port: (app.address() as AddressInfo).port, Connect: { SidecarService } })
    const options = { agent: { url: agent.url }, cacheDir: '', logger }
    keep(await startGateway({ ...options, proxyId: 'gateway' }))
    const ofVendor = { shared: { maxConnections: () => maxConnections }, httpProxy: { host: '127.0.0.1', port: 0 } }
    const sidecar = keep(new Sidecar({ ...options, proxyId: 'db-sidecar-proxy', ...(datacenter === 'vendor' && ofVendor) }))
    await sidecar.start()
    return sidecar
  }
  return { api, portTo, start }
}

// A process has one buffer account for each peer name, so the customers in this one must not use the same name for the vendor.
const [vendor, acme, globex] = [
  await startCluster('vendor', ['acme', 'globex']),
  await startCluster('acme', ['vendor']),
  await startCluster('globex', ['supplier']),
]
t.teardown(() => closing.close())
for (const [PeerName, customer] of Object.entries({ acme, globex })) {
  const { PeeringToken } = (await vendor.api('POST', '/v1/peering/token', { PeerName })).json as { PeeringToken: string }
  await customer.api('POST', '/v1/peering/establish', { PeerName: customer === acme ? 'vendor' : 'supplier', PeeringToken })
}
const [sidecar] = await Promise.all([vendor.start(), acme.start(), globex.start()])

const open: Socket[] = []
function closeAll(): void {
  for (const socket of open.splice(0)) socket.destroy()
}

/** Opens a connection, and keeps it if the app answers. */
function opens(port: number, first = 'ping'): Promise<boolean> {
  const socket = connect(port, '127.0.0.1').on('error', () => {})
  open.push(socket)
  socket.write(first)
  return new Promise(resolve => socket.on('data', bytes => String(bytes).endsWith('g') && resolve(true)).on('close', () => resolve(false)))
}

/** Opens connections until `wanted` are open, and then tries a few more. Returns how many are open. */
async function fill(port: number, wanted: number, first?: string): Promise<number> {
  let count = 0
  await eventually(async () => (count += Number(await opens(port, first))) === wanted)
  for (let i = 0; i < 3; i++) count += Number(await opens(port, first))
  return count
}

async function shows(pattern: RegExp, refuse: () => Promise<unknown>) {
  return until(`a problem matches ${pattern}`, async () => {
    await refuse()
    const { Problems } = (await vendor.api('GET', '/v1/isthmus/traffic')).json as { Problems: { Text: string }[] }
    return Problems.find(each => pattern.test(each.Text))
  })
}

await t.test("calls to one customer leave the other one's reserve", async t => {
  t.teardown(closeAll)
  t.equal(await fill(vendor.portTo['acme']!, reserve + common), reserve + common, 'acme gets its reserve and the common half')
  t.notOk(await opens(vendor.portTo['alias']!), 'also under another name')
  const proxyPort = sidecar.port('http proxy')!
  const byName = await call(proxyPort, 'http://db.virtual.acme.consul/')
  t.match(byName, { status: 503, text: /overflow/ }, 'and through the HTTP proxy port')
  const problem = await shows(/24 outbound connections in calls with acme\./, () => opens(vendor.portTo['acme']!))
  t.match(problem, { Kind: 'limit-reached', Severity: 'critical', Peer: 'acme', Advice: /--max-connections/ }, 'the vendor is told')
  t.equal(await fill(vendor.portTo['globex']!, reserve), reserve, 'globex gets its reserve')
})

await t.test("calls from one customer leave the other one's reserve", async t => {
  t.teardown(closeAll)
  t.equal(await fill(acme.portTo['vendor']!, reserve + common), reserve + common, 'acme gets its reserve and the common half')
  t.ok(await shows(/24 inbound connections in calls with acme\./, () => opens(acme.portTo['vendor']!)), 'the vendor is told')
  t.equal(await fill(globex.portTo['supplier']!, reserve), reserve, 'globex gets its reserve')
  maxConnections = 200
  t.ok(await opens(acme.portTo['vendor']!), 'a higher limit applies at once')
})

await t.test('uploads to a stalled app wait, and those of another customer pass', async t => {
  t.teardown(closeAll)
  // This exceeds what the kernel buffers.
  const upload = Buffer.alloc(24 * 1024 * 1024, '!')
  const senders = Array.from({ length: 6 }, () => connect(acme.portTo['vendor']!, '127.0.0.1').on('error', () => {}))
  open.push(...senders)
  for (const sender of senders) sender.write('!')
  await eventually(() => stalled.length === senders.length)
  // Connections that are being opened or closed count towards the budget, so a small one could refuse the senders.
  setLimits(t, bufferLimits, { budgetBytes: 2 * 1024 * 1024, hardFactor: Infinity })
  for (const sender of senders) sender.write(upload)
  t.ok(await shows(/db .* budget of 2 MiB .* in calls with acme\./, async () => {}), 'the vendor is told')
  t.ok(await opens(globex.portTo['supplier']!, `${'x'.repeat(4_000_000)}ping`), 'globex transfers as before')
  let received = 0
  for (const socket of stalled) socket.on('data', bytes => (received += bytes.length)).resume()
  await eventually(() => received === senders.length * upload.length)
  t.pass('the uploads complete when the app reads again')
})
