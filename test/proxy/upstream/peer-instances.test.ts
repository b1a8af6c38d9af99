// A caller chooses among the instances behind a peer's gateway by their keys, and the gateway passes TLS through to the chosen one.
import { once } from 'node:events'
import { createServer, request, type IncomingMessage, type ServerResponse } from 'node:http'
import { createServer as createHttp2Server } from 'node:http2'
import { createServer as createTcpServer } from 'node:net'
import { text } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import { Balance } from '../../../src/mesh/routing/balance-settings.ts'
import { instanceKeyOf } from '../../../src/mesh/snapshot/instance-keys.ts'
import type { Endpoint, UpstreamResource } from '../../../src/mesh/snapshot/snapshot.ts'
import { linkLimits, linkProfiles } from '../../../src/proxy/link/timing.ts'
import { freePorts } from '../../support/free-ports.ts'
import { setLimits } from '../../support/limits.ts'
import { startRelay } from '../../support/network/relay.ts'
import {
  apiId,
  apiSni,
  call,
  converse,
  endpointAt,
  gatewaySelf,
  hasEndpoint,
  metricOf,
  startInstance,
  startScene,
  until,
  upstreamOf,
} from '../../support/scenes/proxy-scene.ts'
import { within } from '../../support/until.ts'
import { listen } from '../http1/harness.ts'

const byUser = Balance.parse({ policy: 'ring_hash', hashPolicies: [{ field: 'header', name: 'x-user' }] })
const bySource = Balance.parse({ policy: 'ring_hash', hashPolicies: [{ field: 'source_ip' }] })
const upstream = 'many?peer=west'

interface Options {
  weights?: number[]
  /** The exporter's settings. */
  balance?: Balance
  resource?: Partial<UpstreamResource>
}

/** Starts four instances, each of which responds with its number. A status of 0 makes one hang. */
async function start(t: Test, protocol: string, { weights = [1, 1, 1, 1], balance, resource }: Options = {}) {
  const scene = await startScene()
  const statuses = [200, 200, 200, 200]
  const received = [0, 0, 0, 0]
  const apps = statuses.map((_, i) => {
    const respond = ({ url }: IncomingMessage, response: ServerResponse) => {
      received[i]! += 1
      if (url === '/hold') response.write('begun')
      else if (url === '/crash') response.writeHead(500).end()
      else if (statuses[i] !== 0) response.writeHead(statuses[i]!, { 'x-isthmus-overloaded': 'true' }).end(String(i))
    }
    if (protocol === 'tcp') return createTcpServer(socket => socket.on('error', () => {}).end(String(i)))
    return protocol === 'http' ? createServer(respond) : createHttp2Server(respond as never)
  })
  const sidecars = await Promise.all(apps.map(async (app, i) => startInstance(scene, `api${i}`, await listen(app), { protocol })))
  t.teardown(async () => {
    await scene.close()
    await Promise.all(sidecars.map(each => each.close()))
    for (const app of apps) app.close()
  })
  const endpoints = sidecars.map(each => endpointAt(each.port('public')!))
  const tellGateway = async (all: Endpoint[]) => {
    const [marker] = (await freePorts(1)) as [number]
    scene.west.tell('gateway', [['endpoints', 'api', { endpoints: [...all, endpointAt(marker, false)] }]])
    await hasEndpoint(scene.gateway, marker)
  }
  const tellCaller = async (all: Endpoint[], caller = 'east/n1/web') => {
    const [marker] = (await freePorts(1)) as [number]
    const keyed = { weights: Object.fromEntries(all.map((each, i) => [instanceKeyOf(each), weights[i] ?? 1])), balance, caller }
    scene.east.tell('web-sidecar-proxy', [
      ['upstream', upstream, { ...upstreamOf('many', protocol, apiSni, apiId), ...resource }],
      ['endpoints', 'many-endpoints', { endpoints: [endpointAt(scene.gateway.port('wan')!), endpointAt(marker, false)], keyed }],
    ])
    await hasEndpoint(scene.web, marker)
    await until(() => scene.web.port(upstream) !== undefined)
  }
  await tellGateway(endpoints)
  await tellCaller(endpoints)
  const port = scene.web.port(upstream)!
  /** Returns the instance that has served a call, or "failed". */
  const ask = async (user = '') => {
    if (protocol === 'tcp') return (await converse(port, '', false)).heard || 'failed'
    const { status, body } = await call(port, '/', { method: 'POST', headers: user ? { 'x-user': user } : {} })
    return status === 200 ? body : 'failed'
  }
  const spread = async (count: number) => {
    const counts: Record<string, number> = {}
    for (let i = 0; i < count; i += 1) {
      const served = await ask()
      counts[served] = (counts[served] ?? 0) + 1
    }
    return counts
  }
  /** Calls until the calls are spread as expected, which takes until each instance has a connection. */
  const spreads = (expected: Record<string, number>) =>
    until(async () => JSON.stringify(await spread(Object.values(expected).reduce((sum, each) => sum + each))) === JSON.stringify(expected))
  return { scene, port, statuses, received, sidecars, endpoints, tellGateway, tellCaller, ask, spread, spreads }
}

