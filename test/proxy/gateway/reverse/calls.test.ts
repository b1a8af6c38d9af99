// Calls over reverse sessions, and how gateways find out whether they need them.
import { once } from 'node:events'
import { connect, type AddressInfo } from 'node:net'
import { createServer } from 'node:tls'
import t from 'tap'
import { meshGatewayId } from '../../../../src/mesh/names/spiffe.ts'
import { reverseLimits } from '../../../../src/proxy/gateway/reverse/limits.ts'
import { freePorts } from '../../../support/free-ports.ts'
import {
  apiSni,
  call,
  converse,
  eastDomain,
  endAtGateway,
  gatewaySelf,
  metricOf,
  until,
  webId,
  westDomain,
} from '../../../support/scenes/proxy-scene.ts'
import { startRelay } from '../../../support/network/relay.ts'
import { at, eastGatewayId, rootsOf, startReverse } from './scene.ts'

Object.assign(reverseLimits, { probeEveryMs: 100, awaitMs: 30_000, plannedMs: 30_000 })

t.test('a call waits for the first session, and arrives with the identity of its caller', async t => {
  const { web, dial, apiApp, sessions } = await startReverse(t, { connectTimeoutMs: 30_000 })
  const body = 'x'.repeat(3_000_000)
  const answer = call(web.port('api?peer=west')!, '/large', { method: 'POST', body })
  dial()
  t.same((await answer).body, 'api POST /large', 'the waiting call is answered')
  t.same(apiApp.seen[0]!.body === body, true, 'the app gets the whole body')
  t.match(apiApp.seen[0]!.headers['x-forwarded-client-cert'], new RegExp(`^[^,]*;URI=${webId}$`))
  t.same(await converse(web.port('db?peer=west')!, body), { heard: `hello from db\n${body}`, error: '' })
  await until(async () => (await sessions()) === reverseLimits.sessionsPerGateway)
})

t.test('TLS may end at the gateway that has dialled', async t => {
  const scene = await startReverse(t)
  endAtGateway(scene)
  scene.dial()
  const body = 'x'.repeat(3_000_000)
  t.equal((await call(scene.web.port('api?peer=west')!, '/', { method: 'POST', body })).status, 200)
  t.same(scene.apiApp.seen[0]!.body === body, true, 'the app gets the whole body')
  t.same(String(scene.apiApp.seen[0]!.headers['x-forwarded-client-cert']).split(',').length, 2, 'X-Forwarded-Client-Cert has two elements')
})

t.test('TLS that ends there does not disturb the other streams of its session', async t => {
  const scene = await startReverse(t)
  endAtGateway(scene)
  scene.dial()
  await until(async () => (await scene.sessions()) === reverseLimits.sessionsPerGateway)
  const body = 'x'.repeat(400_000)
  const post = async () => (await call(scene.web.port('api?peer=west')!, '/', { method: 'POST', body })).status
  const talk = async () => (await converse(scene.web.port('db?peer=west')!, body)).heard
  for (let round = 0; round < 3; round++) {
    const answers = await Promise.all(Array.from({ length: 8 }, () => Promise.all([post(), talk()])))
    const wrong = answers.filter(([status, heard]) => status !== 200 || heard !== `hello from db\n${body}`)
    t.same(
      wrong.map(([status, heard]) => `status ${status}, ${heard.length} bytes echoed`),
      [],
    )
  }
})

t.test('the TLS limits of the mesh entry hold for sessions at both ends', async t => {
  const scene = await startReverse(t)
  const { east, west, web, dial, mint, eastRoot, westRoot } = scene
  const limits = { minVersion: 'TLSv1.2' as const, maxVersion: 'TLSv1.2' as const, ciphers: [] }
  const leaf = await mint.leaf(eastRoot, { san: `URI:${eastGatewayId}` })
  const versions: (string | null)[] = []
  const server = createServer({ cert: leaf.certPem, key: leaf.keyPem }, socket => versions.push(socket.on('error', () => {}).getProtocol()))
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => void server.close())
  west.tell('gateway', [['self', 'gateway', gatewaySelf({ outgoingTls: limits })]])
  dial((server.address() as AddressInfo).port)
  await until(() => versions.length > 0)
  t.equal(versions[0], 'TLSv1.2')

  const self = gatewaySelf({ datacenter: 'east', trustDomain: eastDomain, spiffeId: eastGatewayId, incomingTls: limits })
  east.tell('gateway', [['self', 'gateway', self]])
  const ofWest = await mint.leaf(westRoot, { san: `URI:${meshGatewayId(westDomain, 'west')}` })
  await until(async () => {
    const socket = await scene.session(ofWest)
    const version = socket.getProtocol()
    socket.destroy()
    return version === 'TLSv1.2'
  })
  dial()
  t.equal((await call(web.port('api?peer=west')!, '/')).status, 200)
})

