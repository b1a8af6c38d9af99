// Inbound usage by peer and caller: the counts equal what was sent, and a peer that invents names displaces nobody.
import { once } from 'node:events'
import { connect as connectHttp2, createServer } from 'node:http2'
import { connect, type AddressInfo } from 'node:net'
import t from 'tap'
import { addUp } from '../../../src/lib/metrics.ts'
import { TrafficHistory } from '../../../src/proxy/control/traffic-history.ts'
import { countedBetween, takeSample } from '../../../src/proxy/control/traffic-sample.ts'
import { callerLimits } from '../../../src/proxy/telemetry/caller-usage.ts'
import { ProxyMetrics, recordRequest } from '../../../src/proxy/telemetry/metrics.ts'
import {
  call,
  converse,
  endAtGateway,
  Load,
  metricOf,
  source,
  startInstance,
  startScene,
  until,
  webId,
} from '../../support/scenes/proxy-scene.ts'

const ofWeb = (name: string, more = '') => `isthmus_proxy_caller_${name}\\{service="\\w+",caller="web",peer="partner-east",${more}[^}]*\\}`
const [received, sent] = [ofWeb('bytes_total', 'direction="received"'), ofWeb('bytes_total', 'direction="sent"')]

for (const gateway of ['passes TLS through', 'terminates TLS'])
  t.test(`counted requests equal those sent, behind a gateway that ${gateway}`, async t => {
    const scene = await startScene()
    t.teardown(() => scene.close())
    if (gateway === 'terminates TLS') {
      endAtGateway(scene)
      await until(() => JSON.stringify(scene.gateway.status.plan()).includes('"upstream":"api"'))
    }
    const port = scene.web.port('api?peer=west')!
    await call(port, '/', { method: 'POST', body: 'x'.repeat(100_000) })
    t.equal(Math.floor((await metricOf(scene.api, received)) / 1000), 100)
    const load = new Load(() => port, 8)
    const answered = (status: number) => load.answers.filter(each => each.status === status).length
    await until(() => answered(200) > 300)
    await load.stop()
    scene.west.tell('api-sidecar-proxy', [['intentions', 'api', { sources: [source('web', 'deny', 'partner-east')] }]])
    await until(async () => load.answers.push(await call(port, '/')) > 0 && answered(403) === 3)
    const counted = (status: string) => metricOf(scene.api, ofWeb('requests_total', `class="${status}"`))
    t.same(await counted('2xx'), answered(200) + 1, 'every successful request is counted')
    t.same(await counted('4xx'), 3, 'every denied request is counted')
    t.equal(await metricOf(scene.api, ofWeb('request_duration_seconds_count')), load.answers.length + 1)
  })

t.test('calls over a quota count as refusals of their caller', async t => {
  const scene = await startScene()
  t.teardown(() => scene.close())
  for (const name of ['api', 'db']) {
    const sources = [{ ...source('web', 'allow', 'partner-east', name), limits: { requestsPerSecond: 0.001 } }]
    scene.west.tell(`${name}-sidecar-proxy`, [['intentions', name, { sources }]])
  }
  await until(async () => (await call(scene.web.port('api?peer=west')!, '/')).status === 429)
  t.equal(await metricOf(scene.api, ofWeb('requests_total', 'class="4xx"')), 1)
  await until(async () => (await converse(scene.web.port('db?peer=west')!, 'x')).heard === '')
  await until(async () => (await metricOf(scene.db, ofWeb('failed_connections_total'))) === 1)
})

