// What the agent does for the web UI in admin partitions: views, previews, and notes of writes.
import { randomUUID } from 'node:crypto'
import t from 'tap'
import { silentLogger, startAgent } from '../../../../../src/index.ts'
import { views } from '../../../../../src/agent/apis/http/ui/views.ts'
import type { WhyReport } from '../../../../../src/mesh/explain/why-report.ts'
import { viewsPath, type ServiceRow, type ViewsAnswer, type WhatIfAnswer } from '../../../../../src/wire/views/ui-views.ts'
import { call } from '../../../../support/processes.ts'
import { twoTeams } from '../../../../support/scenes/two-teams.ts'

const { port, root, a, b, ask, register } = await twoTeams(t)
const send = (token: string, method: string, path: string, body?: object) =>
  call(port, path, { method, body, headers: { 'X-Consul-Token': token } })
const write = (token: string, entry: object) => ask(token, '/v1/config', entry)
const exportOf = (...names: string[]) => ({
  Kind: 'exported-services',
  Name: 'team-a',
  Services: names.map(Name => ({ Name, Consumers: [{ Partition: 'team-b' }] })),
})

async function view<Value>(token: string, key: string, { partition = '', version = '' } = {}) {
  const { json } = await ask(token, `${viewsPath}?view=${encodeURIComponent(`${version}:${key}`)}${partition && `&partition=${partition}`}`)
  return (json as ViewsAnswer).views[key] as { version: string; value: Value; put?: Value; error?: { status: number } }
}

async function tokenWith(Name: string, Rules: string, by: string = root): Promise<string> {
  await ask(by, '/v1/acl/policy', { Name, Rules })
  return ((await ask(by, '/v1/acl/token', { Policies: [{ Name }] })).json as { SecretID: string }).SecretID
}

const preview = async (entry: object) => (await send(b, 'POST', '/v1/isthmus/whatif', { Write: [entry] })).json as WhatIfAnswer
const calls = ({ Changed }: WhatIfAnswer) =>
  Changed.map(each => `${each.Source} ${each.Destination} ${each.Before.Verdict} ${each.After.Verdict}`)

await write(b, { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
for (const name of ['api', 'quotes', 'private']) await register(a, name)
for (const name of ['quotes', 'tax']) await register(b, name)
const Upstreams = [
  { DestinationName: 'api', DestinationPartition: 'team-a', LocalBindPort: 5001 },
  { DestinationName: 'quotes', LocalBindPort: 5002 },
  { DestinationName: 'tax', LocalBindPort: 5003 },
]
await register(b, 'web', { Upstreams })
await register(root, 'web')
await write(a, exportOf('api', 'quotes'))
await write(a, { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Partition: 'team-b', Action: 'allow' }] })
await write(b, { Kind: 'service-intentions', Name: 'quotes', Sources: [{ Name: 'web', Action: 'allow' }] })
const split = (own: number) => ({
  Kind: 'service-splitter',
  Name: 'quotes',
  Splits: [{ Weight: own }, { Weight: 100 - own, Service: 'quotes', Partition: 'team-a' }],
})
await write(b, split(50))
await write(b, { Kind: 'service-resolver', Name: 'tax', Failover: { '*': { Targets: [{ Service: 'api', Partition: 'team-a' }] } } })

