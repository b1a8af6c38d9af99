// An Envoy that rejects a listener or a route table must not keep serving by the former intentions.
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { startApp } from '../support/scenes/one-cluster.ts'
import { call, until } from '../support/processes.ts'
import { registerWeb } from '../support/scenes/two-clusters.ts'
import { skip, startEnvoy, startHost } from './envoy.ts'

t.setTimeout(300_000)

for (const [Protocol, counter] of [
  ['tcp', 'lds.update_rejected'],
  ['http', 'inbound.update_rejected'],
] as const) {
  t.test(`a deny takes effect although Envoy rejects it: ${Protocol}`, { skip }, async t => {
    const host = await startHost(t, 'east')
    const { cluster } = host
    const app = await startApp()
    t.teardown(() => app.close().closeAllConnections())
    const [port] = (await freePorts(1)) as [number]
    const intend = (...names: string[]) => {
      const Sources = [...names.map(Name => ({ Name, Action: 'allow' })), { Name: '*', Action: 'deny' }]
      return cluster.api('PUT', '/v1/config', { Kind: 'service-intentions', Name: 'api', Sources })
    }
    const becomes = (isOpen: boolean) =>
      until(
        `api is ${isOpen ? 'open' : 'closed'}`,
        async () =>
          (await call(port, '/').then(
            ({ status }) => status === 200,
            () => false,
          )) === isOpen,
        30_000,
      )
    await cluster.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol })
    const Connect = { SidecarService: { Check: { TTL: '1h', Status: 'passing' } } }
    await cluster.api('PUT', '/v1/agent/service/register', { Name: 'api', Port: (app.address() as AddressInfo).port, Connect })
    await registerWeb(cluster, [{ DestinationName: 'api', LocalBindPort: port }])
    await intend('web')
    const [envoy] = await Promise.all([
      startEnvoy(t, host, 'api-sidecar-proxy', { maxRegexSize: 2000 }),
      cluster.proxy('web', 'sidecar', '--for', 'web'),
    ])
    await becomes(true)

    // The regex for these names is too large for Envoy.
    await intend(...'abcdefghijklmnopqrst'.split('').map(each => each.repeat(200)))
    await until('Envoy rejects it', async () => (await envoy.count(counter)) > 0)
    t.ok(await becomes(false))
    t.match((await cluster.api('GET', '/v1/agent/metrics?format=prometheus')).text, /isthmus_xds_problems\{.*\} 1/)
    await intend('web')
    t.ok(await becomes(true))
  })
}
