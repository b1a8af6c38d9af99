/** TCP connections to a peer as streams of a session: each is authorized and counted by itself, and other servers still get plain connections. */
import { once } from 'node:events'
import { connect, type AddressInfo } from 'node:net'
import { createServer } from 'node:tls'
import t, { type Test } from 'tap'
import { defaultCircuitLimits } from '../../../src/mesh/routing/balance-settings.ts'
import type { UpstreamResource } from '../../../src/mesh/snapshot/snapshot.ts'
import {
  converse,
  dbId,
  dbSni,
  endpointAt,
  hasEndpoint,
  metricOf,
  sidecarSelf,
  source,
  startScene,
  until,
  upstreamOf,
} from '../../support/scenes/proxy-scene.ts'
import { linkLimits } from '../../../src/proxy/link/timing.ts'
import { acceptanceLimits } from '../../../src/proxy/upstream/tcp-session.ts'
import { setLimits } from '../../support/limits.ts'
import { startRelay } from '../../support/network/relay.ts'

t.setTimeout(600_000)

const greeting = 'hello from db\n'
const unanswered = 'isthmus_proxy_unanswered_connections_total'

async function start(t: Test, more: Partial<UpstreamResource> = {}) {
  const scene = await startScene()
  t.teardown(() => scene.close())
  const way = await startRelay(t, scene.gateway.port('wan')!)
  const leadTo = (...ports: number[]) => {
    scene.east.tell('web-sidecar-proxy', [
      ['upstream', 'db?peer=west', { ...upstreamOf('db', 'tcp', dbSni, dbId), ...more }],
      ['endpoints', 'db-endpoints', { endpoints: ports.map(port => endpointAt(port)) }],
    ])
    return hasEndpoint(scene.web, ports.at(-1)!)
  }
  await leadTo(way.port)
  const port = scene.web.port('db?peer=west')!
  const echo = async () => (await converse(port, 'hi')).heard
  /** Resolves when the server has spoken first. */
  const hold = async () => {
    const socket = connect(port, '127.0.0.1').on('error', () => {})
    t.teardown(() => void socket.destroy())
    await once(socket, 'data')
    return socket
  }
  const warmUp = () => until(async () => (await echo()) !== '' && (await metricOf(scene.db, 'isthmus_proxy_mux_sessions')) >= 4)
  return { scene, way, echo, hold, warmUp, leadTo, port }
}

t.test('a burst of new connections needs no handshake, and the app sees no others', async t => {
  const { scene, way, echo, warmUp } = await start(t)
  await warmUp()
  await until(() => scene.dbApp.sockets.size === 0)
  const dials = () => metricOf(scene.web, 'isthmus_proxy_dials_total\\{upstream="db[^}]*"ok"[^}]*\\}')
  const before = await dials()
  way.server.close()
  t.strictSame(new Set(await Promise.all(Array.from({ length: 100 }, echo))), new Set([`${greeting}hi`]))
  t.equal((await dials()) - before, 100, 'each counts as a connection')
})

t.test('a pool that opens its connections at once needs no handshake for each', async t => {
  const { way, hold } = await start(t)
  await Promise.all(Array.from({ length: 30 }, hold))
  t.ok(way.answered.length <= 5, `${way.answered.length} sessions`)
})

t.test('a pool that opens its connections at once is spread over sessions if there are several instances', async t => {
  const { scene, echo, hold } = await start(t)
  const way = await startRelay(t, scene.gateway.port('wan')!)
  scene.east.tell('web-sidecar-proxy', [['endpoints', 'db-endpoints', { endpoints: [endpointAt(way.port)], instances: 3 }]])
  await hasEndpoint(scene.web, way.port)
  await echo()
  const sockets = await Promise.all(Array.from({ length: 18 }, hold))
  for (const socket of sockets) socket.end(Buffer.alloc(100_000))
  await until(() => sockets.every(({ destroyed }) => destroyed))
  t.ok(Math.max(...way.answered) < 400_000, way.answered.join())
})

