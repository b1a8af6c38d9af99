// Proxies restart from their cache while the agent is down, and continue whatever happens to the agent.
import { readdirSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { startOneCluster } from '../../support/scenes/one-cluster.ts'
import { call, until } from '../../support/processes.ts'

t.test('proxies without their agent', async t => {
  const dir = t.testdir()
  const cache = (name: string) => ['--cache-dir', join(dir, name)]
  const scene = await startOneCluster(cache)
  t.teardown(() => scene.stop())
  const { cluster, apiPort } = scene
  const [gatewayPort] = await freePorts(1)
  const proxies = [
    ['api', 'sidecar', '--for', 'api'],
    ['web', 'sidecar', '--for', 'web'],
    ['gateway', 'gateway', '--address', `127.0.0.1:${gatewayPort}`],
  ] as const
  const start = ([name, kind, ...args]: (typeof proxies)[number]) => cluster.proxy(name, kind, ...args, ...cache(name))
  const isRegistered = async () => (await cluster.api('GET', '/v1/agent/services')).text.includes('"mesh-gateway"')
  await start(proxies[2])

  await t.test('start from what they kept', async t => {
    await cluster.killAgent()
    await Promise.all(proxies.map(([name]) => cluster.proxies.get(name)!.stop('SIGKILL')))
    await Promise.all(proxies.map(start))
    t.match(await call(apiPort, '/'), { status: 200, text: 'api heard ' })
    const without = ['sidecar', '--for', 'other', ...cache('web')]
    t.match(await cluster.cli(...without), { code: 1, stderr: /connection refused/ }, 'but one that was never there does not')
  })

  await t.test('go on when something else answers where the agent was', async t => {
    const other = createServer((_, outgoing) => outgoing.end('<html>a router</html>\n'))
    await new Promise<void>(resolve => other.listen(cluster.ports.http, '127.0.0.1', resolve))
    const log = () => cluster.proxies.get('web')!.log()
    await until('it is heard', () => Promise.resolve(log().includes('invalid message from the agent')))
    t.match(await call(apiPort, '/'), { status: 200 })
    t.match(await call(cluster.adminPort('web'), '/ready'), { status: 200 })
    other.closeAllConnections()
    await new Promise(resolve => other.close(resolve))
  })

  await t.test('and when the agent comes back, even without its data', async t => {
    const data = join(cluster.directory, 'data')
    t.ok(readdirSync(data).length > 0)
    rmSync(data, { recursive: true })
    await cluster.restartAgent()
    await until('its banner is printed', async () => cluster.agent.log().includes('isthmus agent is running'))
    t.match(cluster.agent.log(), `Data: ${data}\n       Cluster: NEW: `)
    await until('the gateway registers itself again', isRegistered)
    t.match(await call(apiPort, '/'), { status: 200 }, 'sidecars keep their plan')
    const told = 'web-sidecar-proxy is not registered with the agent: register it'
    await until('and say what is missing', () => Promise.resolve(cluster.proxies.get('web')!.log().includes(told)))
  })
})
