// What the report and the log say of requests that ACLs deny, and of records that they leave out of an answer.
import t, { type Test } from 'tap'
import { decode } from 'dns-packet'
import { createLogger, silentLogger } from '../../../../src/lib/log.ts'
import { DefaultCalls } from '../../../../src/proxy/control/default-calls.ts'
import { AclPolicy, AclToken } from '../../../../src/mesh/acl/records.ts'
import { Denials } from '../../../../src/agent/identity/acl/denials.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { dnsServerOf } from '../../../support/network/dns-server.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { call } from '../../../support/processes.ts'
import { askUdp, digQuery } from '../../mesh/dns/client.ts'
import { capabilityHeaders, ownCapabilities } from '../../../../src/wire/snapshots/proxy-capabilities.ts'

const root = '11111111-2222-3333-4444-555555555555'
const anonymous = '00000000-0000-0000-0000-000000000002'

interface Report {
  Tokens: { AccessorID: string; Denials: { From: string; Request: string }[]; Rules: string }[]
}

async function enforcing(t: Test) {
  const lines: string[] = []
  const logger = createLogger({ level: 'warn', stream: { write: (line: string) => void lines.push(line) } })
  const agent = await agentWithHttp({ grpc: false, logger, defaultAction: 'deny', acl: { tokens: { initialManagement: root } } })
  t.teardown(() => agent.close())
  const { catalog, kv } = agent.parts
  await catalog.register({ node: 'n1', address: '10.0.0.1', service: { id: 'api', service: 'api', port: 80 } })
  for (const key of ['app/sub/k1', 'app/sub/k2']) await kv.put(key, Buffer.from('1'), {})
  const ask = (path: string, token = '', from?: string) =>
    call(agent.server.port, path, { headers: { ...(token && { 'X-Consul-Token': token }), ...(from && { 'X-Forwarded-For': from }) } })
  const report = async () => (await ask('/v1/acl/report', root)).json as Report
  return { agent, ask, report, lines }
}

t.test('records left out of an answer are in the report and the log while ACLs are enforced', async t => {
  const { agent, ask, report, lines } = await enforcing(t)
  const dns = await dnsServerOf(agent)
  t.teardown(() => dns.close())
  t.same((await ask('/v1/health/service/api')).json, [])
  t.same(decode((await askUdp(dns.port, digQuery('api.service.consul', 'A')))!).answers, [])
  t.same((await ask('/v1/catalog/services')).json, {})
  t.same((await ask('/v1/catalog/nodes')).json, [])
  t.equal((await ask('/v1/kv/app?recurse')).status, 404)
  const { Tokens } = await report()
  const [http, byDns] = [Tokens.find(each => each.Denials[0]!.From !== 'dns')!, Tokens.find(each => each.Denials[0]!.From === 'dns')!]
  t.same(
    http.Rules.split('\n'),
    ['key_prefix "app" { policy = "read" }', 'node_prefix "" { policy = "read" }', 'service_prefix "" { policy = "read" }'],
    'the rules are about what was asked for, not about what exists today',
  )
  t.same(byDns.Rules.split('\n'), ['node_prefix "" { policy = "read" }', 'service "api" { policy = "read" }'])
  const logged = lines.map(line => JSON.parse(line) as { permission?: string; accessor?: string; msg: string })
  for (const permission of ['service:read "api"', 'key_prefix:read "app"']) {
    const line = logged.find(each => each.permission === permission)
    t.match(line, { accessor: 'none', msg: 'permission denied' }, permission)
  }
})

t.test('a key with a rule of its own is named, and not the prefix that the token may read already', async t => {
  const { agent, ask, report } = await enforcing(t)
  const { policies, tokens } = agent.parts.acl
  const rules = 'key_prefix "app" { policy = "read" } key "app/sub/k2" { policy = "deny" }'
  const { id } = await policies.writePolicy(AclPolicy.parse({ name: 'most', rules }))
  const { secretId } = await tokens.create(AclToken.parse({ policies: [{ id, name: '' }] }))
  t.equal(((await ask('/v1/kv/app?recurse', secretId)).json as []).length, 1)
  t.match((await report()).Tokens, [{ Denials: [{ Resource: 'key', Name: 'app/sub/k2' }] }])
})

