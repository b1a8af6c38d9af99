// Which partition serves a request, and what tokens of each may do there.
import { pino } from 'pino'
import t from 'tap'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { client, enforced, fill, must, newTeam, root } from './teams.ts'

const logged: { msg: string }[] = []
const agent = await agentWithHttp({ acl: enforced, logger: pino({}, { write: line => void logged.push(JSON.parse(line)) }) })
t.teardown(() => agent.close())
const admin = client(agent.url, root)
const [a, b] = [await newTeam(agent.url, 'team-a'), await newTeam(agent.url, 'team-b')]
await fill(a.ask, 'of-a')
await fill(b.ask, 'of-b')
await fill(admin, 'of-default')

let policies = 0
async function tokenWith(Rules: string, by = admin) {
  const { Name } = await must(by('PUT acl/policy', { Name: `p${(policies += 1)}`, Rules }))
  return client(agent.url, (await must(by('PUT acl/token', { Policies: [{ Name }] }))).SecretID)
}

t.test('the query, the header, the body or the token names the partition', async t => {
  const inB = client(agent.url, root, { 'X-Consul-Partition': 'team-b' })
  const read = [admin('kv/a/x?raw'), admin('kv/a/x?raw&partition=default'), admin('kv/a/x?raw&partition=Team-A'), inB('kv/a/x?raw')]
  const texts = (await Promise.all([...read, inB('kv/a/x?raw&partition=team-a'), b.ask('kv/a/x?raw')])).map(each => each.text)
  t.same(texts, ['of-default', 'of-default', 'of-a', 'of-b', 'of-a', 'of-b'])
  await must(
    admin('PUT catalog/register', { Node: 'n9', Address: '10.0.0.9', Partition: 'team-a', Service: { Service: 'x', Partition: 'team-a' } }),
  )
  await must(admin('PUT txn', [{ KV: { Verb: 'set', Key: 'by-txn', Partition: 'team-b' } }]))
  t.match(await must(a.ask('health/service/x')), [{ Node: { Partition: 'team-a' }, Service: { Partition: 'team-a' } }])
  t.match(await must(b.ask('kv/by-txn')), [{ Partition: 'team-b' }])
  t.notMatch((await admin('health/service/web?partition=default')).text, 'Partition')
})

t.test('a request with two partitions, or with one that does not exist, is refused', async t => {
  const set = (Partition?: string) => ({ KV: { Verb: 'set', Key: 'k', Partition } })
  const two = { status: 400, text: /is about the partitions "[\w-]+" and "[\w-]+"/ }
  t.match(await admin('PUT txn', [set('team-a'), set()]), two)
  t.match(await admin('PUT txn?partition=team-b', [set('team-a')]), two)
  t.match(await admin('PUT catalog/register', { Node: 'n', Partition: 'team-a', Service: { Partition: 'team-b' } }), two)
  t.match(await admin('kv/k?partition=team-c'), { status: 400, text: /^Partition does not exist: "team-c"/ })
  t.match(await admin('kv/k?partition=../x'), { status: 400, text: /is not a partition name/ })
  t.match(await admin('PUT agent/service/register', { Name: 'x', Partition: 'team-a' }), { status: 400, text: /in the partition default/ })
  t.equal((await admin('kv/k')).status, 404)
})

t.test('policies of the default partition reach others by blocks, of which the most specific counts', async t => {
  const ask = await tokenWith(`
    key "a/of-default" { policy = "read" }
    partition_prefix "team-" { key_prefix "" { policy = "write" } peering = "write" }
    partition "team-b" { namespace_prefix "" { key_prefix "" { policy = "read" } } }`)
  const status = async (request: string) => (await ask(request, request.startsWith('PUT') ? '1' : undefined)).status
  t.same(
    await Promise.all(
      ['kv/a/of-default', 'kv/a/x', 'PUT kv/y?partition=team-a', 'kv/a/x?partition=team-b', 'PUT kv/y?partition=team-b'].map(status),
    ),
    [200, 403, 200, 200, 403],
  )
  t.equal((await ask('POST peering/token', { PeerName: 'p', Partition: 'team-a' })).status, 200, 'also where only the body names it')
  t.equal((await ask('POST peering/token', { PeerName: 'p' })).status, 403)
  const plain = await tokenWith('key_prefix "" { policy = "write" }')
  t.match(await plain('kv/a/x?partition=team-a'), { status: 403, text: /lacks permission in partition "team-a"/ })
  const names = async (by: typeof ask) => (await must(by('partitions'))).map((each: { Name: string }) => each.Name)
  t.same(await names(plain), ['default'], 'a token without partition rules lists only default')
  t.same(await names(a.ask), ['team-a'], "a partition's token lists only its own")
  t.same(await names(admin), ['default', 'team-a', 'team-b'], 'the administrator lists all partitions')
})