for (const tcpMultiplexing of [true, false]) {
  t.test(`a half-close before the first byte reaches the app, multiplexing ${tcpMultiplexing}`, async t => {
    // Both ends of 40 handshakes share this process, which takes seconds on a busy machine.
    const { port } = await start(t, { tcpMultiplexing, connectTimeoutMs: 60_000 })
    const all = await Promise.all(Array.from({ length: 40 }, () => converse(port, '')))
    t.strictSame(new Set(all.map(({ heard, error }) => heard + error)), new Set([greeting]))
  })
}

t.test('a new intention closes the open streams of a warm session, and denies new ones before the app is dialed', async t => {
  const { scene, port, hold, warmUp } = await start(t)
  await warmUp()
  const open = await hold()
  let dialed = 0
  scene.dbApp.server.on('connection', () => (dialed += 1))
  scene.west.tell('db-sidecar-proxy', [['intentions', 'db', { sources: [source('web', 'deny', 'partner-east', 'db')] }]])
  await until(() => open.destroyed)
  t.equal((await converse(port, 'hi', false)).heard, '', 'a new connection gets no response')
  t.equal(dialed, 0, 'the app is not dialed')
  t.equal(await metricOf(scene.web, unanswered), 1, 'the caller counts it as unanswered')
})

t.test('a session that breaks before the first response is a failure, and no denial', async t => {
  const { scene, way, port, warmUp } = await start(t)
  await warmUp()
  way.loseAnswers()
  scene.dbApp.server.once('connection', () => way.cut())
  t.equal((await converse(port, 'hi', false)).heard, '', 'the connection gets no response')
  t.equal(await metricOf(scene.web, unanswered), 0, 'it is not counted as unanswered')
  await until(async () => (await metricOf(scene.web, 'isthmus_proxy_failures_total\\{[^}]*"upstream-reset"[^}]*\\}')) === 1)
})

/** Adds a distant gateway, and counts the connections of the app from when new ones take the near gateway. */
async function startWithStandby(t: Test) {
  const started = await start(t)
  const { scene, way, echo, warmUp, leadTo } = started
  await warmUp()
  const far = await startRelay(t, scene.gateway.port('wan')!, 100)
  await leadTo(way.port, far.port)
  await until(() => far.answered[0]! > 0)
  await until(async () => {
    const before = far.answered.join()
    await Promise.all([echo(), echo()])
    return far.answered.join() === before
  })
  const app = { connections: 0 }
  scene.dbApp.server.on('connection', () => (app.connections += 1))
  return { ...started, app }
}

t.test('connections that were opened into an outage move to another gateway, and reach the app once', async t => {
  const { scene, way, port, hold, app } = await startWithStandby(t)
  const restore = way.blackOut()
  const texts = ['', 'short', 'long'.repeat(200_000)]
  const [heard] = await Promise.all([Promise.all(texts.map(text => converse(port, text))), hold()])
  t.ok(heard.every((each, i) => each.heard === greeting + texts[i]! && each.error === ''))
  const closed = new Promise(resolve => way.server.close(resolve))
  restore()
  // The sessions end only after the server has read all that was held back.
  scene.east.tell('web-sidecar-proxy', [['endpoints', 'db-endpoints', { endpoints: [] }]])
  await closed
  t.equal(app.connections, 4)
})

t.test('a connection that has reached the app is not repeated when only its responses are lost', async t => {
  setLimits(t, linkLimits, { outageToleranceMs: 0 })
  const { way, port, app } = await startWithStandby(t)
  way.loseAnswers()
  t.equal((await converse(port, 'once', false)).error, 'ECONNRESET', 'the connection is reset')
  t.equal(app.connections, 1, 'the app sees it only once')
})

