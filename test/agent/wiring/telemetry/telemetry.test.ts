// The metrics of an agent about its CA, its store and its API, as they are scraped and sent.
import t from 'tap'
import { startAgent } from '../../../../src/agent/agent.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { agentParts } from '../../../support/scenes/agent-parts.ts'
import { call } from '../../../support/processes.ts'
import { statsdSink } from '../../../support/statsd-sink.ts'
import { eventually } from '../../../support/until.ts'

t.test('the API is measured by route, and telemetry sends it all', async t => {
  const { port: sink, lines } = await statsdSink(t)
  const to = `"127.0.0.1:${sink}"`
  const hcl = [
    `telemetry { statsd_address = ${to} dogstatsd_addr = ${to} dogstatsd_tags = ["team:a"] }`,
    'telemetry { metrics_prefix = "m" }',
  ]
  const settings = { node_name: 'a.b', ports: { http: 0, dns: -1, grpc: -1, grpc_tls: -1, server: 0 } }
  const agent = await startAgent({ dev: true, hcl, settings }, { logger: silentLogger() })
  t.teardown(() => agent.close())
  const port = Number(new URL(agent.httpUrl).port)
  for (const key of ['a', 'b']) await call(port, `/v1/kv/${key}`, { method: 'PUT', body: 'x' })
  await call(port, '/v1/kv/a?index=999999&wait=1ms')
  const { text } = await call(port, '/v1/agent/metrics?format=prometheus')
  t.same(
    text.match(/(?<=http_request_duration_seconds_count)\{.*/g)?.map(each => each.replace(/component="agent",|,component="agent"/, '')),
    ['{method="PUT",route="/v1/kv/*"} 2'],
  )
  t.match(text, /^isthmus_ca_root_expiry_seconds\S+ 31\d{7}$/m, 'ten years')
  await agent.close()
  const expected = [
    'm.a_b.agent_http_requests_total.2xx.agent:4|c',
    'm.agent_http_requests_total:4|c|#datacenter:dc1,node:a.b,team:a,class:2xx,component:agent',
  ]
  await t.resolves(eventually(() => expected.every(line => lines().includes(line))))
})

t.test('writes that fail because of the store are counted, and those that are invalid are not', async t => {
  const agent = await agentParts()
  t.teardown(() => agent.close())
  const errors = async () => (await agent.parts.metrics.getSingleMetric('isthmus_agent_store_errors_total')!.get()).values[0]!.value
  const write = async (key: string) => agent.store.txn({ ops: [{ op: 'put', key, value: Buffer.from('x') }] })
  await t.rejects(write(''))
  t.equal(await errors(), 0)
  await agent.store.close()
  await t.rejects(write('a'))
  t.ok((await errors()) > 0)
})
