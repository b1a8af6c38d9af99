/** Calls to a peer through relays with delays and outages: what survives, which gateway and connection is used, and when no handshake is needed. */
import { once } from 'node:events'
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import { createServer as createHttp2Server } from 'node:http2'
import type { AddressInfo, Server, Socket } from 'node:net'
import { text } from 'node:stream/consumers'
import { setTimeout as delay } from 'node:timers/promises'
import t, { type Test } from 'tap'
import { systemClock } from '../../../src/lib/clock.ts'
import { defaultBalance } from '../../../src/mesh/routing/balance-settings.ts'
import type { UpstreamResource } from '../../../src/mesh/snapshot/snapshot.ts'
import { linkLimits } from '../../../src/proxy/link/timing.ts'
import { windowBudget } from '../../../src/proxy/link/stream-window.ts'
import { GatewayConnections } from '../../../src/proxy/upstream/gateway-connections.ts'
import { poolLimits } from '../../../src/proxy/upstream/pool-limits.ts'
import { setLimits } from '../../support/limits.ts'
import {
  apiId,
  apiSni,
  call,
  endpointAt,
  hasEndpoint,
  metricOf,
  sidecarSelf,
  startScene,
  until,
  upstreamOf,
} from '../../support/scenes/proxy-scene.ts'
import { startRelay, type Relay } from '../../support/network/relay.ts'
import { ask, openSession } from '../http2/scene.ts'

t.setTimeout(900_000)

const sum = (numbers: number[]) => numbers.reduce((a, b) => a + b, 0)

/** One gateway address for each delay. The first request to `/held` waits in `held`; `/N` is answered with N bytes. */
async function start(t: Test, protocol: string, delaysMs: number[], more: Partial<UpstreamResource> = {}) {
  const scene = await startScene()
  t.teardown(() => scene.close())
  const held: ServerResponse[] = []
  const echoed: string[] = []
  const serve = (request: IncomingMessage, response: ServerResponse) => {
    if (request.url!.startsWith('/echo')) {
      echoed.push(request.url!)
      void text(request).then(body => response.end(body))
    } else if (request.resume().url !== '/held') response.end('x'.repeat(Number(request.url!.slice(1))))
    else if (held.push(response) > 1) response.end('repeated')
  }
  const app: Server = protocol === 'http2' ? createHttp2Server({ maxSessionMemory: 100 }, serve as never) : createServer(serve)
  app.on('connection', (socket: Socket) => socket.unref())
  await once(app.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => void app.close())
  const appPort = (app.address() as AddressInfo).port
  scene.west.tell('api-sidecar-proxy', [['self', 'api-sidecar-proxy', sidecarSelf('west', 'api', protocol, appPort)]])
  await until(() => JSON.stringify(scene.api.status.plan()).includes(String(appPort)))
  const ways = await Promise.all(delaysMs.map(ms => startRelay(t, scene.gateway.port('wan')!, ms)))
  const tellWays = (listed: Relay[]) =>
    scene.east.tell('web-sidecar-proxy', [
      [
        'upstream',
        'api?peer=west',
        { ...upstreamOf('api', protocol, apiSni, apiId), connectTimeoutMs: 600_000, requestTimeoutMs: 0, ...more },
      ],
      ['endpoints', 'api-endpoints', { endpoints: listed.map(({ port }) => endpointAt(port)) }],
    ])
  tellWays(ways)
  await hasEndpoint(scene.web, ways[0]!.port)
  await until(() => scene.web.port('api?peer=west') !== undefined)
  const port = scene.web.port('api?peer=west')!
  const session = protocol === 'http2' ? openSession(port) : undefined
  t.teardown(() => session?.destroy())
  const send = (path: string, method = 'GET') =>
    (session ? ask(session, { ':path': path, ':method': method }) : call(port, path, { method })).then(
      ({ status, body }) => (status === 200 ? body : 'failed'),
      () => 'failed',
    )
  /** How many of so many responses came through the last gateway. */
  const viaLast = async (count: number) => {
    const before = sum(ways.at(-1)!.answered)
    await Promise.all(Array.from({ length: count }, () => send('/12000')))
    return Math.floor((sum(ways.at(-1)!.answered) - before) / 12_000)
  }
  const stalled = () => until(async () => (await metricOf(scene.web, 'isthmus_proxy_ejected_endpoints\\{upstream="api[^}]*\\}')) > 0)
  return { scene, ways, held, send, viaLast, stalled, tellWays, echoed, port }
}