for (const [link, nearMs] of Object.entries({ short: Infinity, long: 0 })) {
  t.test(`over a ${link} link, a connection that has sent nothing leaves a silent instance`, async t => {
    setLimits(t, acceptanceLimits, { nearMs, lateRtts: Infinity })
    const { scene, echo, hold, warmUp } = await start(t)
    const way = await startRelay(t, scene.gateway.port('wan')!)
    scene.east.tell('web-sidecar-proxy', [['endpoints', 'db-endpoints', { endpoints: [endpointAt(way.port)], instances: 2 }]])
    await hasEndpoint(scene.web, way.port)
    await warmUp()
    await until(() => scene.dbApp.sockets.size === 0)
    let received = ''
    scene.dbApp.server.on('connection', socket => socket.on('data', bytes => (received += String(bytes))))
    // The server accepts the streams, so a fence cannot move them.
    way.loseAnswers()
    if (link === 'short') t.equal(await echo(), `${greeting}hi`, 'another session serves the connection')
    else await hold()
    t.equal(received, link === 'short' ? 'hi' : '', 'the app gets no byte twice')
  })
}

t.test('when all sessions are congested, another one is opened and gets the new connections', async t => {
  // Behind a transfer, pongs are late but the session is not silent.
  setLimits(t, linkLimits, { overdueMs: Infinity })
  const { scene, way, echo, warmUp } = await start(t)
  await warmUp()
  way.loseAnswers()
  const congested = way.answered.length
  await until(async () => (await metricOf(scene.db, 'isthmus_proxy_mux_sessions')) > congested)
  for (let i = 0; i < congested; i++) t.equal(await echo(), `${greeting}hi`)
})

for (const side of ['caller', 'server']) {
  t.test(`the connection limit of the ${side} counts streams, not sessions`, async t => {
    const { scene, echo, hold, warmUp } = await start(
      t,
      side === 'caller' ? { limits: { ...defaultCircuitLimits, maxConnections: 2 } } : {},
    )
    await warmUp()
    // One of three is reserved for the local cluster.
    const self = sidecarSelf('west', 'db', 'tcp', scene.dbApp.port, { maxInboundConnections: side === 'server' ? 3 : 0 })
    scene.west.tell(self.proxyId, [['self', self.proxyId, self]])
    await until(() => scene.dbApp.sockets.size === 0)
    const [first] = [await hold(), await hold()]
    await until(async () => (await echo()) === '')
    first.end()
    await until(async () => (await echo()) === `${greeting}hi`)
    t.pass()
  })
}

t.test('with tcp_multiplexing off, each connection has its own', async t => {
  const { way, echo } = await start(t, { tcpMultiplexing: false })
  for (let i = 0; i < 8; i += 1) t.equal(await echo(), `${greeting}hi`)
  t.equal(way.answered.length, 8)
})

const otherServers = {
  'an Envoy': {},
  'a native app': { ALPNProtocols: ['h2'] },
  'an earlier release': { ALPNCallback: ({ protocols }: { protocols: string[] }) => protocols[0] },
}
for (const [name, alpn] of Object.entries(otherServers)) {
  t.test(`a server that selects its protocol like ${name} gets plain connections, and no spare ones`, async t => {
    const { scene, echo, leadTo } = await start(t)
    const leaf = await scene.mint.leaf(scene.westRoot, { san: `URI:${dbId}` })
    let accepted = 0
    const server = createServer({ cert: leaf.certPem, key: leaf.keyPem, ...alpn }, socket => {
      accepted += 1
      socket.on('error', () => {}).once('data', bytes => socket.end(`got ${String(bytes)}`))
    })
    await once(server.listen(0, '127.0.0.1'), 'listening')
    t.teardown(() => void server.close())
    await leadTo((server.address() as AddressInfo).port)
    t.equal(await echo(), 'got hi', 'the first connection is served')
    t.equal(await echo(), 'got hi', 'the second connection is served')
    t.equal(await echo(), 'got hi', 'the third connection is served')
    t.equal(accepted, 3, 'the server gets no spare connection')
  })
}
