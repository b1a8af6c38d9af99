// Access logs and traces of calls between two clusters, for each protocol.
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { connect, createServer, type ServerHttp2Stream } from 'node:http2'
import { createConnection, createServer as createTcpServer, type AddressInfo } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { byteString } from '../../../src/mesh/match/path.ts'
import type { Self } from '../../../src/mesh/snapshot/snapshot.ts'
import type { ProxyMetrics } from '../../../src/proxy/telemetry/metrics.ts'
import { startCollector } from '../../support/collector.ts'
import {
  apiId,
  apiSni,
  call,
  converse,
  endAtGateway,
  gatewaySelf,
  sidecarSelf,
  source,
  startScene,
  upstreamOf,
} from '../../support/scenes/proxy-scene.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'
import { eventually, until } from '../../support/until.ts'
import { RawClient } from '../http1/harness.ts'

const directory = (process.env['ISTHMUS_ACCESS_LOG_DIRS'] = temporaryDirectory('log'))
const path = join(directory, 'access.log')
const [scene, collector] = await Promise.all([startScene(), startCollector()])
t.teardown(async () => {
  await scene.close()
  collector.close()
})

const recording: Partial<Self> = {
  accessLogs: { enabled: true, type: 'file', path },
  tracing: { protocol: 'otlp-http', url: collector.url, percent: 0 },
}
const tell = (self: Self) =>
  scene[self.datacenter as 'east' | 'west'].tell(self.proxyId, [['self', self.proxyId, { ...self, ...recording }]])
const port = (name = 'api') => scene.web.port(`${name}?peer=west`)!
endAtGateway(scene)
for (const self of [
  sidecarSelf('east', 'web', 'tcp', 1),
  sidecarSelf('west', 'api', 'http', scene.apiApp.port),
  sidecarSelf('west', 'db', 'tcp', scene.dbApp.port),
  gatewaySelf(),
])
  tell(self)
await eventually(() =>
  [scene.web, scene.api, scene.db, scene.gateway].every(each => JSON.stringify(each.status.plan()).includes('access.log')),
)
await until('the gateway has its certificate', async () => (await call(port(), '/')).status === 200)

type Line = Record<string, unknown>
/** Waits for a line with these members. `act` is repeated until then. */
const logged = (wanted: Line, act?: () => Promise<unknown>) =>
  until(JSON.stringify(wanted), async () => {
    await act?.()
    const lines = readFileSync(path, 'utf8').trimEnd().split('\n')
    return lines.map(line => JSON.parse(line) as Line).find(line => Object.entries(wanted).every(([name, value]) => line[name] === value))
  })
const parentId = '12'.repeat(8)
const traceparent = (digit: string, flags = '01') => `00-${digit.repeat(32)}-${parentId}-${flags}`
async function spansOf(digit: string) {
  const find = (door: string) => collector.spans.find(({ traceId, tags }) => traceId === digit.repeat(32) && tags['isthmus.door'] === door)
  return Promise.all(['outbound', 'gateway', 'inbound'].map(door => until(door, async () => find(door))))
}

t.test('a request is one line at each proxy and one tree of spans, without its secrets', async t => {
  const agent = '<b>"\u202eé\u009b'
  const headers = { traceparent: traceparent('a'), tracestate: 'v=1', 'user-agent': byteString(agent), authorization: 'hunter2' }
  await call(port(), '/orders?key=hunter2', { headers })
  const common = { method: 'GET', path: '/orders?key=*', protocol: 'HTTP/1.1', response_code: 200, reason: null, user_agent: agent }
  const line = (door: string) => logged({ door, trace_id: 'a'.repeat(32) })
  t.has(await line('outbound'), {
    ...common,
    caller: 'web',
    destination: 'api@west',
    upstream_host: `127.0.0.1:${scene.gateway.port('wan')}`,
  })
  t.has(await line('gateway'), { ...common, caller: 'web@partner-east', destination: 'api', requested_server_name: apiSni })
  t.has(await line('inbound'), { ...common, caller: 'web@partner-east', intention: 'peer:partner-east/web => api' })
  const spans = await spansOf('a')
  t.same(
    spans.map(span => [span.tags['service.name'], span.kind, span.name, span.parentId]),
    [
      ['web', 'CLIENT', 'GET api@west', parentId],
      ['gateway', 'SERVER', 'GET api', spans[0]!.id],
      ['api', 'SERVER', 'GET api', spans[1]!.id],
    ],
  )
  t.ok(spans[0]!.duration > spans[1]!.duration && spans[1]!.duration > spans[2]!.duration)
  t.has(scene.apiApp.seen.at(-1)!.headers, { traceparent: `00-${'a'.repeat(32)}-${spans[2]!.id}-01`, tracestate: 'v=1' })
  t.notMatch(readFileSync(path, 'utf8') + JSON.stringify(spans), /hunter2|\u202e|\u009b/)
})

