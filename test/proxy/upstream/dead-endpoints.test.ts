// Connections that fail before any request: to endpoints where nothing listens, and handshakes at a sidecar.
import { once } from 'node:events'
import { connect } from 'node:net'
import { connect as connectTls } from 'node:tls'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { call, endpointAt, metricOf, startScene, until } from '../../support/scenes/proxy-scene.ts'

const scene = await startScene()
t.teardown(() => scene.close())

t.test('a request passes seven endpoints that refuse it', async t => {
  const endpoints = [...(await freePorts(7)), scene.gateway.port('wan')!].map(port => endpointAt(port))
  scene.east.tell('web-sidecar-proxy', [['endpoints', 'api-endpoints', { endpoints }]])
  const statuses: number[] = []
  await until(async () => {
    statuses.push((await call(scene.web.port('api?peer=west')!, '/')).status)
    return (await metricOf(scene.web, 'isthmus_proxy_dials_total\\{[^}]*"failed"[^}]*\\}')) >= 7
  })
  t.strictSame(new Set(statuses), new Set([200]))
})

t.test('a failed handshake counts as refused, a health check does not', async t => {
  const at = { host: '127.0.0.1', port: scene.api.port('public')! }
  const refused = () => metricOf(scene.api, 'isthmus_proxy_refused_total\\{door="inbound",reason="tls"[^}]*\\}')
  await once(connect(at).end().resume(), 'close')
  for (const socket of [connect(at).end('GET / HTTP/1.1\r\n\r\n'), connectTls({ ...at, rejectUnauthorized: false })])
    await new Promise(resolve =>
      socket
        .on('error', () => {})
        .on('close', resolve)
        .resume(),
    )
  await until(async () => (await refused()) >= 2)
  t.equal(await refused(), 2)
})
