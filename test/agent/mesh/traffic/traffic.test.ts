// The traffic summary of one server, from reports that the test sends: sums, permissions, limits, and the text of `isthmus top`.
import t, { type Test } from 'tap'
import { clockProblems } from '../../../../src/agent/operations/diagnostics/clock-problems.ts'
import type { Authorizer } from '../../../../src/mesh/acl/authorizer.ts'
import { keptReportLimits, ProxyReports } from '../../../../src/agent/mesh/traffic/proxy-reports.ts'
import { topLines } from '../../../../src/cli/commands/diagnostics/top/top-lines.ts'
import { decode } from '../../../../src/lib/shape.ts'
import { TrafficSummary } from '../../../../src/mesh/diagnostics/traffic-summary.ts'
import { HeardProxies, proxyKey, trafficReportPath, type TrafficReport } from '../../../../src/wire/proxies/traffic-report.ts'
import { viewsPath } from '../../../../src/wire/views/ui-views.ts'
import { against, isthmus } from '../../../cli/harness.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { call } from '../../../support/processes.ts'
import { root, withTokens } from '../../../support/test-tokens.ts'

const none = { requests: 0, errors: 0, clientErrors: 0, connections: 0, failedConnections: 0, buckets: [] }
const idle: TrafficReport = {
  process: 'a',
  windowMs: 10_000,
  validMs: 600_000,
  certificateMs: 36_000_000,
  boundsMs: [10, 1000, 2000],
  inbound: none,
  upstreams: [],
  denied: 0,
  deniedCallers: [],
}

async function scene(t: Test) {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const tokens = withTokens(agent)
  const ask = (path: string, token = root, body?: object) =>
    call(agent.server.port, path, { method: body ? 'PUT' : 'GET', body, headers: { 'X-Consul-Token': token } })
  for (const [i, name] of ['api', 'secret'].entries()) {
    const Proxy = { DestinationServiceName: name, Config: { envoy_prometheus_bind_addr: `:${9102 + i}` } }
    const Service = { Kind: 'connect-proxy', Service: `${name}-proxy`, Port: 1, Proxy }
    await ask('/v1/catalog/register', root, { Node: 'n1', Address: '127.0.0.2', Service })
  }
  agent.parts.traffic.reports.read()
  const report = (name: string, some: object, token = root) =>
    ask(`${trafficReportPath(`${name}-proxy`)}?proxy-node=n1`, token, { ...idle, ...some })
  const summary = async (query = '', token = root) => {
    const decoded = decode(TrafficSummary, (await ask(`/v1/isthmus/traffic${query}`, token)).json)
    if (!decoded.ok) throw new Error(JSON.stringify(decoded.issues))
    return decoded.value
  }
  return { agent, tokens, ask, report, summary }
}

t.test('workers are added up, a repeated report counts once, and nothing is stored', async t => {
  const { agent, ask, report, summary } = await scene(t)
  const { revision } = agent.store
  for (const _ of [1, 2]) await report('api', { inbound: { ...none, requests: 80, buckets: [80] }, ofLaterRelease: true })
  await report('api', { process: 'b', windowMs: 5000, inbound: { ...none, requests: 10, errors: 1, buckets: [0, 0, 10] } })
  agent.parts.traffic.reports.noteCertificate(proxyKey('n1', 'secret-proxy'), Date.now() - 3.5 * 3_600_000)
  const { services, proxies, problems } = await summary('?name=API')
  t.has(services, [{ service: 'api', requests: 10, errors: 0.2, p50Ms: 5, p90Ms: 1414.21, p99Ms: 1414.21 }])
  t.has(proxies, [{ proxyId: 'api-proxy', workers: 2 }])
  t.equal(problems[0]!.text, 'api is slow: more than one request in ten takes over 500ms (estimated p90: 1.4s).')
  t.has(await summary('?limit=1'), {
    problems: [{ text: 'The certificate of the sidecar of secret on n1 expired 3h ago.' }],
    omitted: { services: 1 },
  })
  t.equal(agent.store.revision, revision)
  t.match(await report('api', { windowMs: 0 }), { status: 400, text: /windowMs/ })
  t.match(await report('unknown', {}), { status: 404 })
  t.match(await ask('/v1/isthmus/traffic?limit=many'), { status: 400, text: /give a number of rows/ })
})