t.test('a request that is not sampled keeps its headers', async t => {
  for (const given of [traceparent('b', '00'), 'nonsense', undefined]) {
    await call(port(), '/', { headers: given === undefined ? {} : { traceparent: given } })
    t.equal(scene.apiApp.seen.at(-1)!.headers['traceparent'], given)
  }
  await call(port(), '/', { headers: { 'x-client-trace-id': '1', traceparent: 'nonsense', tracestate: 'v=1' } })
  t.match(scene.apiApp.seen.at(-1)!.headers, { traceparent: /^00-\w{32}-\w{16}-01$/, tracestate: undefined })
  await call(port(), '/', { headers: { 'x-client-trace-id': '1', traceparent: [traceparent('d'), traceparent('e')], tracestate: 'v=1' } })
  t.match(
    scene.apiApp.seen.at(-1)!.headers,
    { traceparent: /^00-(?!d{32}|e{32})\w{32}-\w{16}-01$/, tracestate: undefined },
    'two are invalid',
  )
})

t.test('a WebSocket that either side closes in order is no failure, and has the time of its handshake', async t => {
  for (const first of ['app', 'client']) {
    if (first === 'app') scene.apiApp.server.once('upgrade', (_request, socket) => socket.end())
    const client = new RawClient(port())
    client.send(`GET /${first} HTTP/1.1\r\nHost: api\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n`)
    await client.until('\r\n\r\n')
    await eventually(() => first === 'client' || client.ended)
    client.socket.end()
    for (const door of ['outbound', 'gateway', 'inbound']) {
      const { response_code, reason, upstream_service_time } = await logged({ door, path: `/${first}` })
      t.same([response_code, reason, upstream_service_time !== null], [101, null, true], `${first} first, at ${door}`)
    }
  }
})

t.test('a TCP connection that the upstream cuts off is logged as reset', async t => {
  const client = createConnection(port('db'), '127.0.0.1').on('error', () => {})
  await once(client, 'data')
  // An earlier connection to another listener may have had the same source port.
  const line = logged({ downstream_local_address: `127.0.0.1:${port('db')}`, downstream_remote_address: `127.0.0.1:${client.localPort}` })
  for (const socket of scene.dbApp.sockets) socket.resetAndDestroy()
  t.match(await line, { reason: 'upstream-reset', response_flags: 'UC' })
})

t.test('TCP connections, malformed requests and refused connections are logged', async t => {
  await converse(port('db'), 'ping')
  for (const destination of ['db@west', 'db'])
    t.ok(await logged({ destination, method: null, bytes_received: 4, bytes_sent: 18, reason: null }))
  scene.west.tell('db-sidecar-proxy', [['intentions', 'db', { sources: [] }]])
  t.ok(await logged({ destination: 'db', caller: 'web@partner-east', reason: 'denied-by-default' }, () => converse(port('db'), 'x')))
  await converse(port(), 'GET / HTTP/1.1\r\n\r\n')
  t.has(await logged({ reason: 'malformed-request' }), { response_code: 400, response_flags: 'DPE' })
  await converse(scene.gateway.port('wan')!, 'no TLS')
  t.ok(await logged({ door: 'gateway', reason: 'connection-refused' }))
})

t.test('a request that the normalization rejects is not blamed on the app', async t => {
  tell({
    ...sidecarSelf('west', 'api', 'http', scene.apiApp.port),
    requestNormalization: { pathWithEscapedSlashesAction: 'REJECT_REQUEST' },
  })
  const line = await logged({ door: 'inbound', response_code: 400 }, () => call(port(), '/a%2Fb'))
  t.has(line, { reason: 'malformed-path' })
})