t.test('every view, and every list that the forms read, opens in a partition as in default', async t => {
  const keys = Object.keys(views).map(name => `${name}?name=web&kind=service-defaults&source=web&destination=web`)
  const paths = ['acl/tokens', 'acl/policies', 'acl/token/self', 'partitions', 'config/service-defaults', 'peerings']
  const internal = ['nodes', 'node/n1', 'services', 'service-topology/web?kind=', 'catalog-overview'].map(each => `internal/ui/${each}`)
  const statuses = async (token: string, partition: string) => {
    const found: Record<string, number> = {}
    for (const key of keys) found[key] = (await view(token, key, { partition })).error?.status ?? 200
    for (const path of [...paths, ...internal])
      found[path] = (await send(token, 'GET', `/v1/${path}${path.includes('?') ? '&' : '?'}partition=${partition}`)).status
    return found
  }
  const inDefault = await statuses(root, '')
  t.same(new Set(keys.map(key => inDefault[key])), new Set([200]))
  t.same(await statuses(b, ''), inDefault)
  t.same(await statuses(root, 'team-b'), inDefault)
  t.match((await view(b, 'tokens')).value, { length: 1, 0: { Policies: [{ Name: 'partition-management' }] } })
})

t.test('why shows another partition only to a token with rights there', async t => {
  const reads = (name: string) =>
    `partition "${name}" { service_prefix "" { policy = "read", intentions = "read" }, node_prefix "" { policy = "read" } }`
  const [both, one] = [await tokenWith('both', `${reads('team-a')}\n${reads('team-b')}`), await tokenWith('one', reads('team-b'))]
  await tokenWith('denied', 'partition "team-a" { service_prefix "" { policy = "deny" } }')
  const { json } = await ask(root, '/v1/acl/token', { Policies: [{ Name: 'both' }, { Name: 'denied' }] })
  const verdicts = []
  for (const token of [root, both, (json as { SecretID: string }).SecretID, one, b])
    verdicts.push((await view<WhyReport>(token, 'why?source=web&destination=team-a/default/api', { partition: 'team-b' })).value.verdict)
  t.same(verdicts, ['allow', 'allow', 'unknown', 'unknown', 'unknown'])
})

t.test('why is not shared by tokens that have the same rights here and different ones there', async t => {
  const first = randomUUID()
  const acl = { enabled: true, default_policy: 'allow', tokens: { initial_management: first } }
  const flags = { bind_addr: '127.0.0.1', ports: { http: 0, dns: -1, grpc: -1, grpc_tls: 0, server: 0 }, acl }
  const agent = await startAgent({ dev: true, env: {}, flags }, { logger: silentLogger() })
  t.teardown(() => agent.close())
  const at = Number(new URL(agent.address.url).port)
  const put = (path: string, body: object) => call(at, `/v1/${path}`, { method: 'PUT', body, headers: { 'X-Consul-Token': first } })
  for (const Name of ['team-a', 'team-b']) await put('partition', { Name })
  const Service = { Kind: 'connect-proxy', Service: 'web-proxy', Port: 1, Proxy: { DestinationServiceName: 'web', Upstreams } }
  await put('catalog/register?partition=team-b', { Node: 'n1', Address: '127.0.0.2', Service })
  const told = []
  for (const home of ['default', 'team-b']) {
    const { SecretID } = (await put(`acl/token?partition=${home}`, {})).json as { SecretID: string }
    const asked = encodeURIComponent(':why?source=web&destination=team-a/default/api')
    const { text } = await call(at, `${viewsPath}?partition=team-b&view=${asked}`, { headers: { 'X-Consul-Token': SecretID } })
    told.push(/export it:|the operator of team-a/.exec(text)?.[0])
  }
  t.same(told, ['export it:', 'the operator of team-a'])
})

t.test('the services that another partition exports are listed, and no others of it', async t => {
  const imported = (rows: ServiceRow[] = []) => rows.flatMap(row => (row.partition ? `${row.partition} ${row.service}` : [])).sort()
  const { value, version } = await view<ServiceRow[]>(b, 'services')
  t.same(imported(value), ['team-a api', 'team-a quotes'])
  t.equal(new Set(value.map(row => row.id)).size, 5)
  t.same(imported((await view<ServiceRow[]>(root, 'services')).value), [])
  t.same(imported((await view<ServiceRow[]>(await tokenWith('keys', 'key "a" { policy = "read" }', b), 'services')).value), [])
  await write(a, exportOf('*'))
  t.same(imported((await view<ServiceRow[]>(b, 'services', { version })).put), ['team-a private'])
  await write(a, exportOf('api', 'quotes'))
})