t.test('check names a proxy or server with a wrong clock, to those who may read its node', async t => {
  const { agent, tokens, report, summary } = await scene(t)
  await tokens.set('t', 'service "api" { policy = "read" }')
  await report('api', { nowMs: Date.now() - 3.5 * 3_600_000 })
  t.match(await isthmus(['check'], { env: { ISTHMUS_HTTP_ADDR: agent.url, ISTHMUS_HTTP_TOKEN: root } }), {
    code: 1,
    stdout: /clocks\n.*\n.*The clock of n1 is 3h behind/,
  })
  t.notMatch(JSON.stringify(await summary('', 't')), 'clock-skew')
  const heard = HeardProxies.parse({ ...agent.parts.traffic.heard(), reports: [] })
  const seenAt = (ms: number) => [
    ...clockProblems({ heard: [heard], nowMs: heard.clock!.nowMs + ms, tables: agent.parts.tables }, {
      allows: () => true,
    } as unknown as Authorizer),
  ]
  t.strictSame(seenAt(5000), [])
  t.match(seenAt(-30_000), [{ severity: 'warning', text: /alpha is 30s ahead/ }])
})

t.test("a proxy is named if its clock differs from that of its node's other proxies", async t => {
  const { tokens, report, summary } = await scene(t)
  await tokens.set('t', 'node_prefix "" { policy = "read" }')
  for (const process of ['a', 'b']) await report('secret', { process, nowMs: Date.now() - 2.5 * 3_600_000 })
  await report('api', { nowMs: Date.now() })
  const skews = async (token: string) => (await summary('', token)).problems.flatMap(each => (each.kind === 'clock-skew' ? each.text : []))
  const text = (who: string) => `The clock of ${who} on n1 is 2h behind that of the leading server.`
  t.strictSame(await skews(root), [text('the sidecar of secret')], 'it is named once for all its workers')
  t.strictSame(await skews('t'), [text('a proxy')], 'a token that cannot read its service does not learn the name')
})

t.test('usage is added up by caller over workers, and a caller that the token may not read has no name', async t => {
  const { tokens, report, summary } = await scene(t)
  await tokens.set('t', 'service "api" { policy = "read" } node_prefix "" { policy = "read" }')
  const counts = { ...none, requests: 100, errors: 10, buckets: [100], receivedBytes: 500, sentBytes: 6_000_000 }
  const callers = [
    { service: 'secret', peer: '', ...counts },
    { service: 'web', peer: 'east', ...counts },
  ]
  for (const process of ['a', 'b']) await report('api', { process, callers })
  const lines = topLines(await summary(), { sort: 'name', width: Infinity, maxProblems: 0 }).map(({ text }) => text.replaceAll(/ +/g, ' '))
  t.ok(lines.includes('web@east to api 20.0 10% 0 0 100B 1.2MB 5.0ms'), lines.join('\n'))
  const seen = await summary('', 't')
  t.has(seen.services[0]!.callers, [{ service: '', peer: '', requests: 40 }])
  t.notMatch(JSON.stringify(seen), /secret|east/)
})

t.test('a token learns no name that it may not read, and reports only for its service', async t => {
  const { tokens, ask, report, summary } = await scene(t)
  await tokens.set('t', 'service_prefix "api" { policy = "write" } node_prefix "" { policy = "read" }')
  const secret = { service: 'secret', peer: '' }
  const upstreams = [{ ...secret, ...none, requests: 5, errors: 5 }]
  await report('api', { upstreams, denied: 10, deniedCallers: [{ ...secret, reason: 'denied-by-default', count: 10 }] }, 't')
  t.equal((await report('secret', {}, 't')).status, 403)
  t.equal((await summary()).problems[0]!.source, 'secret')
  const seen = await summary('', 't')
  t.notMatch(JSON.stringify(seen), 'secret')
  t.equal(seen.problems[0]!.text, 'Calls from other services to api are denied: no intention allows them.')
  t.notMatch(JSON.stringify(await summary('', '')), /api|secret|n1/)
  t.equal((await ask('/v1/isthmus/traffic', 'unknown')).status, 403)
  t.match(await ask('/v1/isthmus/scrape-targets', ''), { status: 403, text: /service:read/ })
  t.same((await ask('/v1/isthmus/scrape-targets', 't')).json, [{ targets: ['127.0.0.2:9102'], labels: { datacenter: 'dc1', node: 'n1' } }])
})

