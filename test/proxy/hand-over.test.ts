/** A proxy that is replaced waits for every connection that it has accepted, whichever listener that came from. */
import { once } from 'node:events'
import { Agent, createServer, type ServerResponse } from 'node:http'
import { connect as connectHttp2 } from 'node:http2'
import type { AddressInfo } from 'node:net'
import t, { type Test } from 'tap'
import type { RunningProxy } from '../../src/proxy/proxy-base.ts'
import { freePorts } from '../support/free-ports.ts'
import { apiId, apiSni, call, metricOf, sidecarSelf, startScene, until, upstreamOf } from '../support/scenes/proxy-scene.ts'

const upstream = 'api?peer=west'

/** The app of `api` holds each response. It has the exposed path `/slow`. */
async function setUp(t: Test, protocol = 'http') {
  const scene = await startScene()
  const held: ServerResponse[] = []
  const app = createServer((_, response) => held.push(response)).listen(0, '127.0.0.1')
  await once(app, 'listening')
  t.teardown(async () => {
    app.close().closeAllConnections()
    await scene.close()
  })
  const [exposedPort, sparePort] = (await freePorts(2)) as [number, number]
  const appPort = (app.address() as AddressInfo).port
  const expose = [{ listenerPort: exposedPort, path: '/slow', localPathPort: appPort, protocol }]
  scene.west.tell('api-sidecar-proxy', [['self', 'api-sidecar-proxy', sidecarSelf('west', 'api', 'http', appPort, { expose })]])
  await until(() => call(exposedPort, '/other').then(Boolean, () => false))
  return { scene, held, exposedPort, sparePort }
}

function post(port: number): Promise<string> {
  return call(port, '/slow', { method: 'POST' }).then(({ status, body }) => `${status} ${body}`, String)
}

/** Ends the held response only after a drain that overlooks it would have ended. */
async function replace(proxy: RunningProxy, held: ServerResponse): Promise<void> {
  setTimeout(() => held.end('done'), 300)
  await proxy.handOver()
  await proxy.close()
}

void t.test('a request on an exposed path', async t => {
  const { scene, held, exposedPort } = await setUp(t)
  const response = post(exposedPort)
  await until(() => held.length === 1)
  await replace(scene.api, held[0]!)
  t.equal(await response, '200 done', 'gets its response')
})

void t.test('a request on the former port of an upstream', async t => {
  const { scene, held, sparePort } = await setUp(t)
  const response = post(scene.web.port(upstream)!)
  await until(() => held.length === 1)
  const moved = { ...upstreamOf('api', 'http', apiSni, apiId), listen: { address: '127.0.0.1', port: sparePort } }
  scene.east.tell('web-sidecar-proxy', [['upstream', upstream, moved]])
  await until(() => scene.web.port(upstream) === sparePort)
  t.equal(await metricOf(scene.web, 'isthmus_proxy_connections_open\\{[^}]*door="outbound"[^}]*\\}'), 1, 'counts as open')
  await replace(scene.web, held[0]!)
  t.equal(await response, '200 done', 'gets its response')
})

void t.test('idle connections of an exposed path', async t => {
  const { scene, exposedPort } = await setUp(t, 'http2')
  const agent = new Agent({ keepAlive: true })
  await call(exposedPort, '/other', { agent })
  const session = connectHttp2(`http://127.0.0.1:${exposedPort}`)
  await once(session.request({ ':path': '/other' }).resume(), 'close')
  await scene.api.handOver(0)
  // The limit is below their idle timeouts, and does not count the time in which this process waits for a processor.
  await until(() => session.closed && Object.keys(agent.freeSockets).length === 0, 2000)
  t.ok(session.closed, 'HTTP/2 is asked to leave')
  t.same(Object.keys(agent.freeSockets), [], 'HTTP/1.1 is closed')
})