const users = Array.from({ length: 40 }, (_, i) => `user-${i}`)

for (const balance of [undefined, byUser]) {
  t.test(`one user's 500s eject no instance, ${balance ? 'with' : 'without'} a hash policy`, async t => {
    const { scene, port, spreads, ask } = await start(t, 'http', balance ? { balance } : {})
    if (!balance) await spreads({ 0: 2, 1: 2, 2: 2, 3: 2 })
    for (const user of users) await ask(user)
    for (let i = 0; i < 60; i += 1) await call(port, '/crash', { headers: { 'x-user': 'user-0' } })
    t.equal(await metricOf(scene.web, 'isthmus_proxy_ejections_total(?=.*"many.*responses)'), 0, 'all instances stay in use')
  })
}

for (const protocol of ['http', 'http2', 'tcp']) {
  t.test(`${protocol}: calls follow the weights of the instances`, async t => {
    const { spreads } = await start(t, protocol, { weights: [1, 1, 2, 4] })
    await t.resolves(spreads({ 0: 5, 1: 5, 2: 10, 3: 20 }), 'exactly')
  })

  t.test(`${protocol}: an instance whose sidecar is down costs no call, and gets its share when it is up`, async t => {
    const { endpoints, tellGateway, spread, spreads } = await start(t, protocol)
    const [closed] = (await freePorts(1)) as [number]
    await tellGateway(endpoints.with(1, { ...endpoints[1]!, port: closed }))
    t.strictSame(Object.keys(await spread(40)), ['0', '2', '3'], 'the others serve all calls')
    await tellGateway(endpoints)
    await t.resolves(spreads({ 0: 5, 1: 5, 2: 5, 3: 5 }), 'then all four serve')
  })
}

for (const protocol of ['http', 'http2']) {
  t.test(`${protocol}: the exporter's hash policy keeps a user on one instance, from the first call`, async t => {
    const { ask, endpoints, tellCaller } = await start(t, protocol, { balance: byUser })
    const first = await Promise.all(users.map(ask))
    t.equal(new Set(first).size, 4, 'all instances serve')
    t.strictSame(await Promise.all(users.map(ask)), first, 'each user stays')
    await tellCaller(endpoints.slice(0, 3))
    t.strictSame(new Set(await Promise.all(users.map(ask))), new Set(['0', '1', '2']), 'the users of a lost instance move')
  })

  t.test(`${protocol}: an instance that fails is ejected, but at most half of them are`, async t => {
    const { scene, statuses, spread, spreads, endpoints } = await start(t, protocol)
    await spreads({ 0: 2, 1: 2, 2: 2, 3: 2 })
    statuses[0] = 500
    t.equal((await spread(60))['failed'], 5, 'after five failures')
    const series = `isthmus_proxy_next_trial_seconds(?=.*endpoint="${instanceKeyOf(endpoints[0]!)}",cause="responses")`
    t.ok((await metricOf(scene.web, series)) > 0, 'a metric has its key, the cause and the next trial')
    statuses.fill(503)
    await spread(60)
    t.equal(await metricOf(scene.web, 'isthmus_proxy_ejected_endpoints(?=.*many)'), 2, 'two of four')
  })
}

