// The routes of an exported service change while a peer calls it over connections that the gateway passes on unread.
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { startApp } from '../../support/scenes/one-cluster.ts'
import { call, until } from '../../support/processes.ts'
import { SteadyTraffic } from '../../support/steady-traffic.ts'
import { eastName, startTwoClusters, type Seen } from '../../support/scenes/two-clusters.ts'

t.setTimeout(300_000)

t.test(
  'another default subset and a first and a last router apply to busy connections, no call fails, and a silent call under way ends as it began',
  async t => {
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
      await until(`every call goes to ${subset}`, async () => (await texts()).every(text => text.startsWith(start)), undefined, 200)
    }

    const slow = Array.from({ length: 4 }, () =>
      call(scene.apiPort, '/old', { method: 'POST', body: 'x', headers: { 'x-delay-ms': '3000' } }),
    )
    const Routes = [{ Match: { HTTP: { PathPrefix: '/old' } }, Destination: { PrefixRewrite: '/new' } }]
    await scene.west.api('PUT', '/v1/config', { Kind: 'service-router', Name: 'api', Routes })
    const urls = () => Promise.all(Array.from({ length: 16 }, async () => ((await call(scene.apiPort, '/old')).json as Seen).url))
    await until('every call is routed', async () => (await urls()).every(url => url === '/new'))
    t.same(
      (await Promise.all(slow)).map(({ status }) => status),
      [200, 200, 200, 200],
    )

    // The last entry goes, and with it the peer's only way to a service that is not exported.
    await scene.west.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'other', Protocol: 'http' })
    await scene.west.api('PUT', '/v1/agent/service/register', { Name: 'other', Port, Connect: { SidecarService: {} } })
    const Permissions = [
      { Action: 'deny', HTTP: { PathPrefix: '/other/secret' } },
      { Action: 'allow', HTTP: { PathPrefix: '/' } },
    ]
    await scene.intentions('other', [{ Name: 'web', Peer: eastName, Permissions }])
    const toOther = (PathPrefix: string) => {
      const Routes = [{ Match: { HTTP: { PathPrefix } }, Destination: { Service: 'other' } }]
      return scene.west.api('PUT', '/v1/config', { Kind: 'service-router', Name: 'api', Routes })
    }
    await toOther('/other')
    await scene.west.proxy('other', 'sidecar', '--for', 'other')
    await until('a call reaches other', async () => (await call(scene.apiPort, '/other')).text.startsWith('api heard'))
    await toOther('/')
    await until('every call goes to other', async () => (await texts()).every(text => text.startsWith('api heard')))
    const busy = new SteadyTraffic(scene.apiPort, { keepAlive: 12, fresh: 2 })
    t.teardown(() => busy.end())
    await busy.reached(50)
    const deleted = scene.west.api('DELETE', '/v1/config/service-router/api')
    const secrets: string[] = []
    await until(
      'a call goes to api',
      async () => {
        const { text } = await call(scene.apiPort, '/other/secret')
        secrets.push(text)
        return text.startsWith('{')
      },
      undefined,
      0,
    )
    await deleted
    await until('every call goes to api', async () => (await texts()).every(text => text.startsWith('{')))
    await Promise.all([traffic.end(), busy.end()])
    t.same([...traffic.failures, ...busy.failures], [], 'no call fails')
    t.same(
      secrets.slice(0, -1).filter(text => text !== 'RBAC: access denied'),
      [],
      'the intentions of other hold meanwhile',
    )
  },
)
