/** Ten instances behind one gateway: an importer sees one address, and yet its requests reach all of them alike, and leave one that goes. */
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t, { type Test } from 'tap'
import { systemClock } from '../../../src/lib/clock.ts'
import type { Endpoint } from '../../../src/mesh/snapshot/snapshot.ts'
import { poolLimits, type PoolLimits } from '../../../src/proxy/upstream/pool-limits.ts'
import { endpointAt, Load, metricOf, sidecarSelf, startInstance, startScene, until } from '../../support/scenes/proxy-scene.ts'
import { targetMs } from '../../support/speed.ts'

const count = 10
t.setTimeout(600_000)

t.test('ten instances behind one gateway', async t => {
  // Renewals within the test: three for each session.
  const limits = poolLimits as PoolLimits
  const { maxAgeMs } = limits
  limits.maxAgeMs = 2000
  t.teardown(() => (limits.maxAgeMs = maxAgeMs))
  const scene = await startScene()
  t.teardown(() => scene.close())
  const names = Array.from({ length: count }, (_, i) => `api${i}`)
  const apps = await Promise.all(
    names.map(async name => {
      const server = createServer((_, response) => void response.end(name))
      await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
      t.teardown(() => server.close())
      return (server.address() as AddressInfo).port
    }),
  )
  const sidecars = await Promise.all(names.map((name, i) => startInstance(scene, name, apps[i]!)))
  t.teardown(() => Promise.all(sidecars.map(sidecar => sidecar.close())))
  /** What the gateway is told of the instances, and the importer of their number. */
  const tell = (healthy: (name: string) => boolean) => {
    const endpoints: Endpoint[] = names.map((name, i) => endpointAt(sidecars[i]!.port('public')!, healthy(name)))
    scene.west.tell('gateway', [['endpoints', 'api', { endpoints }]])
    const instances = names.filter(healthy).length
    scene.east.tell('web-sidecar-proxy', [
      ['endpoints', 'api-endpoints', { endpoints: [endpointAt(scene.gateway.port('wan')!)], instances }],
    ])
  }
  tell(() => true)
  const load = new Load(() => scene.web.port('api?peer=west')!, 20)
  t.teardown(() => load.stop())
  const shares = (answers: Load['answers']) => names.map(name => answers.filter(({ body }) => body === name).length)
  const next = () => load.next(600)
  /** On a busy machine, one renewal of a session can skew a sample. A larger sample evens that out, but no lasting bias. */
  const spread = async (t: Test, among: number) => {
    const answers = await next()
    const mean = () => answers.length / among
    const outliers = () => shares(answers).filter(share => share > 0 && Math.abs(share - mean()) > 0.3 * mean())
    while (outliers().length > 0 && answers.length < 3000) answers.push(...(await next()))
    t.strictSame(load.statuses, { 200: load.answers.length }, 'no request fails')
    t.strictSame(outliers(), [], `${shares(answers).join(' ')}: mean ${Math.round(mean())}`)
    t.equal(shares(answers).filter(share => share > 0).length, among, 'every healthy instance answers')
  }

  await t.test('each answers within 30 % of the mean', async t => {
    await until(async () => (await metricOf(scene.web, 'isthmus_proxy_mux_sessions')) >= count)
    await spread(t, count)
  })

  await t.test('and so it stays while sessions grow old and are renewed', async t => {
    const before = await metricOf(scene.web, 'isthmus_proxy_dials_total')
    const renewed = async () => (await metricOf(scene.web, 'isthmus_proxy_dials_total')) - before
    do await spread(t, count)
    while ((await renewed()) < 2 * count)
  })

  await t.test('traffic that is kept alive leaves an instance that turns critical, and no request fails', async t => {
    const self = sidecarSelf('west', 'api', 'http', apps[3]!, { proxyId: 'api3', serviceId: 'api3', draining: true })
    scene.west.tell('api3', [['self', 'api3', self]])
    tell(name => name !== 'api3')
    // No session is renewed for its age meanwhile.
    const nowMs = systemClock.monotonicMs()
    const stopped = t.capture(systemClock, 'monotonicMs', () => nowMs)
    await until(async () => (await metricOf(sidecars[3]!, 'isthmus_proxy_mux_sessions')) === 0, targetMs(1000))
    stopped.restore()
    await next()
    await spread(t, count - 1)
  })

  await t.test('and comes back to it', async t => {
    const self = sidecarSelf('west', 'api', 'http', apps[3]!, { proxyId: 'api3', serviceId: 'api3' })
    scene.west.tell('api3', [['self', 'api3', self]])
    tell(() => true)
    await until(() => load.answers.slice(-200).some(({ body }) => body === 'api3'))
    await next()
    await spread(t, count)
  })
})
