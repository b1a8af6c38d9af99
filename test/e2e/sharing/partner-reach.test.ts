// What a partner's calls look like at an app behind a plain sidecar, and who may use a sidecar's upstream to a peer. With real processes.
import { once } from 'node:events'
import { createServer } from 'node:http'
import { createServer as createTcpServer, type AddressInfo, type Server } from 'node:net'
import t from 'tap'
import { networkAddress } from '../../../src/lib/net/host-network.ts'
import { freePorts } from '../../support/free-ports.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'
import { exchange, peer, registerWeb, westName, eastName } from '../../support/scenes/two-clusters.ts'

t.setTimeout(180_000)
const [east, west] = await Promise.all([ClusterProcess.startInsecure('east'), ClusterProcess.startInsecure('west')])
t.teardown(() => Promise.all([east.stop(), west.stop()]))

async function portOf(server: Server): Promise<number> {
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  return (server.address() as AddressInfo).port
}

const httpPort = await portOf(createServer(({ socket }, response) => response.end(socket.remoteAddress)))
const tcpPort = await portOf(createTcpServer(socket => socket.on('error', () => {}).once('data', () => socket.end(socket.remoteAddress!))))
const write = (entry: object) => west.api('PUT', '/v1/config', entry)
const register = (Name: string, Port: number, Proxy = {}) =>
  west.api('PUT', '/v1/agent/service/register', { Name, Port, Connect: { SidecarService: { Proxy } } })
const share = (...services: string[]) => west.cli('share', ...services, '--with', `web@${eastName}`)

const names = ['api', 'db', 'front', 'outside'] as const
const [meshPort, exitPort, flagPort, ...free] = (await freePorts(3 + 2 * names.length)) as [number, number, number, ...number[]]
const portsFrom = (first: number) => Object.fromEntries(names.map((name, at) => [name, free[first + at]!]))
const [local, partner] = [portsFrom(0), portsFrom(names.length)] as Record<(typeof names)[number], number>[]
const partnerSource = networkAddress() ?? '127.0.0.6'
const seenAt = (port: number) => until('the app answers', () => call(port, '/').then(each => each.status === 200 && each.text))

for (const Name of ['api', 'front', 'outside']) await write({ Kind: 'service-defaults', Name, Protocol: 'http' })
await write({ Kind: 'service-splitter', Name: 'front', Splits: [{ Weight: 100, Service: 'api' }] })
await write({ Kind: 'terminating-gateway', Name: 'exit', Services: [{ Name: 'outside' }] })
await west.api('PUT', '/v1/catalog/register', { Node: 'other', Address: '127.0.0.1', Service: { Service: 'outside', Port: httpPort } })
await register('api', httpPort)
await register('db', tcpPort)
await registerWeb(
  west,
  names.map(name => ({ DestinationName: name, LocalBindPort: local![name] })),
)
const allowed = { isthmus_allowed_origins: ['https://shop.example'] }
await registerWeb(
  east,
  names.map(name => ({
    DestinationName: name,
    DestinationPeer: westName,
    LocalBindPort: partner![name],
    Config: name === 'front' ? allowed : {},
  })),
)
await Promise.all([
  ...['api', 'db', 'web'].map(name => west.proxy(name, 'sidecar', '--for', name)),
  west.proxy('exit', 'gateway', '--kind', 'terminating', '--name', 'exit', '--address', `127.0.0.1:${exitPort}`),
  west.proxy('mesh', 'gateway', '--address', `127.0.0.1:${meshPort}`),
  east.proxy('web', 'sidecar', '--for', 'web'),
  peer({ east, west }),
])
await share(...names)

await t.test('a partner comes from another address than a local caller', async t => {
  for (const name of ['api', 'front', 'outside'] as const) {
    t.equal(await seenAt(local![name]), '127.0.0.1', `a local caller of ${name}`)
    t.equal(await seenAt(partner![name]), partnerSource, `a partner at ${name}, although a local connection is idle`)
    t.equal(await seenAt(local![name]), '127.0.0.1', `a local caller of ${name}, although a partner's connection is idle`)
  }
  t.equal(await until('db answers', () => exchange(partner!.db, 'x')), partnerSource, 'a TCP connection of a partner')
  t.equal(await exchange(local!.db, 'x'), '127.0.0.1', 'a TCP connection of a local caller')
})

await t.test("foreign web pages cannot use a sidecar's upstream to a peer", async t => {
  const post = async (port: number, origin: string, more = {}) =>
    (await call(port, '/', { method: 'POST', headers: { origin, ...more } })).status
  t.equal(await post(partner!.api, 'https://shop.example'), 403, 'a foreign page is refused')
  t.equal(await post(partner!.api, 'https://shop.example', { 'x-forwarded-for': '192.0.2.1' }), 403, 'also with a forwarding header')
  t.equal(await post(partner!.front, 'https://shop.example', { host: 'shop.example' }), 200, 'an allowed site passes behind its web server')
  t.equal(await post(local!.api, 'https://shop.example'), 200, 'a local upstream is not restricted')
  await east.proxy('flag', 'sidecar', '--as', 'web', '--port', '10', '--node', 'other', '--upstream', `api@${westName}:${flagPort}`)
  await seenAt(flagPort)
  t.equal(await post(flagPort, 'https://shop.example'), 403, 'the port of --upstream refuses the page too')
})

await t.test('--except denies a path in every spelling', async t => {
  await share('api', '--except', '/admin/')
  for (const path of [
    '/admin',
    '/admin/',
    '/admin/x',
    '/ADMIN',
    '//admin',
    '/%61dmin',
    '/admin;x',
    '/admin%2fx',
    '/x/../admin',
    '/admin?x',
  ])
    t.equal((await call(partner!.api, path, { method: 'POST' })).status, 403, path)
  for (const path of ['/', '/administration', '/x/admin']) t.equal((await call(partner!.api, path)).status, 200, path)
  await share('api', '--replace')
})

await t.test('an explicit source address applies to partners too', async t => {
  await write({ Kind: 'service-defaults', Name: 'db', Protocol: 'tcp', Meta: { 'isthmus-source-address': '127.0.0.1' } })
  t.ok(await until('the app sees 127.0.0.1', async () => (await exchange(partner!.db, 'x')) === '127.0.0.1'))
})

await t.test('where no source address helps, a new share is refused, and a stored one fails check', async t => {
  await register('six', tcpPort, { LocalServiceAddress: '::1' })
  t.match(await share('six'), { code: 1, stderr: /cannot tell partners from local clients, because it is at ::1/ }, 'a new share')
  await write({ Kind: 'service-defaults', Name: 'six', Meta: { 'isthmus-source-address': '127.0.0.1' } })
  t.match(await share('six'), { code: 0 }, 'the advised setting permits it')
  await register('api', httpPort, { LocalServiceAddress: '::1' })
  const isReported = async () => /app of api cannot tell partners/.test((await west.cli('check')).stdout)
  t.ok(await until('check reports the shared app', isReported))
  t.match(await west.cli('unshare', 'api', 'front', '--with', `web@${eastName}`), { code: 0 }, 'its access can still be ended')
})