t.test('a request counts as waiting until its response begins, however it ends', async t => {
  const queuesOf = (proxy: object) => [...(proxy as { metrics: ProxyMetrics }).metrics.waiting.values()]
  const waiting = (nowMs = Infinity) => [scene.web, scene.api].map(proxy => queuesOf(proxy).some(each => each.stall(nowMs)))
  t.same(waiting(), [false, false], 'the calls of the tests above have left none')
  const socket = createConnection(port(), '127.0.0.1')
  socket.write('POST / HTTP/1.1\r\nHost: api\r\nContent-Length: 2\r\n\r\nx')
  await until('both sidecars count it', async () => waiting().every(Boolean))
  t.same(waiting(performance.now()), [false, false], 'a short wait is no stall')
  socket.destroy()
  await until('neither counts it', async () => !waiting().some(Boolean))
})

t.test('HTTP/2 and gRPC have the same records, and failures the codes of why', async t => {
  const app = createServer().on('stream', (stream: ServerHttp2Stream) =>
    stream.on('error', () => {}).respond({ 'grpc-status': '5' }, { endStream: true }),
  )
  await once(app.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => void app.close())
  tell(sidecarSelf('west', 'api', 'grpc', (app.address() as AddressInfo).port))
  endAtGateway(scene, 'grpc')
  scene.east.tell('web-sidecar-proxy', [['upstream', 'api?peer=west', upstreamOf('api', 'grpc', apiSni, apiId)]])
  const ask = async (headers = {}) => {
    const session = connect(`http://127.0.0.1:${port()}`).on('error', () => {})
    const stream = session.request({ ':method': 'POST', ':path': '/shop.Orders/Get', 'content-type': 'application/grpc', ...headers })
    await once(stream.end().resume(), 'close').finally(() => session.destroy())
  }
  t.ok(
    await logged({ door: 'outbound', protocol: 'HTTP/2', response_code: 200, grpc_status: null }, () =>
      ask({ 'content-type': 'text/plain' }),
    ),
  )
  await ask({ traceparent: traceparent('c') })
  t.same(
    (await spansOf('c')).map(({ name, tags }) => [name, tags['rpc.grpc.status_code'], tags['error.type']]),
    ['5', undefined, undefined].map(error => ['shop.Orders/Get', '5', error]),
  )
  const intend = (action: string) =>
    scene.west.tell('api-sidecar-proxy', [['intentions', 'api', { sources: [source('web', action, 'partner-east')] }]])
  intend('deny')
  for (const door of ['inbound', 'outbound']) t.ok(await logged({ door, grpc_status: 7, reason: 'denied' }, ask))
  intend('allow')
  tell(sidecarSelf('west', 'api', 'grpc', 1))
  for (const door of ['inbound', 'outbound']) t.ok(await logged({ door, grpc_status: 14, reason: 'app-unreachable' }, ask))
  await scene.gateway.close()
  t.match(await logged({ reason: 'gateway-unreachable' }, ask), { response_flags: 'UF', upstream_transport_failure_reason: /^127.0.0.1:/ })
  scene.east.tell('web-sidecar-proxy', [['endpoints', 'api-endpoints', { endpoints: [] }]])
  t.ok(await logged({ reason: 'no-endpoint', response_flags: 'UH' }, ask))
})

t.test('a request that a stopping proxy cuts is not blamed on the app or the client', async t => {
  const [stopping, app] = [await startScene(), createTcpServer()]
  t.teardown(() => stopping.close().finally(() => app.close()))
  await once(app.listen(0, '127.0.0.1'), 'listening')
  const self = { ...sidecarSelf('west', 'api', 'http', (app.address() as AddressInfo).port), ...recording }
  stopping.west.tell(self.proxyId, [['self', self.proxyId, self]])
  await eventually(() => JSON.stringify(stopping.api.status.plan()).includes('access.log'))
  const hasArrived = new Promise(resolve => app.on('connection', socket => socket.on('error', () => {}).on('data', resolve)))
  const answer = call(stopping.web.port('api?peer=west')!, '/unanswered').catch(() => {})
  await hasArrived
  await Promise.all([stopping.api.close(), answer])
  t.has(await logged({ door: 'inbound', path: '/unanswered' }), { reason: 'proxy-closed' })
})