for (const protocol of ['http', 'http2']) {
  t.test(`${protocol}: POSTs that were sent to a silent gateway take another, and reach the app once`, async t => {
    const { ways, held, send, viaLast, echoed, port } = await start(t, protocol, [0, 100])
    await until(async () => (await send('/1')) === 'x' && ways[0]!.answered.filter(Boolean).length >= 4 && sum(ways[1]!.answered) > 0)
    // These calls also let the last handshakes finish, without which the server cannot fence a connection.
    await until(async () => (await viaLast(8)) === 0)
    const arrived = send('/held', 'POST')
    await until(() => held.length === 1)
    const restore = ways[0]!.blackOut()
    const small = Array.from({ length: 12 }, (_, i) => send(`/echo${i}`, 'POST'))
    // A large body is buffered only on a connection that was quiet for a whole check.
    for (let i = 0; i < 2; i += 1) await delay(270)
    const body = 'large'.repeat(20_000)
    t.ok((await call(port, '/echo', { method: 'POST', body })).body === body, 'a large body is resent completely')
    t.strictSame(new Set(await Promise.all(small)), new Set(['']), 'all are answered during the outage')
    restore()
    held[0]!.end('late')
    t.equal(await arrived, 'late', 'a POST that had arrived is not repeated, and outlasts the outage')
    // These calls follow the delayed copies through the gateway and the sidecar.
    await viaLast(8)
    t.equal(echoed.length, 13, 'the delayed copies do not reach the app')
  })
}