for (const protocol of ['http', 'http2', 'tcp']) {
  t.test(`${protocol}: an instance that is far from its gateway gets its share`, async t => {
    const { endpoints, tellGateway, spreads } = await start(t, protocol)
    const far = await startRelay(t, endpoints[0]!.port, 80)
    await tellGateway(endpoints.with(0, { ...endpoints[0]!, port: far.port }))
    await t.resolves(spreads({ 0: 10, 1: 10, 2: 10, 3: 10 }), 'also after its connection was measured')
  })

  t.test(`${protocol}: calls avoid an instance whose path has become slow, and return without waiting for a routine ping`, async t => {
    // Connections are measured at every check, and in no other routine way. No ping is ever overdue.
    setLimits(t, linkLimits, { measureEveryMs: 0, overdueMs: 60_000 })
    setLimits(t, linkProfiles.sidecarToGateway, { unusedPingMs: Infinity, failoverPingMs: Infinity, awaitedPingMs: Infinity })
    const { endpoints, tellGateway, spread, spreads } = await start(t, protocol)
    const path = await startRelay(t, endpoints[0]!.port)
    await tellGateway(endpoints.with(0, { ...endpoints[0]!, port: path.port }))
    await spreads({ 0: 2, 1: 2, 2: 2, 3: 2 })
    path.setDelay(250)
    await t.resolves(
      until(async () => (await spread(12))[0] === undefined),
      'the others serve all calls',
    )
    linkLimits.measureEveryMs = Infinity
    path.setDelay(0)
    await t.resolves(spreads({ 0: 2, 1: 2, 2: 2, 3: 2 }), 'then all four serve')
  })
}

t.test('a hash of the source address keeps a sidecar on one instance, and spreads the sidecars', async t => {
  const { endpoints, tellCaller, spread } = await start(t, 'tcp', { balance: bySource })
  const served: string[][] = []
  for (let node = 0; node < 12; node += 1) {
    await tellCaller(endpoints, `east/n${node}/web`)
    served.push(Object.keys(await spread(4)))
  }
  t.equal(served.flat().length, served.length, 'each sidecar uses one instance')
  t.ok(new Set(served.flat()).size > 1, 'not all use the same')
})

t.test('a burst of first calls is spread over the instances', async t => {
  const { ask } = await start(t, 'http')
  t.ok(new Set(await Promise.all(users.map(() => ask()))).size > 1, 'they do not all wait for one connection')
})

t.test('a call does not wait for an instance that never completes its handshake', async t => {
  const { endpoints, tellGateway, ask } = await start(t, 'http', { resource: { connectTimeoutMs: 3_600_000 } })
  const silent = createTcpServer(socket => socket.on('error', () => {}).resume())
  t.teardown(() => void silent.close())
  // The gateway chooses the first instance for the first call.
  await tellGateway([
    ...endpoints.slice(0, 3).map(each => Object.assign({}, each, { weight: 100 })),
    { ...endpoints[3]!, port: await listen(silent) },
  ])
  t.notOk((await within('all calls end', Promise.all(users.map(() => ask())))).includes('failed'), 'the others serve its calls')
})

t.test("the caller's own policy wins", async t => {
  const { ask } = await start(t, 'http', { balance: byUser, resource: { balance: Balance.parse({}), hasOwnPolicy: true } })
  const served = new Set<string>()
  await until(async () => served.add(await ask('one user')).size === 4)
  t.notOk(served.has('failed'), "round robin spreads one user's calls")
})

