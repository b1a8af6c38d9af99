// The histogram of durations and the counts of denials by caller.
import t from 'tap'
import { addUp } from '../../../src/lib/metrics.ts'
import { maxDenialSeries, ProxyMetrics, recordRequest } from '../../../src/proxy/telemetry/metrics.ts'
import { call, converse, endAtGateway, metricOf, source, startScene, until } from '../../support/scenes/proxy-scene.ts'

const ok = { status: 200, grpcStatus: -1, durationMs: 0, upgradeMs: 0 }

t.test('a gRPC call counts by its status, and a WebSocket until its 101', async t => {
  const tallies = new ProxyMetrics('sidecar').requests('outbound', 'api')
  for (const grpcStatus of [0, 5, 7, 4, 13, 14]) recordRequest(tallies, { ...ok, grpcStatus })
  recordRequest(tallies, { ...ok, status: 101, durationMs: 20_000, upgradeMs: 2 })
  t.same(
    tallies.byClass.map(({ count }) => count),
    [0, 1, 1, 0, 2, 3],
    'each call is counted in the class of its status',
  )
  t.same(tallies.seconds.count, 0.002, 'only the time until the 101 is counted')
})

t.test('buckets are cumulative, include their bound, and add up over workers', async t => {
  const metrics = new ProxyMetrics('sidecar')
  metrics.service = 'web'
  metrics.requests('outbound', 'unused')
  for (const ms of [0.1, 1, 1.1, 59_997.8]) recordRequest(metrics.requests('outbound', 'api'), { ...ok, durationMs: ms })
  const worker = await metrics.registry.getMetricsAsJSON()
  const lines = (await addUp([worker, worker])).split('\n').filter(line => line.startsWith('isthmus_proxy_request_duration_seconds'))
  const numbers = lines.map(line => Math.round(Number(line.split(' ')[1])))
  t.same(numbers, [2, 4, ...Array.from({ length: 13 }, () => 6), 8, 120, 8])
  t.match(lines[15], '_bucket{door="outbound",upstream="api",service="web",le="+Inf",component="sidecar"}')
})

t.test('callers beyond the limit are counted together', async t => {
  const metrics = new ProxyMetrics('sidecar')
  for (let i = 0; i < maxDenialSeries + 10; i++) metrics.denials({ service: `web-${i}`, peer: 'east' }, 'denied').count += 1
  metrics.denials({ service: 'web-0', peer: 'east' }, 'denied').count += 1
  const { values } = await metrics.registry.getSingleMetric('isthmus_proxy_denials_total')!.get()
  t.same(values.length, maxDenialSeries + 1, 'the surplus callers share one series')
  t.same(values[0]!.value, 2, 'a known caller keeps its own series')
  t.match(values.at(-1), { labels: { caller: '*' }, value: 10 })
})

t.test('a denial names the caller behind a gateway, and that of a TCP connection', async t => {
  const scene = await startScene()
  t.teardown(() => scene.close())
  endAtGateway(scene)
  scene.west.tell('api-sidecar-proxy', [['intentions', 'api', { sources: [source('web', 'deny', 'partner-east')] }]])
  scene.west.tell('db-sidecar-proxy', [['intentions', 'db', { sources: [] }]])
  await until(async () => (await call(scene.web.port('api?peer=west')!, '/')).status === 403)
  await until(async () => (await converse(scene.web.port('db?peer=west')!, 'x')).heard === '')
  const line = (service: string, reason: string) =>
    `isthmus_proxy_denials_total\\{service="${service}",caller="web",peer="partner-east",reason="${reason}"[^}]*\\}`
  t.equal(await metricOf(scene.api, line('api', 'denied')), 1)
  await converse(scene.web.port('db?peer=west')!, 'x')
  t.ok((await metricOf(scene.db, line('db', 'denied-by-default'))) >= 1)
})
