// examples/monitoring with Prometheus' own tools. Five incidents happen, and `isthmus top` and an alert must find each.
import { spawnSync } from 'node:child_process'
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { against } from '../../cli/harness.ts'
import { agentWithHttp } from '../../support/scenes/agent-parts.ts'
import { fakeClockLibrary, withFakeClock } from '../../support/fake-clock-library.ts'
import { onlyDeep } from '../../support/deep.ts'
import { freePorts } from '../../support/free-ports.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'
import { lacksPrometheus, monitoringExample, startPrometheus } from '../../support/prometheus.ts'
import { startRelay } from '../../support/network/relay.ts'
import { withTokens } from '../../support/test-tokens.ts'
import { peer } from '../../support/scenes/two-clusters.ts'

const read = (name: string) => readFileSync(join(monitoringExample, name), 'utf8')

function dashboardQueries() {
  const { panels } = JSON.parse(read('dashboard.json')) as { panels: { title: string; targets?: { expr: string; interval?: string }[] }[] }
  return panels.flatMap(({ title, targets = [] }) => targets.map(each => ({ title, ...each })))
}

/** In east, which Prometheus scrapes, web calls each of `called` five times a second. The sidecar of `job` reaches its agent through a relay. */
async function startScene(t: Test, called: string[], interval?: string) {
  const [east, west] = await Promise.all([
    ClusterProcess.startInsecure('east', { default_intention_policy: 'deny' }),
    ClusterProcess.startInsecure('west'),
  ])
  const prometheus = await startPrometheus(east.directory, east.ports.http, interval)
  const delays = new Map<string, number>()
  const app = createServer(({ url = '' }, response) => setTimeout(() => response.end(), delays.get(url.slice(1)) ?? 0))
  await new Promise<void>(resolve => app.listen(0, '127.0.0.1', resolve))
  const ports = await freePorts(called.length + 1)
  const upstreams = called.map(DestinationName => ({ DestinationName, LocalBindPort: ports.pop()! }))
  const callAll = () => Promise.allSettled(upstreams.map(each => call(each.LocalBindPort, `/${each.DestinationName}`)))
  const load = setInterval(() => void callAll(), 200)
  t.teardown(async () => {
    clearInterval(load)
    await Promise.all([prometheus, west.agent, ...east.proxies.values()].map(each => each.stop('SIGKILL')))
    await Promise.all([east.stop(), west.stop()])
    app.close().closeAllConnections()
  })
  const relay = await startRelay(t, east.ports.http)
  await peer({ east, west })
  const Config = { protocol: 'http', envoy_prometheus_bind_addr: '127.0.0.1:0' }
  await east.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config })
  const startService = async (Name: string) => {
    const Proxy = { Upstreams: Name === 'web' ? upstreams : [] }
    const { port: Port } = app.address() as AddressInfo
    await east.api('PUT', '/v1/config', { Kind: 'service-intentions', Name, Sources: [{ Name: 'web', Action: 'allow' }] })
    await east.api('PUT', '/v1/agent/service/register', { Name, Port, Connect: { SidecarService: { Proxy } } })
    await east.proxy(Name, 'sidecar', '--for', Name, ...(Name === 'job' ? ['--http-addr', `127.0.0.1:${relay.port}`] : []))
  }
  const [gateway] = await Promise.all([
    east.proxy('gateway', 'gateway', '--address', `127.0.0.1:${ports.pop()}`),
    ...['web', ...called].map(startService),
  ])
  return { east, west, gateway, prometheus, delays, relay }
}

t.test('promtool accepts the configuration and the rules, and each rule has a test', { skip: lacksPrometheus }, async t => {
  for (const command of ['check config prometheus.yml', 'test rules alerts-check.yml']) {
    const { status, stdout, stderr } = spawnSync('promtool', command.split(' '), { cwd: monitoringExample, encoding: 'utf8' })
    t.equal(status, 0, command, { stdout, stderr })
  }
  t.same(read('alerts-check.yml').match(/(?<=alertname: )\w+/g), read('alerts.yml').match(/(?<=alert: )\w+/g))
  const listed = read('../../docs/metrics.md')
  const unknown = read('alerts.yml')
    .match(/(?:isthmus|consul)_\w+/g)!
    .filter(name => !listed.includes(`| \`${name.replace(/_bucket$/, '')}\``))
  t.same(unknown, [], 'the rules name only metrics that exist')
})