t.test('endpoints that the token of a proxy may not see are reported', async t => {
  const { agent, report } = await enforcing(t)
  const write = async <T>(path: string, body: object) =>
    (await call(agent.server.port, path, { method: 'PUT', body, headers: { 'X-Consul-Token': root } })).json as T
  const Upstreams = [{ DestinationName: 'api', LocalBindPort: 9191 }]
  await write('/v1/agent/service/register', { Name: 'api', Port: 81, Connect: { SidecarService: {} } })
  await write('/v1/acl/policy', { Name: 'small', Rules: 'service "web" { policy = "write" }' })
  const { AccessorID, SecretID } = await write<Record<string, string>>('/v1/acl/token', { Policies: [{ Name: 'small' }] })
  await write('/v1/agent/service/register', {
    Name: 'web',
    Token: SecretID,
    Port: 80,
    Connect: { SidecarService: { Proxy: { Upstreams } } },
  })
  const ending = new AbortController()
  const { status, body } = await fetch(`${agent.url}/v1/internal/isthmus/snapshot/web-sidecar-proxy`, {
    headers: { 'X-Consul-Token': SecretID!, ...capabilityHeaders(ownCapabilities) },
    signal: ending.signal,
  })
  t.equal(status, 200)
  await body!.getReader().read()
  ending.abort()
  const { Rules } = (await report()).Tokens.find(each => each.AccessorID === AccessorID)!
  t.match(Rules, /^node_prefix "" \{ policy = "read" \}\nservice "api/)
})

t.test('the report leaves out what is allowed by now', async t => {
  const { agent, ask, report } = await enforcing(t)
  const { policies, tokens, denials } = agent.parts.acl
  const write = async (path: string, body: object) =>
    t.equal((await call(agent.server.port, path, { method: 'PUT', body, headers: { 'X-Consul-Token': root } })).status, 200)
  const policy = await policies.writePolicy(AclPolicy.parse({ name: 'small', rules: 'key "a" { policy = "read" }' }))
  const made = async () => tokens.create(AclToken.parse({ policies: [{ id: policy.id, name: '' }] }))
  const [kept, deleted] = [await made(), await made()]
  for (const key of ['b', 'c']) for (const { secretId } of [kept, deleted]) t.equal((await ask(`/v1/kv/${key}`, secretId)).status, 403)
  for (const source of ['web', 'jobs']) denials.noteCall(source, 'api', true)
  const left = async () => {
    const { Tokens, CallsWithoutIntention } = (await report()) as Report & { CallsWithoutIntention: { Source: string }[] }
    const names = Tokens.map(each => [each.AccessorID, ...each.Denials.map(denial => (denial as unknown as { Name: string }).Name)])
    return [...names, ...CallsWithoutIntention.map(each => each.Source)]
  }
  t.same(await left(), [[kept.accessorId, 'b', 'c'], [deleted.accessorId, 'b', 'c'], 'web', 'jobs'])
  await policies.writePolicy(AclPolicy.parse({ id: policy.id, name: 'small', rules: 'key_prefix "b" { policy = "read" }' }))
  await tokens.delete(deleted.accessorId)
  await write('/v1/connect/intentions/exact?source=web&destination=api', { SourceType: 'consul', Action: 'deny' })
  t.same(await left(), [[kept.accessorId, 'c'], 'jobs'])
})

t.test('a denial is logged with its accessor, and again after an hour with its count', async t => {
  const lines: Record<string, unknown>[] = []
  const clock = new FakeClock()
  const logger = createLogger({ stream: { write: (line: string) => void lines.push(JSON.parse(line) as Record<string, unknown>) } })
  const denials = new Denials({ clock, logger })
  const note = () =>
    denials.note({ accessorId: root, from: '127.0.0.1', request: 'GET /v1/kv/*' }, [{ resource: 'key', access: 'read', name: 'a' }], true)
  for (let i = 0; i < 61; i++) {
    note()
    await clock.advance(60_000)
  }
  t.match(lines, [
    { accessor: root, permission: 'key:read "a"', count: undefined },
    { accessor: root, count: 61 },
  ])
  t.equal(lines.length, 2)
})

t.test('clients without a token are told apart by their address', async t => {
  const { agent, report } = await enforcing(t)
  for (const from of ['10.0.0.1', '10.0.0.2']) {
    const permission = { resource: 'key', access: 'write', name: from } as const
    agent.parts.acl.denials.note({ accessorId: anonymous, from, request: 'PUT /v1/kv/*' }, [permission], true)
  }
  t.same(
    (await report()).Tokens.map(each => [each.Denials[0]!.From, each.Rules]),
    ['10.0.0.1', '10.0.0.2'].map(from => [from, `key "${from}" { policy = "write" }`]),
  )
})

t.test('calls that no intention allows are reported while ACLs are enforced, those of peers are not', async t => {
  const { agent, ask, report } = await enforcing(t)
  const { ca, localAgent } = agent.parts
  await localAgent.registerService({ name: 'api', port: 80, connect: { sidecarService: { name: '' } } })
  for (const [caller, domain] of [
    ['web', ca.trustDomain],
    ['far', '11111111-2222-3333-4444-555555555555.consul'],
  ] as const) {
    const { status } = await call(agent.server.port, '/v1/internal/isthmus/default-call/api-sidecar-proxy', {
      method: 'PUT',
      body: { Caller: `spiffe://${domain}/ns/default/dc/dc1/svc/${caller}` },
      headers: { 'X-Consul-Token': root },
    })
    t.equal(status, 200)
  }
  t.match(await report(), { CallsWithoutIntention: [{ Source: 'web', Destination: 'api' }] })
  t.equal(((await ask('/v1/acl/report', root)).json as { CallsWithoutIntention: [] }).CallsWithoutIntention.length, 1)
})

t.test(
  'a proxy names a caller again after 30 s, because an agent that restarted has forgotten it, and when calls end otherwise',
  async t => {
    const clock = new FakeClock()
    const told: unknown[] = []
    const agent = { put: async (_path: string, body: unknown) => void told.push(body) }
    const calls = new DefaultCalls({ agent, proxyId: 'api', logger: silentLogger(), signal: new AbortController().signal, clock })
    for (let i = 0; i < 45; i++) {
      calls.note('web', i < 40 ? 'allow' : 'deny')
      await clock.advance(1000)
    }
    t.same(told.length, 3, 'at first, after 30 s, and when the default action changes')
  },
)
