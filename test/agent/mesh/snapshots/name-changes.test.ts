// A sidecar's first call to a name changes its open snapshot stream, on every way to a server. If that fails, it opens the stream again.
import { once } from 'node:events'
import { connect, createServer, type AddressInfo } from 'node:net'
import t, { type Test } from 'tap'
import { startAgent } from '../../../../src/agent/agent.ts'
import { Closing } from '../../../../src/lib/closing.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { clientOnlyId } from '../../../../src/mesh/catalog/client-only.ts'
import { resolverLimits } from '../../../../src/proxy/by-name/name-resolver.ts'
import { Sidecar } from '../../../../src/proxy/sidecar.ts'
import { internalApi } from '../../../../src/wire/proxies/internal-api.ts'
import { nameLimits } from '../../../../src/wire/snapshots/name-subscriptions.ts'
import { call, until } from '../../../support/processes.ts'
import { severalServers } from '../../../support/scenes/several-servers.ts'

// A busy machine must not turn a slow answer into a missing one.
resolverLimits.timeoutMs = 60_000
const logger = silentLogger()
const closing = new Closing()
t.teardown(() => closing.close())
const cluster = closing.keep(await severalServers(), each => each.close())
const servers = [await cluster.start('s1'), await cluster.start('s2')] as const
const [first, second] = servers.map(({ url }) => Number(new URL(url).port)) as [number, number]
await until('the servers know each other', async () =>
  servers.every(({ parts }) => parts.servers.list().value.filter(each => each.nodePort > 0).length === 2),
)
const settings = {
  node_name: 'host',
  server: false,
  bind_addr: '127.0.0.1',
  data_dir: t.testdir(),
  encrypt: Buffer.alloc(32, 1).toString('base64'),
  retry_join: [`127.0.0.1:${servers[0].parts.nodes.port}`],
  ports: { http: 0, dns: -1, grpc: -1, grpc_tls: -1 },
}
const client = closing.keep(await startAgent({ settings }, { logger }), each => each.close())
const clientPort = Number(new URL(client.httpUrl).port)
await call(first, '/v1/agent/service/register', { method: 'PUT', body: { Name: 'api', Port: 9, Connect: { SidecarService: {} } } })
await until('both servers have api', async () => servers.every(({ parts }) => parts.tables.connectInstances('api').value.length > 0))

/** Sends changes of names to `namesPort`, or breaks their connections without one. Other requests go to the first server. */
async function startBalancer(t: Test, namesPort?: number): Promise<number> {
  const server = createServer(near => {
    near.on('error', () => {})
    near.once('data', (head: Buffer) => {
      const port = head.toString().startsWith(`PUT ${internalApi.names('')}`) ? namesPort : first
      if (port === undefined) return void near.destroy()
      const far = connect(port, '127.0.0.1').on('error', () => near.destroy())
      far.write(head)
      near.pipe(far).pipe(near)
      near.once('close', () => far.destroy())
    })
  })
  t.teardown(() => void server.close())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return (server.address() as AddressInfo).port
}

async function startCaller(t: Test, port: number, service: string) {
  const sidecar = new Sidecar({ proxyId: clientOnlyId(service), agent: { url: `http://127.0.0.1:${port}` }, logger, cacheDir: '' })
  t.teardown(() => sidecar.close())
  await sidecar.start()
  await sidecar.serving()
  return sidecar.resolver
}

/** The returned function counts the streams that the servers have opened since. */
function countStreams(t: Test): () => number {
  const captured = servers.map(({ parts: { snapshots } }) => t.capture(snapshots, 'stream', snapshots.stream.bind(snapshots)))
  return () => captured.reduce((sum, { calls }) => sum + calls.length, 0)
}

const ways: [name: string, portOf: (t: Test) => Promise<number>, newStreams: number][] = [
  ['at a server', async () => first, 0],
  ['at a client agent', async () => clientPort, 0],
  ['behind a load balancer', t => startBalancer(t, second), 0],
  ['if the change is lost', t => startBalancer(t), 2],
]
for (const [i, [name, portOf, newStreams]] of ways.entries()) {
  t.test(`${name}, two names are answered with ${newStreams} new streams`, async t => {
    const resolver = await startCaller(t, await portOf(t), `caller-${i}`)
    const streams = countStreams(t)
    t.match(await resolver.lookUp('absent'), { refusal: { reason: 'unknown' } }, 'an unknown name')
    t.match(await resolver.resolve('api'), { name: 'api' }, 'a service')
    t.equal(streams(), newStreams, 'new streams')
  })
}

t.test('more new names than a request has room for are all answered, and displace no upstream', async t => {
  const resolver = await startCaller(t, first, 'burst')
  const api = await resolver.resolve('api')
  const answers = await Promise.all(Array.from({ length: nameLimits.count + 50 }, (_, i) => resolver.lookUp(`absent-${i}`)))
  t.strictSame(new Set(answers.map(each => each.refusal?.reason)), new Set(['unknown']), 'each name has the answer of a server')
  t.equal(resolver.find('api'), api, 'the upstream is the same')
})

t.test('both kinds of agent refuse a malformed change, and one without the key of a stream', async t => {
  for (const port of [first, clientPort]) {
    const put = async (body: object) => (await call(port, internalApi.names(clientOnlyId('web')), { method: 'PUT', body })).status
    t.equal(await put({ key: 'guessed', add: ['api'], drop: [] }), 409, 'an unknown key')
    t.equal(await put({ key: '', add: ['a'.repeat(nameLimits.nameLength + 1)], drop: [] }), 400, 'a name that is too long')
  }
})