/** The metrics that have a series from the start, at 0. */
const startAtZero = /^(?:process_cpu|isthmus_agent_(?:store_|http_requests)|isthmus_peering_repairs)/

t.test('every query suits a scrape once a minute, and counters that appear above zero', async t => {
  const root = join(monitoringExample, '../..')
  const paths = ['deploy', 'docs', 'examples']
    .flatMap(folder => readdirSync(join(root, folder), { recursive: true, encoding: 'utf8' }).map(name => join(folder, name)))
    .filter(path => /\.(?:md|ya?ml|json|tpl)$/.test(path) && !path.includes('node_modules'))
  const texts = paths.map(path => readFileSync(join(root, path), 'utf8'))
  const shortRanges = texts.flatMap(text => text.match(/\S*\[(?:\d+s|[12]m|\$__interval)[\]:]/g) ?? [])
  t.same(shortRanges, [], 'each range has two samples even if a scrape fails')
  const blind = texts.flatMap(text =>
    [...text.matchAll(/\b(?:i?rate|increase)\(\s*(\w+)[{[].*/g)]
      .filter(
        ({ 1: metric, index }) =>
          !startAtZero.test(metric!) && !text.slice(Math.max(0, index - 400), index + 200).includes(`unless ${metric} `),
      )
      .map(([query]) => query),
  )
  t.same(blind, [], 'no query ignores the first value of a series; use a recorded rate')
  const tooFine = dashboardQueries().filter(({ expr, interval }) => expr.includes('$__rate_interval') && interval !== '1m')
  t.same(tooFine, [], 'Grafana is told the scrape interval, because it assumes 15 s')
  t.same(new Set(read('alerts-check.yml').match(/(?<= interval: ).*/g)), new Set(['1m']), 'each alert is tested at that interval')
})

t.test('a recorded rate counts the first value of a new series, but not that of an old one', { skip: lacksPrometheus }, async t => {
  const cases = [
    { name: 'new', up: '1x9', values: '_x6 180x3', rate: 1 },
    { name: 'new, soon after Prometheus has started', up: '_x6 1x3', values: '_x7 180x2', rate: 1 },
    { name: 'new after a restart', up: '1x9', values: '900 stale _x5 180x2', rate: 1 },
    { name: 'older than Prometheus', up: '_x6 1x3', values: '_x6 180x3', rate: 0 },
    { name: 'back after its proxy was silent', up: '1x9', values: '180 stale _x4 180x3', rate: 0 },
    { name: 'rising', up: '1x9', values: '60+60x9', rate: 1 },
  ]
  const rules = [...read('alerts.yml').matchAll(/record: (\S+:rate3m)[^]*?rate\((\w+)/g)]
  t.ok(rules.length > 0, 'the rules are found')
  const tests = rules.flatMap(([, rule, metric]) =>
    cases.map(({ name, up, values, rate }) => ({
      name: `${rule}: ${name}`,
      interval: '1m',
      input_series: [
        { series: 'up{job="isthmus-host"}', values: up },
        { series: `${metric}{job="isthmus-host"}`, values },
      ],
      promql_expr_test: [{ expr: `round(${rule}, 0.5)`, eval_time: '8m', exp_samples: [{ labels: '{}', value: rate }] }],
    })),
  )
  const cwd = t.testdir({
    'rates.json': JSON.stringify({ rule_files: [join(monitoringExample, 'alerts.yml')], evaluation_interval: '59s', tests }),
  })
  const { status, stdout, stderr } = spawnSync('promtool', ['test', 'rules', 'rates.json'], { cwd, encoding: 'utf8' })
  t.equal(status, 0, 'promtool computes each rate', { stdout, stderr })
})

t.test('every query of the dashboard has data', { skip: lacksPrometheus }, async t => {
  const { east, prometheus } = await startScene(t, ['api'], '1s')
  await until('web has called api', async () => (await call(east.adminPort('web'), '/metrics')).text.includes('class="2xx"'))
  await east.api('DELETE', '/v1/config/service-intentions/api')
  for (const { title, expr } of dashboardQueries()) {
    const query = expr.replaceAll('$__rate_interval', '4m').replaceAll('$datacenter', 'east').replaceAll('$service', '(api|web)')
    const hasData = async () => {
      await east.api('PUT', '/v1/kv/written', String(Math.random()))
      return (await prometheus.query(query)).some(({ value }) => Number.isFinite(Number(value[1])))
    }
    t.ok(await until(query, hasData, 60_000, 200), title)
  }
})

const skip = onlyDeep || lacksPrometheus || (!fakeClockLibrary && 'libfaketime is not installed')

t.test('with ACLs, Prometheus finds the agent and the proxies', { skip: lacksPrometheus }, async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const [port] = await freePorts(1)
  const Proxy = { DestinationServiceName: 'api', Config: { envoy_prometheus_bind_addr: `:${port}` } }
  const Service = { Kind: 'connect-proxy', Service: 'api-proxy', Port: 1, Proxy }
  await call(agent.server.port, '/v1/catalog/register', { method: 'PUT', body: { Node: 'n1', Address: '127.0.0.1', Service } })
  await withTokens(agent).set('metrics', ['agent', 'service', 'node'].map(each => `${each}_prefix "" { policy = "read" }`).join('\n'))
  const prometheus = await startPrometheus(t.testdir(), agent.server.port, '1s', 'metrics')
  const found = 'up{job="isthmus-agent"} == 1 or up{job="isthmus-proxy"}'
  t.ok(await until(found, async () => (await prometheus.query(found)).length === 2, 60_000, 200).finally(() => prometheus.stop('SIGKILL')))
})

t.test('five incidents are found by top and by an alert', { skip, timeout: 600_000 }, async t => {
  const clock = join(t.testdir({ clock: '+0' }), 'clock')
  // Read by the processes that the test starts, not by this one.
  Object.assign(process.env, withFakeClock({ FAKETIME_TIMESTAMP_FILE: clock, FAKETIME_NO_CACHE: '0', FAKETIME_CACHE_DURATION: '1' }))
  const { east, west, gateway, prometheus, delays, relay } = await startScene(t, ['api', 'shop', 'job'])
  const top = async () => (await against(`127.0.0.1:${east.ports.http}`)(['top'])).stdout
  await until('all are scraped', async () => (await prometheus.query('up == 1')).length === 6, 90_000, 500)
  await until('top finds nothing', async () => (await top()).includes('No problems.'), 60_000, 500)
  t.same(await prometheus.query('ALERTS{alertstate="firing"}'), [])

  const incident = async (name: string, cause: () => unknown, text: RegExp, alert: string) => {
    const beganMs = performance.now()
    await cause()
    const seconds = async (where: string, isSeen: () => Promise<boolean>) => {
      await until(`${name} ${where}`, isSeen, 150_000, 500)
      return `${where} after ${((performance.now() - beganMs) / 1000).toFixed(1)} s`
    }
    const found = await Promise.all([
      seconds('in top', async () => text.test(await top())),
      seconds('by its alert', async () => (await prometheus.query(`ALERTS{alertstate="firing", ${alert}}`)).length === 1),
    ])
    t.pass(`${name}: ${found.join(', ')}`)
  }
  // The sidecar of job loses its agent, and four days pass. The other proxies renew their certificates.
  const expire = () => {
    relay.silence()
    writeFileSync(clock, '+96h')
  }
  await incident('certificate expired', expire, /sidecar of job on east-1 expired/, 'alertname="IsthmusCertificateExpired", service="job"')
  await Promise.all([
    incident('gateway down', () => gateway.stop('SIGKILL'), /gateway mesh-gateway is down/, 'alertname="IsthmusGatewayDown"'),
    incident('app slow', () => delays.set('api', 1200), /api is slow/, 'alertname="IsthmusAppSlow", service="api"'),
    incident('peer silent', () => west.agent.child.kill('SIGSTOP'), /Peer west (has been silent|is not)/, 'alertname="IsthmusPeerSilent"'),
    incident(
      'intention missing',
      () => east.api('DELETE', '/v1/config/service-intentions/shop'),
      /from web to shop are denied: no intention/,
      'alertname="IsthmusIntentionMissing", service="shop", caller="web"',
    ),
  ])
  t.comment(await top())
})