t.test('a preview warns of a split only if a caller loses by it', async t => {
  const home = await preview(split(100))
  t.same(calls(home), ['any-other-service quotes depends deny', 'web quotes depends allow'], 'the preview lists both changed calls')
  t.same(home.Breaks, false, 'the preview does not warn')
  t.match((await preview(split(0))).Changed[0]?.After, { Verdict: 'unknown', Targets: ['team-a/default/quotes'] })
  const closed = await preview({ ...split(50), Splits: [{ Weight: 50 }, { Weight: 50, Service: 'private', Partition: 'team-a' }] })
  t.match(closed, { Breaks: true, Changed: [Object, { After: { Text: /team-a does not export private to team-b/ } }] })
})

t.test('a preview tells of calls whose mesh gateway mode needs a gateway that is missing', async t => {
  const mode = (Mode: string) => ({ Kind: 'service-defaults', Name: 'web', Protocol: 'http', MeshGateway: { Mode } })
  const addGateway = (token: string) =>
    ask(token, '/v1/catalog/register', { Node: 'n1', Address: '127.0.0.2', Service: { Kind: 'mesh-gateway', Service: 'gw', Port: 1 } })
  const local = await preview(mode('local'))
  t.same(
    calls(local),
    ['web team-a/default/api unknown unreachable', 'web quotes depends allow', 'web tax deny deny'],
    'the preview lists both affected calls, and the one that loses its failover',
  )
  t.same(local.Breaks, true, 'the preview warns that calls would fail')
  t.same(local.Notes, [
    'the failover of tax to team-a/default/api would fail: the mesh gateway mode is local, and the partition team-b has no healthy mesh gateway',
  ])
  const Overrides = [{ Name: 'api', Partition: 'team-a', MeshGateway: { Mode: 'local' } }]
  t.same(calls(await preview({ ...mode(''), UpstreamConfig: { Overrides } })), ['web team-a/default/api unknown unreachable'])
  const global = { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' }, MeshGateway: { Mode: 'remote' } }
  t.ok(calls(await preview(global)).includes('web team-a/default/api unknown unreachable'))
  await addGateway(b)
  t.match((await preview(mode('local'))).Changed[0]?.After.Text, /the partition team-a has no healthy mesh gateway/)
  await addGateway(a)
  t.match(await preview(mode('local')), { ChangedCount: 0, Breaks: false, Notes: { length: 0 } })
})

t.test('a change of the protocol of a service with proxies is answered with a note', async t => {
  const noteOf = async (entry: object) => (await write(a, entry)).headers['x-isthmus-note']
  const defaults = (Name: string, Protocol: string) => ({ Kind: 'service-defaults', Name, Protocol })
  t.equal(
    await noteOf(defaults('api', 'HTTP')),
    'the protocol of "api" changes from tcp to http, which drains the open connections to its proxies',
  )
  t.same(await noteOf(defaults('api', 'http')), undefined, 'an unchanged protocol gets no note')
  t.same(await noteOf(defaults('absent', 'http')), undefined, 'a service without proxies gets no note')
  t.equal((await ask(a, '/v1/config?cas=1', defaults('api', 'grpc'))).headers['x-isthmus-note'], undefined)
  t.match(
    await noteOf({ Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'grpc' } }),
    /each service that sets none .* tcp to grpc/,
  )
  t.match((await send(a, 'DELETE', '/v1/config/service-defaults/api')).headers['x-isthmus-note'], /"api" changes from http to grpc/)
  t.match((await preview(defaults('web', 'grpc'))).Notes, [/"web" changes from http to grpc/])
  t.match(await noteOf({ Kind: 'service-defaults', Name: 'api' }), /^without Protocol, callers reach "api" by tcp .* Protocol = "grpc"$/)
})
