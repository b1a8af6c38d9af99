// An agent and two sidecars in one process, by what the package exports.
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { silentLogger, startAgent, startGateway, startSidecar } from '../src/index.ts'
import { freePorts } from './support/free-ports.ts'

t.test('the first call after ready() of both sidecars succeeds', async t => {
  const logger = silentLogger()
  const app = createServer((incoming, outgoing) => outgoing.end(`api answers ${incoming.url}`))
  await new Promise<void>(resolve => app.listen(0, '127.0.0.1', resolve))
  t.teardown(() => app.close())
  const flags = { node_name: 'alpha', ports: { http: 0, dns: -1, grpc: -1, grpc_tls: 0 } }
  const agent = await startAgent({ dev: true, env: {}, flags }, { logger })
  t.teardown(() => agent.close())
  const [port, apiSidecar, webSidecar] = await freePorts(3)
  const register = (body: object) => fetch(`${agent.httpUrl}/v1/agent/service/register`, { method: 'PUT', body: JSON.stringify(body) })
  const at = (app.address() as AddressInfo).port
  const check = { HTTP: `http://127.0.0.1:${at}/health`, Interval: '10s' }
  await register({ Name: 'api', Port: at, Check: check, Connect: { SidecarService: { Port: apiSidecar } } })
  const proxy = { Upstreams: [{ DestinationName: 'api', LocalBindPort: port }] }
  await register({ Name: 'web', Port: 9, Connect: { SidecarService: { Port: webSidecar, Proxy: proxy } } })
  const sidecars = await Promise.all(
    ['web', 'api'].map(name => startSidecar({ agent: { url: agent.httpUrl }, proxyId: `${name}-sidecar-proxy`, logger })),
  )
  t.teardown(() => Promise.all(sidecars.map(each => each.close())))
  await Promise.all(sidecars.map(each => each.ready()))
  const answer = await fetch(`http://127.0.0.1:${port}/hello`)
  t.same(answer.status, 200, 'the call succeeds')
  t.same(await answer.text(), 'api answers /hello', 'the app has answered it')
})

t.test('a proxy without a logger has one of its own', async t => {
  for (const start of [startSidecar, startGateway]) {
    const proxy = await start({ agent: { url: 'http://127.0.0.1:1' }, proxyId: 'web-sidecar-proxy', cacheDir: '' })
    await t.rejects(proxy.ready(), { code: 'unavailable' })
    await proxy.close()
  }
})
