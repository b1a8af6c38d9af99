// The traffic summary, scrape targets and metrics of admin partitions with the same names.
import t from 'tap'
import { trafficReportPath } from '../../../../src/wire/proxies/traffic-report.ts'
import type { TrafficView } from '../../../../src/wire/views/ui-views.ts'
import { isthmus } from '../../../cli/harness.ts'
import { twoTeams } from '../../../support/scenes/two-teams.ts'
import { eventually } from '../../../support/until.ts'

const { url, root, a, b, ask, register } = await twoTeams(t)
for (const [i, token] of [root, a, b].entries()) await register(token, 'api', { Config: { envoy_prometheus_bind_addr: `:${9100 + i}` } })

const none = { requests: 0, errors: 0, clientErrors: 0, connections: 0, failedConnections: 0, buckets: [] }
const idle = {
  process: 'a',
  windowMs: 1000,
  validMs: 600_000,
  certificateMs: null,
  boundsMs: [10],
  inbound: none,
  upstreams: [],
  denied: 0,
}
const summary = async (token: string) => (await ask(token, '/v1/isthmus/traffic')).json as TrafficView
const report = (token: string, some: object) =>
  ask(token, `${trafficReportPath('api-proxy')}?proxy-node=n1`, { ...idle, deniedCallers: [], ...some })

t.test('a team sees its own rates, and of other partitions only those that it calls or exports to', async t => {
  const Services = [{ Name: 'api', Consumers: [{ Partition: 'team-b' }] }]
  await ask(a, '/v1/config', { Kind: 'exported-services', Name: 'team-a', Services })
  await Promise.all([a, b].map(summary))
  const denied = { service: 'web', peer: '', reason: 'denied-by-default', count: 1 }
  const deniedCallers = ['team-b', 'secret-team'].map(partition => ({ ...denied, partition }))
  await report(a, { inbound: { ...none, requests: 7, buckets: [7] }, denied: 2, deniedCallers })
  const calls = { ...none, service: 'api', peer: '', requests: 2, buckets: [2] }
  await report(b, { upstreams: [calls, { ...calls, partition: 'team-a', clientErrors: 2 }] })
  await eventually(async () => (await Promise.all([a, b].map(summary))).every(each => each.Services[0]!.ProxiesReporting === 1))
  const [ofA, ofB, ofDefault] = await Promise.all([a, b, root].map(summary))
  t.same(
    [ofA!, ofB!, ofDefault!].map(each => [each.Partition, ...each.Services.map(row => row.Requests)]),
    [
      ['team-a', 7],
      ['team-b', 0],
      [undefined, 0],
    ],
    'each summary counts only the inbound requests of its own partition',
  )
  const texts = (of: TrafficView, kind: string) => of.Problems.filter(each => each.Kind === kind).map(each => each.Text)
  t.same(texts(ofA!, 'intention-missing'), [
    'Calls from team-b/default/web to api are denied: no intention allows them.',
    'Calls from other services to api are denied: no intention allows them.',
  ])
  t.notMatch(JSON.stringify(ofA), /secret-team|first-server/)
  t.same(texts(ofB!, 'upstream-refusing'), [
    'All calls from api to team-a/default/api get a 4xx status; the app may refuse their Host header, partition team-a may lack an intention for them, or they are over a quota.',
  ])
  const { stdout } = await isthmus(['top', '--once', '--partition', 'team-b'], { env: { CONSUL_HTTP_ADDR: url, CONSUL_HTTP_TOKEN: root } })
  t.match(stdout, /^dc1, partition team-b, at [^]* -> api [^]* -> team-a\/default\/api /)
})

t.test('scrape targets and metrics have the label `partition`, except in default', async t => {
  const labels = { datacenter: 'dc1', node: 'n1' }
  t.same((await ask(root, '/v1/isthmus/scrape-targets')).json, [{ targets: ['127.0.0.2:9100'], labels }])
  t.same((await ask(a, '/v1/isthmus/scrape-targets')).json, [{ targets: ['127.0.0.2:9101'], labels: { ...labels, partition: 'team-a' } }])
  const { text } = await ask(root, '/v1/agent/metrics?format=prometheus')
  t.same(text.match(/(?<=^isthmus_mesh_sidecars\{state="up",).*/gm), [
    'component="agent"} 1',
    'partition="team-a",component="agent"} 1',
    'partition="team-b",component="agent"} 1',
  ])
})
