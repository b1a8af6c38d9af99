// Links without calls, with shortened timers. A relay that drops its connections stands for a NAT whose address has changed.
import { once } from 'node:events'
import { connect } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import t, { type Test } from 'tap'
import { reverseLimits } from '../../../../src/proxy/gateway/reverse/limits.ts'
import { LinkMonitor } from '../../../../src/proxy/link/link-monitor.ts'
import { linkLimits, linkProfiles } from '../../../../src/proxy/link/timing.ts'
import { poolLimits } from '../../../../src/proxy/upstream/pool-limits.ts'
import { gatewayMove } from '../../../../src/proxy/upstream/upstream-dialer.ts'
import { freePorts } from '../../../support/free-ports.ts'
import { startRelay } from '../../../support/network/relay.ts'
import { call, converse, endpointAt, hasEndpoint, startScene, until } from '../../../support/scenes/proxy-scene.ts'
import { startReverse } from './scene.ts'

t.setTimeout(240_000)
Object.assign(linkLimits, { quietMs: 1000, burstGapMs: 1000 })
Object.assign(poolLimits, { idleMultiplexedMs: 1000 })
Object.assign(linkProfiles.sidecarToGateway, { unusedPingMs: 1000, quietPingMs: 5000 })
// The dialling side notices the loss only after the caller's connect timeout of 5 s.
Object.assign(linkProfiles.reverseDialler, { quietPingMs: 6000 })

type Web = Awaited<ReturnType<typeof startScene>>['web']
const post = async (web: Web) => (await call(web.port('api?peer=west')!, '/', { method: 'POST', body: 'x' })).status
const talk = async (web: Web) => (await converse(web.port('db?peer=west')!, 'x')).heard
const callBoth = (web: Web) => Promise.all([post(web), talk(web)])
const answered = [200, 'hello from db\nx']

async function behindNat(t: Test) {
  const scene = await startReverse(t)
  const nat = await startRelay(t, scene.port)
  for (const name of ['api-endpoints', 'db-endpoints'])
    scene.east.tell('web-sidecar-proxy', [['endpoints', name, { endpoints: [endpointAt(scene.port)], isReverse: true }]])
  scene.dial(nat.port)
  await until(async () => (await scene.sessions()) > 0)
  return {
    ...scene,
    nat,
    hasSessions: (count: number) => until(async () => (await delay(100).then(() => scene.sessions())) === count, 60_000),
  }
}

t.test('a quiet peer keeps one session, and calls wait for its replacement', async t => {
  const { web, nat, apiApp, hasSessions } = await behindNat(t)
  const pooled = connect(web.port('db?peer=west')!, '127.0.0.1').on('error', () => {})
  t.teardown(() => void pooled.destroy())
  await once(pooled, 'data')
  await hasSessions(reverseLimits.sessionsPerGateway)
  await hasSessions(1)
  t.notOk(pooled.destroyed, 'an idle TCP connection stays open, and does not keep the link awake')
  nat.silence()
  nat.resume()
  t.strictSame(await callBoth(web), answered)
  t.equal(apiApp.seen.length, 1, 'the request arrives once')
  await hasSessions(reverseLimits.sessionsPerGateway)
})

t.test('a quiet peer opens further sessions for bulk data, but not for small calls', async t => {
  const { web, sessions, hasSessions } = await behindNat(t)
  await hasSessions(reverseLimits.sessionsPerGateway)
  await hasSessions(1)
  t.strictSame([await talk(web), await talk(web)], [answered[1], answered[1]])
  await delay(3 * reverseLimits.tickMs)
  t.equal(await sessions(), 1)
  const upload = () => converse(web.port('db?peer=west')!, 'x'.repeat(500_000))
  await t.resolves(until(async () => (await upload().then(() => sessions())) > 1, 60_000))
})

t.test('a quiet connection gets no call before it has answered', async t => {
  const scene = await startScene()
  t.teardown(() => scene.close())
  const { web, east, gateway, apiApp } = scene
  const nat = await startRelay(t, gateway.port('wan')!)
  for (const name of ['api-endpoints', 'db-endpoints'])
    east.tell('web-sidecar-proxy', [['endpoints', name, { endpoints: [endpointAt(nat.port)] }]])
  await hasEndpoint(web, nat.port)
  t.strictSame(await callBoth(web), answered)
  const links = new Set<LinkMonitor>()
  const check = Reflect.get(LinkMonitor.prototype, 'check')
  t.capture(LinkMonitor.prototype, 'check', function (this: LinkMonitor, ...args: Parameters<typeof check>) {
    links.add(this)
    return check.apply(this, args)
  })
  await until(async () => {
    links.clear()
    await delay(1000)
    return links.size > 0 && [...links].every(each => each.isQuiet)
  })
  // The app would get any call that is sent on an open connection, and its response would be lost.
  nat.loseAnswers()
  t.strictSame(await callBoth(web), answered)
  t.equal(apiApp.seen.length, 2, 'each request arrives once')
})

t.test('calls wait for the new address of the local gateway, but not for a stopped one', async t => {
  const { web, east, port } = await behindNat(t)
  const [closed] = (await freePorts(1)) as [number]
  const moveTo = async (to: number) => {
    for (const name of ['api-endpoints', 'db-endpoints'])
      east.tell('web-sidecar-proxy', [['endpoints', name, { endpoints: [endpointAt(to)], behind: [], isReverse: true }]])
    await hasEndpoint(web, to)
  }
  await moveTo(closed)
  t.equal(await post(web), 503)
  t.intercept(gatewayMove, 'graceMs', { value: 3_600_000 })
  const calls = callBoth(web)
  await delay(3 * gatewayMove.retryMs)
  await moveTo(port)
  t.strictSame(await calls, answered)
})
