// The routes of an exported service change while a peer calls it over connections that the gateway passes on unread.
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { startApp } from '../support/one-cluster.ts'
import { call, until } from '../support/processes.ts'
import { SteadyTraffic } from '../support/steady-traffic.ts'
import { startTwoClusters, type Seen } from '../support/two-clusters.ts'

t.setTimeout(300_000)

t.test('another default subset and a first router apply to busy connections, and a silent call under way ends as it began', async t => {
  const scene = await startTwoClusters()
  t.teardown(() => scene.stop())
  const traffic = new SteadyTraffic(scene.apiPort, { keepAlive: 1, fresh: 0 })
  t.teardown(() => traffic.end())
  await traffic.reached(20)

  const next = await startApp()
  t.teardown(() => (next.closeAllConnections(), next.close()))
  const Subsets = { old: { Filter: 'Service.Meta.version != new' }, new: { Filter: 'Service.Meta.version == new' } }
  const choose = (DefaultSubset: string) =>
    scene.west.api('PUT', '/v1/config', { Kind: 'service-resolver', Name: 'api', Subsets, DefaultSubset })
  await choose('old')
  const Port = (next.address() as AddressInfo).port
  await scene.west.api('PUT', '/v1/agent/service/register', {
    Name: 'api',
    ID: 'new',
    Port,
    Meta: { version: 'new' },
    Connect: { SidecarService: {} },
  })
  await scene.west.proxy('new', 'sidecar', '--for', 'new')
  const texts = () => Promise.all(Array.from({ length: 16 }, async () => (await call(scene.apiPort, '/')).text))
  for (const [subset, start] of [
    ['new', 'api heard'],
    ['old', '{'],
  ] as const) {
    await choose(subset)
    await until(`every call goes to ${subset}`, async () => (await texts()).every(text => text.startsWith(start)), 40_000, 200)
  }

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