t.test('lost sessions are dialled again, and no call is sent over the old ones', async t => {
  const { web, dial, port, sessions, own } = await startReverse(t)
  const way = await startRelay(t, port)
  dial(way.port)
  await until(async () => (await sessions()) === 4)
  // Later than a refusal.
  await new Promise(resolve => setTimeout(resolve, 1100))
  const accepted = () => metricOf(own, 'isthmus_proxy_connections_total')
  const before = await accepted()
  way.cut()
  await until(async () => (await accepted()) >= before + 4 && (await sessions()) === 4)
  t.equal((await call(web.port('api?peer=west')!, '/', { method: 'POST' })).status, 200)
})

t.test('the way is reverse while the gateway of the peer cannot be dialled, and direct once it can', async t => {
  const { east, dial, gateway, api } = await startReverse(t)
  const tell = (port: number) => east.tell('gateway', [['reverse', 'west', { role: 'accept', gateways: [at(port)], way: 'direct' }]])
  const last = () => JSON.stringify(east.ways.at(-1))
  tell((await freePorts(1))[0]!)
  await new Promise(resolve => setTimeout(resolve, 300))
  t.same(east.ways, [], 'without a session nothing is probed')
  dial()
  await until(() => last() === '{"peer":"west","way":"reverse"}')
  tell(gateway.port('wan')!)
  await until(() => last() === '{"peer":"west","way":"direct"}')
  // It answers there and is of the peer, but is no gateway.
  tell(api.port('public')!)
  await until(() => last() === '{"peer":"west","way":"reverse"}')
})

t.test('sessions end with the peering, and calls with the export', async t => {
  const { west, east, web, dial, sessions, gateway } = await startReverse(t)
  dial()
  const status = async () => (await call(web.port('api?peer=west')!, '/')).status
  t.equal(await status(), 200)
  west.tell('gateway', [['exported', apiSni, null]])
  await until(async () => (await status()) === 503)
  east.tell('gateway', [['reverse', 'west', null]])
  await until(async () => (await metricOf(gateway, 'isthmus_proxy_reverse_sessions')) === 0)
  t.equal(await sessions(), 0)
})

t.test('a gateway whose certificate its cluster has revoked loses its sessions', async t => {
  const { east, westRoot, dial, sessions } = await startReverse(t)
  dial()
  await until(async () => (await sessions()) > 0)
  const revoked = [{ partition: 'default', position: Number.MAX_VALUE, untilMs: 0 }]
  east.tell('gateway', [['roots', 'west', { ...rootsOf('west', westDomain, westRoot), revoked }]])
  await t.resolves(until(async () => (await sessions()) === 0))
})

t.test("a call that exceeds the peer's connection quota fails with overflow", async t => {
  const { web, west, gateway, dial, sessions } = await startReverse(t)
  west.tell('gateway', [['self', 'gateway', gatewaySelf({ peerLimits: [{ peer: 'partner-east', maxConnections: 1 }] })]])
  dial()
  await until(async () => (await sessions()) > 0 && JSON.stringify(gateway.status.plan()).includes('maxConnections":1'))
  const held = connect(web.port('db?peer=west')!, '127.0.0.1').on('error', () => {})
  await once(held, 'data')
  t.match(await call(web.port('api?peer=west')!, '/'), { status: 503, body: /overflow$/ }, 'the refusal passes through both gateways')
  held.destroy()
})
