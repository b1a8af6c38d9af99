/** TCP connections within a cluster share sessions, and still reach another instance when theirs has vanished. */
import { once } from 'node:events'
import { connect, type AddressInfo } from 'node:net'
import { createServer } from 'node:tls'
import t, { type Test } from 'tap'
import { silentLogger } from '../../../src/lib/log.ts'
import type { Self, UpstreamResource } from '../../../src/mesh/snapshot/snapshot.ts'
import { internalSni } from '../../../src/mesh/names/sni.ts'
import { linkLimits } from '../../../src/proxy/link/timing.ts'
import {
  converse,
  dbId,
  endpointAt,
  hasEndpoint,
  sidecarSelf,
  source,
  startScene,
  startTcpApp,
  until,
  upstreamOf,
  westDomain,
  westResources,
} from '../../support/scenes/proxy-scene.ts'
import { setLimits } from '../../support/limits.ts'
import { startRelay } from '../../support/network/relay.ts'
import { startSidecar } from '../../support/sidecars.ts'

t.setTimeout(600_000)
const scene = await startScene()
t.teardown(() => scene.close())

const allowed = source('job', 'allow', undefined, 'db')
let started = 0

async function startProxy(t: Test, self: Self, more: Parameters<typeof scene.west.tell>[1] = []) {
  const proxyId = `proxy-${++started}`
  scene.west.tell(proxyId, [...westResources({ ...self, proxyId }, scene, [allowed]), ...more])
  const sidecar = await startSidecar({
    proxyId,
    agent: { url: scene.west.url },
    admin: { host: '127.0.0.1', port: 0 },
    logger: silentLogger(),
  })
  t.teardown(() => sidecar.close())
  await sidecar.ready()
  return { sidecar, tell: (resources: typeof more) => scene.west.tell(proxyId, resources) }
}

/** An instance whose app greets with `name`, behind a relay. */
async function startInstance(t: Test, name: string, more: Partial<Self> = {}) {
  const app = await startTcpApp(name)
  t.teardown(() => app.close())
  const proxy = await startProxy(t, sidecarSelf('west', 'db', 'tcp', app.port, more))
  const way = await startRelay(t, proxy.sidecar.port('public')!)
  const received: string[] = []
  app.server.on('connection', socket => socket.on('data', bytes => received.push(String(bytes))))
  return { ...proxy, app, way, received }
}

async function startCaller(t: Test, ports: number[], more: Partial<UpstreamResource> = {}) {
  const upstream = { ...upstreamOf('db', 'tcp', internalSni('db', 'west', westDomain), dbId), peer: '', ...more }
  const { sidecar, tell } = await startProxy(t, sidecarSelf('west', 'job', 'tcp', 1), [
    ['upstream', 'db', upstream],
    ['endpoints', 'db-endpoints', { endpoints: ports.map(port => endpointAt(port)) }],
  ])
  const port = sidecar.port('db')!
  const hold = async () => {
    const socket = connect(port, '127.0.0.1').on('error', () => {})
    t.teardown(() => void socket.destroy())
    await once(socket, 'data')
    return socket
  }
  const leadTo = (...next: number[]) => {
    tell([['endpoints', 'db-endpoints', { endpoints: next.map(each => endpointAt(each)) }]])
    return hasEndpoint(sidecar, next.at(-1)!)
  }
  const echo = async (text = '!') => (await converse(port, text)).heard
  const echoes = async (count: number) => {
    const heard: string[] = []
    while (heard.length < count) heard.push(await echo())
    return heard.sort().join('')
  }
  return { tell, port, hold, leadTo, echo, echoes }
}

t.test('short connections need no handshake, and take turns among the instances', async t => {
  const [a, b] = [await startInstance(t, 'a'), await startInstance(t, 'b')]
  const caller = await startCaller(t, [a.way.port, b.way.port])
  await caller.echoes(2)
  for (const { way } of [a, b]) way.server.close()
  t.equal(await caller.echoes(20), 'a!'.repeat(10) + 'b!'.repeat(10))
})

t.test('a new intention closes the open connections, and denies new ones', async t => {
  const a = await startInstance(t, 'a')
  const caller = await startCaller(t, [a.way.port])
  await caller.echo()
  const open = await caller.hold()
  a.tell([['intentions', 'db', { sources: [{ ...allowed, action: 'deny' }] }]])
  await until(() => open.destroyed)
  t.equal(await caller.echo('denied'), '', 'the caller hears nothing')
  t.notMatch(a.received.join(), 'denied', 'the app gets nothing')
})

