// During a control-plane outage, an Envoy whose app fails its check refuses new connections, and callers use another instance.
import { once } from 'node:events'
import { createServer, type ServerResponse } from 'node:http'
import { createServer as createHttp2Server } from 'node:http2'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { isDeep } from '../support/deep.ts'
import { freePorts } from '../support/free-ports.ts'
import { call, until } from '../support/processes.ts'
import { skip, startEnvoy, startHost } from './envoy.ts'

t.setTimeout(300_000)

for (const Protocol of isDeep ? ['tcp', 'http'] : ['http'])
  t.test(`${Protocol} calls avoid the failing app, in-flight ones finish, and callers return`, { skip }, async t => {
    const encrypt = Buffer.alloc(32, 7).toString('base64')
    const server = await startHost(t, 'dc1', { encrypt })
    const retry_join = [`127.0.0.1:${server.cluster.ports.server}`]
    const host = await startHost(t, 'dc1', { node_name: 'host', server: false, encrypt, retry_join })
    await server.cluster.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol, LocalRequestTimeoutMs: 300_000 })
    await server.cluster.api('PUT', '/v1/config', { Kind: 'service-resolver', Name: 'api', RequestTimeout: '5m' })
    let isSick = false
    const held: ServerResponse[] = []
    for (const [ID, at] of Object.entries({ healthy: server, sick: host })) {
      const app = createServer({ keepAliveTimeout: 0 }, ({ url }, response) => {
        if (url === '/hold' && ID === 'sick') held.push(response)
        // Only the check fails, so that no passive health check ejects the instance.
        else response.writeHead(url === '/check' && isSick && ID === 'sick' ? 500 : 200).end(ID)
      })
      await once(app.listen(0, '127.0.0.1'), 'listening')
      t.teardown(() => app.close().closeAllConnections())
      const Port = (app.address() as AddressInfo).port
      const Check = { HTTP: `http://127.0.0.1:${Port}/check`, Interval: '1s' }
      await at.cluster.api('PUT', '/v1/agent/service/register', { Name: 'api', ID, Port, Check, Connect: { SidecarService: {} } })
      await startEnvoy(t, at, `${ID}-sidecar-proxy`)
    }
    const ports = await freePorts(2)
    for (const [i, Name] of ['envoy', 'own'].entries()) {
      const Proxy = { Upstreams: [{ DestinationName: 'api', LocalBindPort: ports[i] }] }
      await server.cluster.api('PUT', '/v1/agent/service/register', { Name, Port: 9, Connect: { SidecarService: { Proxy } } })
    }
    await Promise.all([startEnvoy(t, server, 'envoy-sidecar-proxy'), server.cluster.proxy('own', 'sidecar', '--for', 'own')])
    const post = (port: number, path = '/') =>
      call(port, path, { method: 'POST', body: {}, timeoutMs: 200_000 }).then(
        ({ text }) => text,
        () => 'failed',
      )
    async function reached(port: number): Promise<string> {
      const answers = new Set<string>()
      for (let i = 0; i < 20; i++) answers.add(await post(port))
      return [...answers].sort().join()
    }
    const reaches = (port: number, ids: string) => until(`calls reach ${ids}`, async () => (await reached(port)) === ids, 60_000, 200)
    for (const port of ports) await reaches(port, 'healthy,sick')
    const inFlight = Promise.all([1, 2].map(() => post(ports[0]!, '/hold')))
    await until('the app has a request', async () => held.length > 0)

    await server.cluster.killAgent()
    isSick = true
    for (const port of ports) {
      await reaches(port, 'healthy')
      t.equal(await reached(port), 'healthy')
    }
    if (Protocol === 'http')
      t.same([...new Set(await Promise.all(Array.from({ length: 30 }, () => post(ports[0]!))))], ['healthy'], 'a burst')
    for (const response of held) response.end('done')
    t.same((await inFlight).sort(), ['done', 'healthy'])
    isSick = false
    for (const port of ports) t.ok(await reaches(port, 'healthy,sick'))
  })

for (const Protocol of isDeep ? ['http', 'http2'] : ['http'])
  t.test(`${Protocol}: an Envoy's POSTs pass over instances whose app has stopped, and arrive once`, { skip }, async t => {
    const host = await startHost(t, 'dc1')
    const { cluster } = host
    const register = (service: object) => cluster.api('PUT', '/v1/agent/service/register', service)
    await cluster.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol })
    let arrivals = 0
    const app = Protocol === 'http' ? createServer({ keepAliveTimeout: 0 }) : createHttp2Server()
    // The app's own 503 must not be retried.
    app.on('request', (_: unknown, response: ServerResponse) => response.writeHead(503).end(`app ${++arrivals}`))
    await once(app.listen(0, '127.0.0.1').unref(), 'listening')
    const [port, own, envoy] = (await freePorts(3)) as [number, number, number]
    for (const [ID, Port] of Object.entries({ running: (app.address() as AddressInfo).port, own, envoy }))
      await register({ Name: 'api', ID, Port, Connect: { SidecarService: { Check: { TTL: '1h', Status: 'passing' } } } })
    const Config = { passive_health_check: { max_failures: 1000 } }
    const Proxy = { Upstreams: [{ DestinationName: 'api', LocalBindPort: port, Config }] }
    await register({ Name: 'web', Port: 9, Connect: { SidecarService: { Proxy } } })
    const envoys = ['running', 'envoy', 'web'].map(id => startEnvoy(t, host, `${id}-sidecar-proxy`))
    await Promise.all([...envoys, cluster.proxy('own', 'sidecar', '--for', 'own')])
    for (let i = 1; i <= 9; i++) t.equal((await call(port, '/', { method: 'POST', body: {} })).text, `app ${i}`)
  })