t.test('an instance that hangs is ejected although its callers give up before any timeout', async t => {
  const { scene, port, statuses, received, spread, spreads } = await start(t, 'http')
  await spreads({ 0: 2, 1: 2, 2: 2, 3: 2 })
  statuses[0] = 0
  while ((await metricOf(scene.web, 'isthmus_proxy_ejections_total(?=.*many)(?=.*responses)')) === 0) {
    const before = received[0]
    let hasResponse = false
    const sent = request({ host: '127.0.0.1', port, agent: false }, () => (hasResponse = true)).on('error', () => {})
    sent.end()
    await until(() => hasResponse || received[0] !== before)
    sent.destroy()
  }
  t.strictSame(Object.keys(await spread(12)), ['1', '2', '3'], 'the others serve all calls')
})

t.test('a key reaches only an instance that the name reaches', async t => {
  const { endpoints, received, tellGateway, ask } = await start(t, 'http', { balance: byUser })
  // The first instance is outside the subset of the name, and the second is critical.
  await tellGateway([{ ...endpoints[1]!, healthy: false }, ...endpoints.slice(2)])
  t.strictSame(new Set(await Promise.all(users.map(ask))), new Set(['2', '3']), 'the other instances serve their users')
  t.strictSame(received.slice(0, 2), [0, 0], 'neither gets a request')
})

t.test('if the gateway knows none of the keys, it chooses the instances', async t => {
  const { endpoints, tellGateway, ask, spread } = await start(t, 'http', { balance: byUser })
  await tellGateway(endpoints.map(each => ({ ...each, id: `renamed-${each.id}` })))
  t.notOk((await Promise.all(users.map(ask))).includes('failed'), 'for calls with a hash')
  t.notOk((await spread(20))['failed'], 'and for those without')
})

for (const protocol of ['http', 'tcp']) {
  t.test(`${protocol}: connections with keys count against the peer's quota, and calls share those that it allows`, async t => {
    const balance = protocol === 'tcp' ? bySource : byUser
    const { scene, endpoints, tellCaller, ask } = await start(t, protocol, { balance })
    scene.west.tell('gateway', [['self', 'gateway', gatewaySelf({ peerLimits: [{ peer: 'partner-east', maxConnections: 2 }] })]])
    await until(() => JSON.stringify(scene.gateway.status.plan()).includes('maxConnections":2'))
    const served = new Set<string>()
    for (const user of users) {
      // A new name changes the hash of the source address.
      await tellCaller(endpoints, user)
      served.add(await ask(user)).add(await ask())
    }
    t.notOk(served.has('failed'), 'no call fails, with or without a hash')
    t.ok(served.size <= 2, 'two connections reach at most two instances')
  })
}

t.test('the end of an export closes the connections to chosen instances', async t => {
  const { scene, port } = await start(t, 'http', { balance: byUser })
  const hold = async (user: string) => {
    const [response] = await once(request({ host: '127.0.0.1', port, path: '/hold', headers: { 'x-user': user } }).end(), 'response')
    return { ended: text(response).catch(() => 'cut') }
  }
  const held = await Promise.all(users.map(hold))
  scene.west.tell('gateway', [['exported', apiSni, null]])
  t.strictSame(new Set(await Promise.all(held.map(({ ended }) => ended))), new Set(['cut']), 'every call in flight is cut')
})

for (const protocol of ['http', 'http2']) {
  t.test(`${protocol}: an app cannot mark its 503 as the limit of a proxy`, async t => {
    const { port, statuses } = await start(t, protocol)
    statuses.fill(503)
    const { status, headers } = await call(port, '/')
    t.equal(status, 503, 'the status arrives')
    t.equal(headers['x-isthmus-overloaded'], undefined, 'without the mark')
  })
}
