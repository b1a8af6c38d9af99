// A client agent restarts, for an update, while other hosts call the services of its host.
import { cpSync, existsSync, readdirSync, readFileSync } from 'node:fs'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { startApp } from '../../support/scenes/one-cluster.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'
import { SteadyTraffic } from '../../support/steady-traffic.ts'

t.setTimeout(600_000)

const encrypt = Buffer.alloc(32, 7).toString('base64')

t.test('the restart of a client agent loses no request to the services of its host', async t => {
  const server = await ClusterProcess.startInsecure('west', { server: true, encrypt })
  t.teardown(() => server.stop())
  const startClient = async (node_name: string) => {
    const retry_join = [`127.0.0.1:${server.ports.server}`]
    const client = await ClusterProcess.startInsecure('west', { node_name, server: false, retry_join, encrypt })
    t.teardown(() => client.stop())
    return client
  }
  const [caller, callee] = [await startClient('caller'), await startClient('callee')]
  const app = await startApp()
  t.teardown(() => (app.closeAllConnections(), app.close()))
  const [port, proxyPort] = (await freePorts(2)) as [number, number]
  await server.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  const register = (client: ClusterProcess, body: object) => client.api('PUT', '/v1/agent/service/register', body)
  await register(callee, { Name: 'api', Port: (app.address() as AddressInfo).port, Connect: { SidecarService: {} } })
  const Proxy = { Upstreams: [{ DestinationName: 'api', LocalBindPort: port }] }
  await register(caller, { Name: 'web', Port: 9, Connect: { SidecarService: { Proxy } } })
  await Promise.all([
    caller.proxy('web', 'sidecar', '--for', 'web'),
    callee.proxy('api', 'sidecar', '--for', 'api', '--http-proxy', `127.0.0.1:${proxyPort}`),
  ])
  await until('a request crosses', async () => (await call(port, '/', { timeoutMs: 1000 })).status === 200)

  const traffic = new SteadyTraffic(port, { keepAlive: 2, fresh: 2 })
  await traffic.reached(200)
  await callee.restartAgent()
  await traffic.reached(traffic.done + 200)
  await caller.restartAgent()
  await traffic.reached(traffic.done + 200)
  await traffic.end()
  t.same(traffic.failures.slice(0, 5), [])

  // The disk of an agent is behind after a crash, or while it is full.
  const [kept, former] = [join(callee.directory, 'data', 'client', 'snapshots'), join(callee.directory, 'former')]
  const sidecar = callee.proxies.get('api')!
  const afterRollback = async (entry: object, status: () => Promise<number>) => {
    const files = () => (existsSync(kept) ? readdirSync(kept).filter(name => name.endsWith('.snapshot')) : [])
    await until('the snapshot is kept', async () =>
      files().some(name => !readFileSync(join(kept, name), 'utf8').includes('"action":"deny"')),
    )
    cpSync(kept, former, { recursive: true, filter: path => path === kept || path.endsWith('.snapshot') })
    await until('it is allowed', async () => (await status()) === 200, 60_000)
    await server.api('PUT', '/v1/config', entry)
    await until('it is denied', async () => (await status()) === 403)
    await Promise.all([server.killAgent(), callee.killAgent()])
    cpSync(former, kept, { recursive: true })
    const logged = sidecar.log().length
    const restarted = callee.restartAgent()
    await until('the sidecar has heard its agent', async () => /older rules|following the agent again/.test(sidecar.log().slice(logged)))
    const result = await status()
    await Promise.all([server.restartAgent(), restarted])
    return result
  }
  const denial = { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Action: 'deny' }] }
  t.equal(await afterRollback(denial, async () => (await call(port, '/')).status), 403, 'an older snapshot of the agent undoes no deny')
  await server.api('DELETE', '/v1/config/service-intentions/api')
  await until('the sidecar follows again', async () => (await call(port, '/')).status === 200, 60_000)

  const host = `127.0.0.1:${(app.address() as AddressInfo).port}`
  const outside = async () => (await call(proxyPort, `http://${host}/`, { headers: { host } })).status
  const meshOnly = { Kind: 'mesh', TransparentProxy: { MeshDestinationsOnly: true } }
  t.equal(await afterRollback(meshOnly, outside), 403, 'nor does it undo MeshDestinationsOnly')
})

t.test('a sidecar with --protocol restarts from the cache of its client agent while no server runs', async t => {
  const server = await ClusterProcess.startInsecure('west', { server: true, encrypt })
  t.teardown(() => server.stop())
  const retry_join = [`127.0.0.1:${server.ports.server}`]
  const client = await ClusterProcess.startInsecure('west', { node_name: 'host', server: false, retry_join, encrypt })
  t.teardown(() => client.stop())
  const app = await startApp()
  t.teardown(() => (app.closeAllConnections(), app.close()))
  const flags = ['--as', 'api', '--port', String((app.address() as AddressInfo).port), '--drain-time', '0']
  const first = await client.proxy('api', 'sidecar', ...flags, '--protocol', 'http')
  await server.killAgent()
  await first.stop('SIGKILL')

  const second = await client.proxy('api', 'sidecar', ...flags, '--protocol', 'http2')
  t.match(second.log(), 'The protocol of api will be set to http2', 'it is ready, and says what is pending')
  await server.restartAgent()
  const protocol = async () => ((await server.api('GET', '/v1/config/service-defaults/api')).json as { Protocol: string }).Protocol
  await t.resolves(
    until('the protocol is set', async () => (await protocol()) === 'http2'),
    'the write follows once a server runs',
  )
})