t.test('the operator of a partition gives rights only there', async t => {
  const write = (Rules: string) => a.ask('PUT acl/policy', { Name: 'wide', Rules })
  t.match(await write('partition "team-b" { acl = "write" }'), { status: 500, text: /grants permissions only there/ })
  t.match(await write('partition_prefix "" { acl = "write" }'), { status: 500, text: /grants permissions only there/ })
  t.match(await a.ask('PUT acl/token', { Policies: [{ Name: 'global-management' }] }), { status: 500 })
  t.match(await a.ask('PUT acl/token', { SecretID: b.token }), { status: 500, text: /already in use/ })
  for (const other of [admin, b.ask]) {
    const { AccessorID } = await must(other('acl/token/self'))
    t.match(await a.ask('PUT acl/token', { AccessorID: AccessorID.toUpperCase() }), { status: 500, text: /already in use/ })
  }
  const ask = await tokenWith('operator = "write" partition "team-a" { key_prefix "" { policy = "read" } }', a.ask)
  t.equal((await ask('kv/a/x?raw')).text, 'of-a')
  t.equal((await ask('DELETE partition/team-b')).status, 403)
})

t.test('a revoked token ends its blocking query in another partition', async t => {
  const ask = await tokenWith('partition "team-a" { key_prefix "" { policy = "read" } }')
  const { index } = await ask('kv/a/x?partition=team-a')
  const waiting = ask(`kv/a/x?partition=team-a&index=${index}&wait=30s`)
  await must(admin(`DELETE acl/token/${(await must(ask('acl/token/self'))).AccessorID}`))
  t.match(await waiting, { status: 403, text: 'ACL not found' })
})

t.test('a team reads the instances that are exported to it, and nothing beside them', async t => {
  const exportTo = (Partition: string, ...names: string[]) =>
    must(
      a.ask('PUT config', {
        Kind: 'exported-services',
        Name: 'team-a',
        Services: names.map(Name => ({ Name, Consumers: [{ Partition }] })),
      }),
    )
  const refused = { status: 403, text: /no partition team-a exports "\w+" to team-b/ }
  t.match(await b.ask('health/connect/app?partition=team-a'), refused)
  await exportTo('team-b', 'app')
  const { json, index } = await b.ask('health/connect/app?partition=team-a')
  t.match(json, [{ Service: { ID: 'app1-sidecar-proxy', Partition: 'team-a' } }])
  t.same(json[0].Service.Proxy.Upstreams, undefined)
  t.match(await must(b.ask('catalog/service/app?partition=team-a')), [{ ServiceID: 'app1', Partition: 'team-a' }])
  t.match(await b.ask('health/service/web?partition=team-a'), refused)
  t.equal((await (await tokenWith('key "k" { policy = "read" }', b.ask))('health/service/app?partition=team-a')).status, 403)
  await exportTo('team-b', 'app', 'db')
  t.equal((await b.ask('health/connect/app?partition=team-a')).index, index, 'another export does not show in the index')
  const changed = b.ask(`health/connect/app?partition=team-a&index=${index}&wait=30s`)
  await must(a.ask('PUT catalog/deregister', { Node: 'n1', ServiceID: 'app1-sidecar-proxy' }))
  t.same((await changed).json, [])
  const ended = b.ask(`health/connect/app?partition=team-a&index=${(await changed).index}&wait=30s`)
  await exportTo('default', 'app')
  t.match(await ended, refused)
})

t.test('a certificate names the partition', async t => {
  t.match((await must(a.ask('agent/connect/ca/leaf/web'))).ServiceURI, /\.consul\/ap\/team-a\/ns\/default\/dc\/dc1\/svc\/web$/)
  t.match((await must(admin('agent/connect/ca/leaf/web'))).ServiceURI, /\.consul\/ns\/default\/dc\/dc1\/svc\/web$/)
})

