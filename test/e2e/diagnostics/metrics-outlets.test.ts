// A sidecar with two workers and without an agent: its port for Prometheus, DogStatsD and `top` all have the sum of the workers.
import { writeFileSync } from 'node:fs'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { startApp } from '../../support/scenes/one-cluster.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'
import { statsdSink } from '../../support/statsd-sink.ts'
import { eventually } from '../../support/until.ts'

t.test('the metrics of a proxy go where proxy-defaults say', async t => {
  const [cluster, app, sink] = await Promise.all([ClusterProcess.startInsecure('east'), startApp(), statsdSink(t)])
  t.teardown(async () => {
    await cluster.stop()
    app.close()
  })
  const [upstream, sidecar, metrics] = (await freePorts(3)) as [number, number, number]
  const defaults = (Config: object) =>
    cluster.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http', ...Config } })
  const written = await defaults({
    envoy_prometheus_bind_addr: `127.0.0.1:${metrics}`,
    envoy_dogstatsd_url: `udp://127.0.0.1:${sink.port}`,
    envoy_stats_flush_interval: '300ms',
  })
  t.equal(written.headers['x-isthmus-note'], undefined)
  const file = join(cluster.directory, 'web.json')
  const proxy = { upstreams: [{ destination_name: 'api', local_bind_port: upstream }] }
  const { port } = app.address() as AddressInfo
  writeFileSync(file, JSON.stringify({ service: { name: 'web', port, connect: { sidecar_service: { port: sidecar, proxy } } } }))
  await cluster.proxy('web', 'sidecar', '--service', file, '--node', 'box', '--address', '127.0.0.1', '--workers', '2')
  await cluster.api('PUT', '/v1/agent/service/register', { Name: 'api', Port: port, Connect: { SidecarService: {} } })
  const api = await cluster.proxy('api', 'sidecar', '--for', 'api', '--workers', '2')
  await t.resolves(
    eventually(() => api.log().includes('cannot listen on envoy_prometheus_bind_addr')),
    'a second proxy of the host serves without the port',
  )
  const isReported = async () => /A proxy of api on \S+ cannot listen on .* so Prometheus lacks/.test((await cluster.cli('top')).stdout)
  await t.resolves(until('that is a problem', isReported))
  await until('a request crosses', async () => (await call(upstream, '/')).status === 200)
  await Promise.all(Array.from({ length: 19 }, () => call(upstream, '/')))

  const scraped = async () => (await call(metrics, '/metrics', { headers: { host: 'box.example' } })).text
  await until('20 are scraped', async () => /requests_total\{.*"2xx".*service="web"\} 20\n/.test(await scraped()))
  t.equal((await call(metrics, '/plan')).status, 404)
  const increases = () => sink.lines().map(line => Number(/^isthmus.proxy_requests_total:(\d+)\|c.*2xx.*service:web/.exec(line)?.[1] ?? 0))
  await t.resolves(eventually(() => increases().reduce((sum, each) => sum + each, 0) === 20))
  t.equal(((await cluster.api('GET', '/v1/isthmus/scrape-targets')).json as unknown[]).length, 1)
  await until('top has both workers', async () => /^box\/web-sidecar-proxy +up +2 +7\dh$/m.test((await cluster.cli('top', 'web')).stdout))

  await cluster.restartProxy('web')
  t.match(await until('the port answers', scraped), 'service="web"', 'a successor has the port')
  t.notMatch(cluster.proxies.get('web')!.log(), 'cannot listen')
  await defaults({ envoy_prometheus_bind_addr: '127.0.0.1:0' })
  await until('the port is closed', () => scraped().then(() => false, Boolean))
  await t.resolves(until('the problem ends', async () => !(await isReported())))
  const targets = async () => (await cluster.api('GET', '/v1/isthmus/scrape-targets')).json as { targets: [string] }[]
  await until('both proxies are listed', async () => (await targets()).length === 2)
  const ports = (await targets()).map(each => Number(each.targets[0].split(':')[1]))
  const services = async () =>
    new Set(await Promise.all(ports.map(async each => /service="(\w+)"/.exec((await call(each, '/metrics')).text)?.[1])))
  t.same(await services(), new Set(['api', 'web']), 'with port 0, the workers of each proxy share one free port')
  await cluster.restartProxy('web')
  t.same(await until('the ports answer', services), new Set(['api', 'web']), 'a successor has the free port')
  await defaults({})
  await t.resolves(until('the free port is closed', () => call(ports[0]!, '/metrics').then(() => false, Boolean)))
})