t.test('a connection to a host that has vanished goes to another instance', async t => {
  const [a, b] = [await startInstance(t, 'a'), await startInstance(t, 'b')]
  const caller = await startCaller(t, [a.way.port], { connectTimeoutMs: 3000 })
  await until(async () => (await caller.echo()) === 'a!')
  await caller.leadTo(a.way.port, b.way.port)
  a.way.loseAnswers()
  a.way.server.close()
  t.strictSame([await caller.echo('1'), await caller.echo('2')], ['b1', 'b2'], 'both connections succeed')
  t.strictSame(a.received, ['!'], 'the app of the silent instance gets none of their bytes')
})

t.test('an open connection outlasts an outage that would end requests, also while its instance is critical', async t => {
  const a = await startInstance(t, 'a')
  const caller = await startCaller(t, [a.way.port])
  const open = await caller.hold()
  setLimits(t, linkLimits, { outageToleranceMs: 0, stalledAfterMs: 0 })
  const restore = a.way.blackOut()
  const refused = caller.echo()
  caller.tell([['endpoints', 'db-endpoints', { endpoints: [endpointAt(a.way.port, false)] }]])
  t.equal(await refused, '', 'a new connection fails meanwhile')
  restore()
  open.write('still here')
  await until(() => open.destroyed || a.received.includes('still here'))
  t.notOk(open.destroyed, 'the open one continues')
})

t.test('a connection whose session breaks before it is accepted is repeated', async t => {
  const a = await startInstance(t, 'a')
  const caller = await startCaller(t, [a.way.port], { connectTimeoutMs: 60_000 })
  await caller.echo()
  a.way.loseAnswers()
  const reached = once(a.app.server, 'connection')
  const heard = caller.echo('once')
  await reached
  a.way.cut()
  t.equal(await heard, 'aonce', 'the connection succeeds')
  t.strictSame(a.received, ['!', 'once'], 'the app gets its bytes once')
})

t.test('an instance at its connection limit passes connections on to another', async t => {
  const [a, b] = [await startInstance(t, 'a', { maxInboundConnections: 2, inboundPeers: [] }), await startInstance(t, 'b')]
  const caller = await startCaller(t, [a.way.port])
  await caller.hold()
  await caller.hold()
  await caller.leadTo(a.way.port, b.way.port)
  t.equal(await caller.echoes(6), 'b!'.repeat(6))
})

t.test('the last words of an app that closes at once arrive, and an app that is down is a reset', async t => {
  const a = await startInstance(t, 'a')
  const caller = await startCaller(t, [a.way.port])
  await caller.echo()
  a.app.server.removeAllListeners('connection').on('connection', socket => socket.on('error', () => {}).end('too many clients'))
  t.equal(await caller.echo(''), 'too many clients')
  a.app.close()
  t.has(await converse(caller.port, '', false), { heard: '', error: 'ECONNRESET' })
})

for (const [name, alpn] of Object.entries({ 'an Envoy': {}, 'a native app': { ALPNProtocols: ['h2'] } })) {
  t.test(`${name} gets its share as plain connections, while the other instances keep their sessions`, async t => {
    const a = await startInstance(t, 'a')
    const leaf = await scene.mint.leaf(scene.westRoot, { san: `URI:${dbId}` })
    const server = createServer({ cert: leaf.certPem, key: leaf.keyPem, ...alpn }, socket =>
      socket.on('error', () => {}).once('data', bytes => socket.end(`o${String(bytes)}`)),
    )
    await once(server.listen(0, '127.0.0.1'), 'listening')
    t.teardown(() => void server.close())
    const caller = await startCaller(t, [a.way.port, (server.address() as AddressInfo).port])
    await caller.echoes(2)
    a.way.server.close()
    t.equal(await caller.echoes(10), 'a!'.repeat(5) + 'o!'.repeat(5))
  })
}

t.test('with tcp_multiplexing off, each connection has its own', async t => {
  const a = await startInstance(t, 'a')
  const caller = await startCaller(t, [a.way.port], { tcpMultiplexing: false })
  t.equal(await caller.echoes(4), 'a!'.repeat(4))
  t.equal(a.way.answered.length, 4)
})
