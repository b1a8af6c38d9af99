// Clients with a kept-alive connection through a gateway are pinned to one instance. When that instance is critical, in maintenance or deregistered, its
// sidecar sends GOAWAY, and within a second another instance serves them without a lost request.
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { call, until } from '../../support/processes.ts'
import { SteadyTraffic } from '../../support/steady-traffic.ts'
import { startTwoClusters, type Seen } from '../../support/scenes/two-clusters.ts'
import { checkSpeed } from '../../support/speed.ts'

t.test('keep-alive traffic leaves an instance that is', async t => {
  const scene = await startTwoClusters()
  t.teardown(() => scene.stop())
  const { west } = scene
  const other = createServer((request, response) => {
    request.resume()
    response.setHeader('content-type', 'application/json').end(JSON.stringify({ app: 'api-2' }))
  })
  await new Promise<void>(resolve => other.listen(0, '127.0.0.1', resolve))
  t.teardown(() => {
    other.close()
    other.closeAllConnections()
  })
  const second = { ID: 'api-2', Name: 'api', Port: (other.address() as AddressInfo).port, Connect: { SidecarService: {} } }
  const check = { CheckID: 'api-2-ttl', TTL: '1h', Status: 'passing' }
  await west.api('PUT', '/v1/agent/service/register', { ...second, Check: check })
  await west.proxy('api-2', 'sidecar', '--for', 'api-2')

  /** Waits until the gateway has this many instances. Other clusters only see the gateway. */
  const healthy = (count: number) =>
    until(`${count} are healthy`, async () => {
      const { wan } = (await call(west.adminPort('gateway'), '/plan')).json as {
        wan: { service: string; endpoints: { healthy: boolean }[] }[]
      }
      return wan.find(row => row.service === 'api')?.endpoints.filter(each => each.healthy).length === count
    })
  await healthy(2)

  const lastMs = new Map<string, number>()
  const isRight = ({ status, json }: { status: number; json: unknown }) => {
    if (status === 200) lastMs.set((json as Seen).app, performance.now())
    return status === 200
  }
  const traffic = new SteadyTraffic(scene.apiPort, { keepAlive: 8, fresh: 1, isRight })
  t.teardown(() => traffic.end())
  await until('both serve', () => Promise.resolve(lastMs.size === 2))

  // Each change moves all kept-alive connections to the other instance.
  const changes: [what: string, app: string, method: string, path: string, back: () => Promise<unknown>][] = [
    ['critical', 'api-2', 'PUT', '/v1/agent/check/fail/api-2-ttl', () => west.api('PUT', '/v1/agent/check/pass/api-2-ttl')],
    [
      'in maintenance',
      'api',
      'PUT',
      '/v1/agent/service/maintenance/api?enable=true',
      () => west.api('PUT', '/v1/agent/service/maintenance/api?enable=false'),
    ],
    ['deregistered', 'api-2', 'PUT', '/v1/agent/service/deregister/api-2', () => Promise.resolve()],
  ]
  for (const [what, app, method, path, back] of changes) {
    await t.test(what, async t => {
      lastMs.delete(app)
      await until('the one that is about to leave serves', async () => lastMs.has(app))
      const beganMs = performance.now()
      await west.api(method, path)
      await until('it serves none of 200 requests', async () => {
        const before = lastMs.get(app)
        await traffic.reached(traffic.done + 200)
        return lastMs.get(app) === before
      })
      checkSpeed(t, 'its last request', lastMs.get(app)! - beganMs, 1000)
      t.same(traffic.failures.slice(0, 5), [], `0 failed of ${traffic.done}`)
      await back()
      await healthy(what === 'deregistered' ? 1 : 2)
    })
  }
})