for (const protocol of ['http', 'http2', 'tcp']) {
  t.test(`${protocol}: an in-flight request outlasts a black-out, and reaches the app once`, async t => {
    const { ways, held, send, stalled } = await start(t, protocol, [0])
    const response = send('/held', 'POST')
    await until(() => held.length === 1)
    const restore = ways[0]!.blackOut()
    held[0]!.end('late')
    await stalled()
    restore()
    t.equal(await response, 'late', 'the response arrives after the outage')
    t.equal(held.length, 1, 'the app got the request once')
    t.equal(await send('/1'), 'x', 'the next request succeeds')
  })

  t.test(`${protocol}: it fails after the configured tolerance, or once its gateway has left the catalog`, async t => {
    setLimits(t, linkLimits, { stalledAfterMs: 500, outageToleranceMs: Infinity })
    for (const cause of ['tolerance', 'catalog']) {
      const { scene, ways, held, send, tellWays } = await start(t, protocol, [0])
      const response = send('/held', 'POST')
      await until(() => held.length === 1)
      ways[0]!.blackOut()
      const self = sidecarSelf('east', 'web', 'tcp', 1, { outageToleranceMs: 100 })
      if (cause === 'catalog') tellWays([])
      else scene.east.tell(self.proxyId, [['self', self.proxyId, self]])
      t.equal(await response, 'failed', cause)
    }
  })

  t.test(`${protocol}: the near gateway gets the requests, and the far one takes over when it goes silent`, async t => {
    const { ways, held, send, viaLast, stalled } = await start(t, protocol, [0, 200])
    await until(async () => (await viaLast(4)) === 0 && sum(ways[1]!.answered) > 0)
    await until(async () => (await viaLast(20)) === 0)
    const response = send('/held')
    await until(() => held.length === 1)
    ways[0]!.blackOut()
    await stalled()
    if (protocol !== 'tcp') t.equal(await response, 'repeated', 'a GET does not wait for the outage to end')
    t.ok((await viaLast(10)) >= 10)
  })

  t.test(`${protocol}: a configured policy also uses the far gateway`, async t => {
    const { viaLast } = await start(t, protocol, [0, 100], { balance: defaultBalance })
    for (let i = 0; i < 4; i += 1) await viaLast(4)
    t.ok((await viaLast(20)) >= 10)
  })

  t.test(`${protocol}: a dial to a dead gateway is raced, not waited for`, async t => {
    const { ways, send } = await start(t, protocol, [0, 0, 0])
    for (const way of ways.slice(0, 2)) way.silence()
    t.strictSame(await Promise.all([1, 2, 3].map(() => send('/1', 'POST'))), ['x', 'x', 'x'])
  })

  t.test(`${protocol}: no request waits for the warm connection to a dead gateway`, async t => {
    const { ways, send } = await start(t, protocol, [0, 0])
    ways[1]!.silence()
    await Promise.all([send('/1'), once(ways[1]!.server, 'connection')])
    t.equal(await send('/1'), 'x', 'the first request is answered')
    t.equal(await send('/1'), 'x', 'the second request is answered')
  })

  t.test(`${protocol}: large responses stay on one connection for a run, and the connections share the runs`, async t => {
    const { ways, send } = await start(t, protocol, [6])
    const { answered } = ways[0]!
    await until(async () => (await send('/1')) === 'x' && answered.filter(Boolean).length >= 4)
    const used: number[] = []
    for (let i = 0; i < 128; i += 1) {
      const before = [...answered]
      await send('/100000')
      used.push(answered.findIndex((bytes, at) => bytes - (before[at] ?? 0) >= 100_000))
    }
    const switches = used.filter((each, i) => each !== used[i - 1]).length
    t.ok(switches <= 24 && new Set(used).size >= 3, used.join(''))
  })

  t.test(`${protocol}: a download takes from the memory budget, and returns it`, async t => {
    const { send } = await start(t, protocol, [40])
    await until(() => windowBudget.used === 0)
    const response = send('/20000000')
    await until(() => windowBudget.used > 0)
    t.equal((await response).length, 20_000_000)
    await until(() => windowBudget.used === 0)
  })

  t.test(`${protocol}: a quiet caller replaces a lost connection only at its next call`, async t => {
    setLimits(t, poolLimits, { rewarmMs: 0 })
    setLimits(t, linkLimits, { quietMs: 0 })
    const { ways, send } = await start(t, protocol, [0])
    const rewarms = t.capture(GatewayConnections.prototype, 'takeRewarm', Reflect.get(GatewayConnections.prototype, 'takeRewarm'))
    await send('/1')
    rewarms()
    ways[0]!.cut()
    await until(() => rewarms.calls.length >= 4)
    t.notOk(
      rewarms.calls.some(each => 'returned' in each && each.returned),
      'no connection is opened in advance',
    )
    t.equal(await send('/1'), 'x', 'the next call connects')
  })

  t.test(`${protocol}: one connection stays warm without requests, also beyond its maximum age`, async t => {
    setLimits(t, poolLimits, { idleMultiplexedMs: 0, maxAgeMs: 3000, rewarmMs: 0 })
    const { ways, send } = await start(t, protocol, [0])
    const [way] = ways as [Relay]
    await send('/1')
    const opened = way.answered.length
    await until(() => way.answered.length > opened + 1 && way.answered.at(-1)! > 0)
    way.server.close()
    // The last connection must not reach its maximum age meanwhile.
    const nowMs = systemClock.monotonicMs()
    setLimits(t, systemClock, { monotonicMs: () => nowMs })
    await until(async () => (await send('/1')) === 'x')
    t.pass('it is answered although no connection can be opened')
  })
}
