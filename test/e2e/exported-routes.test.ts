// An exported service gets its first router while a peer calls it: TLS ends at the gateway from then on.
import t from 'tap'
import { call, until } from '../support/processes.ts'
import { SteadyTraffic } from '../support/steady-traffic.ts'
import { startTwoClusters, type Seen } from '../support/two-clusters.ts'

t.setTimeout(300_000)

t.test('the router applies to busy connections, and a silent call under way ends as it began', async t => {
  const scene = await startTwoClusters()
  t.teardown(() => scene.stop())
  const traffic = new SteadyTraffic(scene.apiPort, { keepAlive: 1, fresh: 0 })
  t.teardown(() => traffic.end())
  await traffic.reached(20)
  const slow = Array.from({ length: 4 }, () =>
    call(scene.apiPort, '/old', { method: 'POST', body: 'x', headers: { 'x-delay-ms': '3000' } }),
  )
  const Routes = [{ Match: { HTTP: { PathPrefix: '/old' } }, Destination: { PrefixRewrite: '/new' } }]
  await scene.west.api('PUT', '/v1/config', { Kind: 'service-router', Name: 'api', Routes })
  const urls = () => Promise.all(Array.from({ length: 16 }, async () => ((await call(scene.apiPort, '/old')).json as Seen).url))
  await until('every call is routed', async () => (await urls()).every(url => url === '/new'), 40_000)
  t.same(
    (await Promise.all(slow)).map(({ status }) => status),
    [200, 200, 200, 200],
  )
  await traffic.end()
  t.same(traffic.failures, [])
})
