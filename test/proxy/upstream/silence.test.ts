/** Gateways that swallow what is sent to them: requests go elsewhere before a connection is given up, and fail at once where there is no other way. */
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t, { type Test } from 'tap'
import {
  apiId,
  apiSni,
  call,
  endpointAt,
  hasEndpoint,
  metricOf,
  sidecarSelf,
  source,
  startScene,
  until,
  upstreamOf,
  westResources,
} from '../../support/scenes/proxy-scene.ts'
import { ownNow } from '../../support/own-time.ts'
import { startRelay, type Relay } from '../../support/network/relay.ts'
import { SiblingConnections } from '../../../src/proxy/upstream/sibling-connections.ts'
import { UpstreamDialer } from '../../../src/proxy/upstream/upstream-dialer.ts'
import { linkLimits } from '../../../src/proxy/link/timing.ts'
import { setLimits } from '../../support/limits.ts'
import { checkSpeed } from '../../support/speed.ts'

t.setTimeout(600_000)

/** `web` calls `api` through `count` ways to its gateway. A request to `/slow` is answered when `release` is called. */
async function start(t: Test, count: number, limits: Partial<typeof linkLimits> = {}) {
  setLimits(t, linkLimits, limits)
  const scene = await startScene()
  t.teardown(() => scene.close())
  const held: (() => void)[] = []
  const app = createServer((request, response) => {
    if (request.url === '/slow') held.push(() => response.end('late'))
    else response.end('app')
  })
  await new Promise<void>(resolve => app.listen(0, '127.0.0.1', resolve))
  t.teardown(() => {
    app.close()
    app.closeAllConnections()
  })
  const self = sidecarSelf('west', 'api', 'http', (app.address() as AddressInfo).port)
  scene.west.tell('api-sidecar-proxy', westResources(self, scene, [source('web', 'allow', 'partner-east')]))
  const ways: Relay[] = []
  for (let i = 0; i < count; i += 1) ways.push(await startRelay(t, scene.gateway.port('wan')!))
  scene.east.tell('web-sidecar-proxy', [
    ['upstream', 'api?peer=west', { ...upstreamOf('api', 'http', apiSni, apiId), connectTimeoutMs: 1000 }],
    ['endpoints', 'api-endpoints', { endpoints: ways.map(({ port }) => endpointAt(port)) }],
  ])
  await hasEndpoint(scene.web, ways[0]!.port)
  const post = (path = '/') => call(scene.web.port('api?peer=west')!, path, { method: 'POST' })
  const sessions = () => metricOf(scene.web, 'isthmus_proxy_mux_sessions')
  await until(async () => (await post()).body === 'app' && (await sessions()) === 4 * count)
  return { scene, ways, held, post, sessions }
}

t.test('new requests leave a silent gateway before its connections are given up', async t => {
  // Without fencing, the requests that are sent to the silent gateway stay unanswered.
  t.capture(SiblingConnections.prototype, 'fenceSilent', () => false)
  // So long that only doubt can lead requests elsewhere.
  const { ways, post, sessions } = await start(t, 2, { stalledAfterMs: 600_000 })
  ways[0]!.silence()
  const silentAt = ownNow()
  const batches: { beganMs: number; answered: number }[] = []
  const size = 16
  await until(async () => {
    const batch = { beganMs: ownNow() - silentAt, answered: 0 }
    batches.push(batch)
    for (let i = 0; i < size; i += 1) {
      void post().then(
        ({ status }) => (batch.answered += status === 200 ? 1 : 0),
        () => {},
      )
    }
    await new Promise(resolve => setTimeout(resolve, 50))
    return batches.some(({ answered }) => answered === size)
  })
  const { beganMs } = batches.find(({ answered }) => answered === size)!
  t.ok(batches[0]!.answered < size, 'the first ones are lost')
  checkSpeed(t, 'requests avoid it', beganMs, 2500)
  t.equal(await sessions(), 8, 'its sessions are still open')
})

t.test('an app that is slow to answer is not taken for a silent connection', async t => {
  const { held, post, scene } = await start(t, 1, { stalledAfterMs: 500, outageToleranceMs: 0 })
  const slow = Promise.all(Array.from({ length: 8 }, () => post('/slow')))
  await until(() => held.length === 8)
  await new Promise(resolve => setTimeout(resolve, 4000))
  for (const answer of held) answer()
  t.strictSame(
    (await slow).map(({ status, body }) => `${status} ${body}`),
    Array.from({ length: 8 }, () => '200 late'),
  )
  t.equal(await metricOf(scene.web, 'isthmus_proxy_ejections_total'), 0)
})

t.test('where all of a peer is silent calls fail at once, and go through again when it is back', async t => {
  const { ways, post } = await start(t, 2, { outageToleranceMs: 0 })
  for (const way of ways) way.silence()
  // Counts the dials that calls wait for. Probes run in the background and are not among them.
  const dials = t.capture(UpstreamDialer.prototype, 'dial', Reflect.get(UpstreamDialer.prototype, 'dial'))
  const failsWithoutDial = async () => {
    const answers = await Promise.all(Array.from({ length: 20 }, () => post()))
    return dials().length === 0 && answers.every(({ status, body }) => status === 503 && body.includes('connection timeout'))
  }
  await t.resolves(until(failsWithoutDial))
  for (const way of ways) way.resume()
  await until(async () => (await post()).status === 200)
})
