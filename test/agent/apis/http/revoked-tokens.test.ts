// What goes on for long with a token: it ends when the token is revoked, and sees more or less as soon as its policies say so.
import t from 'tap'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { call } from '../../../support/processes.ts'
import { withTokens } from '../../../support/test-tokens.ts'
import { until } from '../../../support/until.ts'
import { capabilityHeaders, ownCapabilities } from '../../../../src/wire/snapshots/proxy-capabilities.ts'

const agent = await agentWithHttp()
t.teardown(() => agent.close())
const tokens = withTokens(agent)
const { catalog, localAgent } = agent.parts
for (const name of ['web', 'db'])
  await catalog.register({ node: 'n1', address: '10.0.0.1', service: { id: name, service: name, port: 80 } })

const all =
  'service_prefix "" { policy = "write" } node_prefix "" { policy = "read" } agent_prefix "" { policy = "read" } event_prefix "" { policy = "read" }'
const get = (path: string, token: string) => call(agent.server.port, path, { headers: { 'X-Consul-Token': token } })

/** Long enough for a request to be waiting; one that came later would be answered alike. */
const arrived = () => new Promise(resolve => setTimeout(resolve, 100))

t.test('a blocking query of any kind ends with its token', async t => {
  const paths = [
    '/v1/health/service/web',
    '/v1/catalog/services',
    '/v1/agent/connect/ca/leaf/web',
    '/v1/event/list',
    '/v1/internal/ui/services',
  ]
  agent.parts.events.fire({
    ID: '7e2a1a8e-7f7c-4b6b-8a4e-0c8c4c1f0f01',
    Name: 'e',
    Payload: null,
    NodeFilter: '',
    ServiceFilter: '',
    TagFilter: '',
    Version: 1,
  })
  for (const path of paths) {
    await tokens.set('t', all)
    const { headers } = await get(path, 't')
    const query = get(`${path}?index=${headers['x-consul-index'] as string}&wait=60s`, 't')
    await arrived()
    await tokens.revoke('t')
    const { status, text } = await query
    t.same([status, text], [403, 'ACL not found'], path)
  }
})

t.test('a token that is gone when the wait is over gets no empty answer', async t => {
  await tokens.set('t', all)
  const { headers } = await get('/v1/health/service/web', 't')
  const query = get(`/v1/health/service/web?index=${headers['x-consul-index'] as string}&wait=300ms`, 't')
  setTimeout(() => void tokens.revoke('t'), 290)
  const { status, json } = await query
  t.ok(status === 403 || (json as unknown[]).length === 1, 'denied, or in time')
})

t.test('a blocking query answers when its token may see something else', async t => {
  await tokens.set('t', 'service "web" { policy = "read" }')
  const first = await get('/v1/catalog/services', 't')
  t.same(first.json, { web: [] }, 'the token sees only web')
  t.same(first.headers['x-consul-results-filtered-by-acls'], 'true', 'a header says that results were filtered')
  const query = get(`/v1/catalog/services?index=${first.headers['x-consul-index'] as string}&wait=60s`, 't')
  await arrived()
  await tokens.set('t', 'service_prefix "" { policy = "read" }')
  const second = await query
  t.same(Object.keys(second.json as object).sort(), ['consul', 'db', 'web'])
  t.notOk('x-consul-results-filtered-by-acls' in second.headers)
  t.ok(Number(second.headers['x-consul-index']) > Number(first.headers['x-consul-index']), 'the index tells that the answer is another')
})

interface Line {
  kind: string
  name?: string
  value?: { endpoints?: unknown[] } | null
}

/** A streamed answer: its lines as they come, and whether it has ended. */
async function stream(path: string, token: string) {
  const response = await fetch(`${agent.url}${path}`, { headers: { 'X-Consul-Token': token, ...capabilityHeaders(ownCapabilities) } })
  const seen = { status: response.status, text: '', ended: false }
  void (async () => {
    try {
      for await (const chunk of response.body!) seen.text += Buffer.from(chunk).toString()
    } catch {
      // Broken off: that is an end, too.
    }
    seen.ended = true
  })()
  return seen
}

t.test('a proxy is told of the endpoints that its token may see, and nothing more after its end', async t => {
  await localAgent.registerService({
    name: 'shop',
    port: 9000,
    connect: { sidecarService: { name: '', proxy: { mode: '', meshGateway: {}, expose: {}, upstreams: [upstream('db')] } } },
  })
  await catalog.register({
    node: 'n1',
    address: '10.0.0.1',
    service: {
      id: 'db-proxy',
      service: 'db-proxy',
      kind: 'connect-proxy',
      port: 20_000,
      proxy: { mode: '', meshGateway: {}, expose: {}, destinationServiceName: 'db' },
    },
  })
  await tokens.set('proxy', 'service "web" { policy = "write" }')
  t.equal((await stream('/v1/internal/isthmus/snapshot/shop-sidecar-proxy', 'proxy')).status, 403, 'the token of another service')
  await tokens.set('proxy', 'service "shop" { policy = "write" }')
  const seen = await stream('/v1/internal/isthmus/snapshot/shop-sidecar-proxy', 'proxy')
  const endpoints = () => {
    const lines = seen.text
      .split('\n')
      .filter(Boolean)
      .map(line => JSON.parse(line) as Line)
    return lines.findLast(each => each.kind === 'endpoints')?.value?.endpoints?.length
  }
  await until('the first set', async () => seen.text.includes('"sync"'))
  t.same(seen.status, 200, 'the stream is open')
  t.same(endpoints(), 0, 'the proxy gets no endpoints that its token may not see')
  await tokens.set(
    'proxy',
    'service "shop" { policy = "write" } service_prefix "db" { policy = "read" } node_prefix "" { policy = "read" }',
  )
  await until('the endpoint', async () => endpoints() === 1)
  // As after a restore, the data of the snapshot change together with the token.
  await arrived()
  const check = { checkId: 'alive', name: 'alive', status: 'passing', serviceId: 'db-proxy' }
  await Promise.all([catalog.register({ node: 'n1', address: '10.0.0.1', check }), tokens.revoke('proxy')])
  await until('the end of the stream', async () => seen.ended)
  t.equal(endpoints(), 1, 'the proxy keeps its last plan')
})

t.test('the log is shown for as long as the agent may be read', async t => {
  await tokens.set('t', all)
  const seen = await stream('/v1/agent/monitor', 't')
  t.equal(seen.status, 200)
  await tokens.set('t', 'node_prefix "" { policy = "read" }')
  await until('the end of the stream', async () => seen.ended)
})

function upstream(destinationName: string) {
  return {
    destinationType: 'service',
    destinationName,
    localBindPort: 9191,
    meshGateway: {},
  }
}