t.test('HTTP/2 requests are counted, and the bytes of a stream before it ends', async t => {
  const scene = await startScene()
  const app = createServer((request, response) => request.pipe(response.writeHead(Number(request.url.slice(1))))).listen(0, '127.0.0.1')
  await once(app, 'listening')
  const api = await startInstance(scene, 'api-2', (app.address() as AddressInfo).port, { protocol: 'http2' })
  const { certPem: cert, keyPem: key } = await scene.mint.leaf(scene.eastRoot, { san: `URI:${webId}` })
  const client = connectHttp2(`https://127.0.0.1:${api.port('public')}`, { cert, key, rejectUnauthorized: false })
  t.teardown(async () => {
    client.destroy()
    app.close()
    await api.close()
    await scene.close()
  })
  await Promise.all(Array.from({ length: 50 }, (_, i) => once(client.request({ ':path': i < 5 ? '/500' : '/200' }).resume(), 'close')))
  const open = client.request({ ':path': '/200', ':method': 'POST' }).resume()
  open.write(Buffer.alloc(200_000))
  await until(async () => (await metricOf(api, sent)) > 200_000)
  const counted = (status: string) => metricOf(api, ofWeb('requests_total', `class="${status}"`))
  t.same(await counted('2xx'), 45, 'the successful requests are counted')
  t.same(await counted('5xx'), 5, 'the failed requests are counted')
  await once(open.end(), 'close')
})

t.test('the bytes of a TCP connection are counted while it is open, and only once', async t => {
  const scene = await startScene()
  t.teardown(() => scene.close())
  const port = scene.web.port('db?peer=west')!
  const lines = [ofWeb('connections_total'), ofWeb('failed_connections_total'), received, sent]
  const counted = () => Promise.all(lines.map(line => metricOf(scene.db, line)))
  const socket = connect(port, '127.0.0.1').resume()
  socket.write(Buffer.alloc(70_000))
  await until(() => socket.bytesRead === 70_014)
  t.same(await counted(), [1, 0, 70_000, 70_014])
  await once(socket.end('x'), 'close')
  scene.dbApp.close()
  await converse(port, '')
  await until(async () => (await counted())[1] === 1)
  t.same(await counted(), [2, 1, 70_001, 70_015])
})

t.test('invented names fill only the series and the report rows of their peer, and its total stays exact', async t => {
  const metrics = new ProxyMetrics('sidecar')
  const before = takeSample(metrics, 0)
  const request = (service: string, peer: string) => {
    recordRequest(metrics.callers.of('api', { service, peer }), { status: 403, grpcStatus: -1, durationMs: 1, upgradeMs: 0 })
    metrics.denials({ service, peer }, 'denied').count += 1
  }
  for (let i = 0; i < 6000; i++) request(`name-${i % 3000}`, 'hostile')
  request('web', 'east')
  const worker = await metrics.registry.getMetricsAsJSON()
  const text = await addUp([worker, worker])
  t.equal(text.match(/^isthmus_proxy_caller_requests_total/gm)!.length, callerLimits.remote + 2)
  for (const name of ['caller_requests_total', 'denials_total']) t.match(text, new RegExp(`${name}.*caller="web",peer="east".* 2\n`))
  const { callers = [] } = countedBetween(before, takeSample(metrics, 1), undefined)
  t.has(callers.pop(), { service: 'web', peer: 'east', requests: 1, clientErrors: 1 })
  t.same(callers.length, 32, 'the hostile peer fills only 32 rows')
  t.same(
    callers.reduce((sum, { requests }) => sum + requests, 0),
    6000,
    'their total is exact',
  )
})

t.test('the history has a rate for each 10 s, averages over a gap, and ends after 5 minutes', async t => {
  const metrics = new ProxyMetrics('sidecar')
  const history = new TrafficHistory(takeSample(metrics, 0))
  for (const [peer, atMs] of [
    ['', 5000],
    ['east', 10_000],
    ['east', 30_000],
  ] as const) {
    metrics.callers.of('db', { service: 'web', peer }).connections += 100
    history.add(takeSample(metrics, atMs))
  }
  t.same(
    history.report().history!.map(({ peer, calls }) => `${peer}: ${calls.slice(-4).join()}`),
    [': 0,20,5,5', 'east: 0,10,5,5'],
  )
  history.add(takeSample(metrics, 330_000))
  t.same(history.report(), {})
})