t.test('the detail of a cause needs all services and nodes, and errors of the app have no cause', async t => {
  const { tokens, report, summary } = await scene(t)
  await tokens.set('t', 'service_prefix "" { policy = "read" } node "n1" { policy = "read" }')
  const cause = { reason: 'of-later-release', detail: '127.0.0.9:1', count: 4 }
  const failing = { ...none, peer: '', requests: 10, cause }
  await report('api', {
    upstreams: [
      { ...failing, service: 'a', errors: 5 },
      { ...failing, service: 'b', errors: 10 },
    ],
  })
  const texts = async (token: string) => (await summary('?name=api', token)).problems.filter(each => each.source).map(({ text }) => text)
  t.same(await texts(root), [
    '50% of the calls from api to a fail: the proxy fails them (of-later-release, 127.0.0.9:1).',
    '100% of the calls from api to b fail.',
  ])
  t.match(await texts('t'), ['(of-later-release).'])
})

t.test('the long poll of the web UI is not timed', async t => {
  const { ask } = await scene(t)
  t.equal((await ask(`${viewsPath}?view=cluster`)).status, 200)
  const { text } = await ask('/v1/agent/metrics?format=prometheus')
  t.match(text, 'route="/v1/catalog/register"')
  t.notMatch(text, viewsPath)
})

t.test('top shows control characters and right-to-left marks as text, and fits a narrow terminal', async t => {
  const { agent, report, summary } = await scene(t)
  const service = 'a\x1b[2J\u009b\u202e\n"<b>'
  await report('api', { upstreams: [{ ...none, service, peer: 'west', requests: 20, errors: 20, buckets: [20] }] })
  const top = (...args: string[]) => against(agent.url)(['top', '--token', root, ...args])
  const [table, json] = [await top(), await top('--format', 'json')]
  t.match(table.stdout, /^ -> a\\u001b\[2J\\u009b\\u202e\S+<b>@west +2\.0 +100% +0 +5\.0ms +5\.0ms +5\.0ms$/m)
  t.match(table.stdout, /^CRITICAL {2}100% of the calls from api to a\\u001b/m)
  t.match(table.stdout + json.stdout, /^[ -~\n]+$/)
  t.has(JSON.parse(json.stdout), { Services: [{ Upstreams: [{ Service: service }] }] })
  const narrow = topLines(await summary(), { sort: 'rate', width: 40, maxProblems: 0 }).map(({ text }) => text)
  t.match(narrow.join('\n'), /^SERVICE {10}UP +REQ\/S +ERR +DENY\/S$/m)
  t.match(await top('--interval', '1h'), { code: 1, stderr: /between 500ms and 20s/ })
})

t.test('reports are limited in size and rate, and end when no summary is asked for', async t => {
  const clock = new FakeClock()
  const reports = new ProxyReports(clock)
  reports.take('early', idle, 1)
  for (let i = 0; i < 1000; i++) reports.follow(`p${i}`)
  t.same(reports.read().reports, [])
  t.equal(reports.ask?.everyMs, 5000)
  for (let i = 0; i < 100; i++) reports.take('one', { ...idle, process: `${i}` }, 500_000)
  t.equal(reports.read().reports.length, 2)
  for (let i = 0; i < 1000; i++) reports.take(`p${i}`, idle, 500_000)
  t.equal(reports.read().reports.length, Math.floor(keptReportLimits.bytes / 500_000))
  await Promise.resolve(clock.advance(keptReportLimits.watchMs))
  t.equal(reports.ask, undefined)
  t.same(reports.read().reports, [])
})