t.test('rules in a block of the default namespace count, and grant nothing about the cluster', async t => {
  const ask = await tokenWith(`
    key_prefix "" { policy = "read" }
    namespace_prefix "" { key "a/x" { policy = "deny" } key "ns" { policy = "write" } acl = "write" }
    namespace "other" { key "a/of-default" { policy = "deny" } }`)
  const answers = [ask('kv/a/x'), ask('PUT kv/ns', '1'), ask('acl/tokens'), ask('kv/a/of-default?ns=default')]
  t.same(
    (await Promise.all(answers)).map(each => each.status),
    [403, 200, 403, 200],
  )
})

t.test('files for Consul Enterprise may name the default namespace, and their own partition', async t => {
  const gateway = (Partition: string, Namespace: string) =>
    b.ask('PUT config', { Kind: 'terminating-gateway', Name: 'out', Namespace, Services: [{ Name: 'far', Partition, Namespace }] })
  t.equal((await gateway('team-b', 'default')).status, 200)
  t.match(await gateway('team-a', 'default'), { status: 400, text: /cannot name another partition/ })
  t.match(await gateway('team-b', 'other'), { status: 400, text: /namespaces are/ })
})

t.test('a prepared query looks in the partition of its service, if that exports it', async t => {
  const { ID } = await must(b.ask('POST query', { Service: { Service: 'db', Partition: 'team-a' } }))
  const tags = async () =>
    (await must(b.ask(`query/${ID}/execute`))).Nodes.flatMap((each: { Service: { Tags: string[] } }) => each.Service.Tags)
  t.same(await tags(), [])
  await must(
    a.ask('PUT config', { Kind: 'exported-services', Name: 'team-a', Services: [{ Name: 'db', Consumers: [{ Partition: 'team-b' }] }] }),
  )
  t.same(await tags(), ['of-a'])
})

t.test('a token that asks outside of its partition is logged, once', async t => {
  const { AccessorID: accessor } = await must(a.ask('acl/token/self'))
  logged.length = 0
  for (const request of ['kv/x?partition=team-b', 'kv/y?partition=team-b', 'snapshot']) t.equal((await a.ask(request)).status, 403)
  const denials = logged.filter(({ msg }) => msg === 'permission denied')
  t.equal(denials.length, 2)
  t.match(denials, [
    { partition: 'team-a', accessor, from: '127.0.0.1', request: 'GET /v1/kv/*', about: 'partition team-b' },
    { partition: 'team-a', accessor, request: 'GET /v1/snapshot', about: 'the cluster' },
  ])
})

t.test('a service cannot make itself a mesh gateway', async t => {
  const rules = (name: string) => `service "${name}" { policy = "write" } service "${name}-sidecar-proxy" { policy = "write" }`
  const [blog, named, operator] = [
    await tokenWith(rules('blog')),
    await tokenWith(rules('mesh-gateway')),
    await tokenWith(`${rules('blog')} mesh = "write"`),
  ]
  const Kind = 'mesh-gateway'
  const ways = (Service: string): [string, unknown][] => [
    ['PUT agent/service/register', { Kind, Name: Service, Port: 1 }],
    ['PUT catalog/register', { Node: 'n1', SkipNodeUpdate: true, Service: { Kind, Service, Port: 1 } }],
    ['PUT txn', [{ Service: { Verb: 'set', Node: 'n1', Service: { Kind, ID: Service, Service, Port: 1 } } }]],
  ]
  const bySidecar = ['PUT agent/service/register', { Name: 'blog', Connect: { SidecarService: { Kind } } }] as const
  const report = { ID: 'i', Address: '10.0.0.1', Services: [{ Kind, ID: 'blog', Service: 'blog', Port: 1 }] }
  const onOwnNode = ['PUT internal/isthmus/proxy-node/blog--host', report] as const
  const refused = { text: /lacks permission 'mesh:write'/ }
  for (const [request, body] of [...ways('blog'), bySidecar, onOwnNode]) t.match(await blog(request, body), refused, request)
  for (const [request, body] of ways(Kind)) t.equal((await named(request, body)).status, 200, request)
  for (const [request, body] of ways('blog')) t.equal((await operator(request, body)).status, 200, request)
  t.match(
    await blog('PUT internal/isthmus/sign/blog?proxy-node=n1', { CSR: 'x' }),
    refused,
    'nor get the certificate of one in the catalog',
  )
  t.match(
    await blog('PUT internal/isthmus/sign/blog', { CSR: 'x' }),
    { text: /not one PEM block/ },
    'at an agent, the registering token counts',
  )
})
