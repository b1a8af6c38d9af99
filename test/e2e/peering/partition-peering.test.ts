// Two admin partitions of east each peer with the cluster west, under the same name: team-a dials, team-b accepts. `api` is http, `db` is tcp.
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { ClusterProcess, until } from '../../support/processes.ts'
import { admit, peer, reach, reachesState, Tenant, upstreamsTo } from '../../support/scenes/tenant.ts'

t.setTimeout(600_000)
const [east, west] = await Promise.all([ClusterProcess.startInsecure('east'), ClusterProcess.startInsecure('west')])
const [a, b, partner] = await Promise.all([
  Tenant.start({ port: east.ports.http }, 'team-a'),
  Tenant.start({ port: east.ports.http }, 'team-b'),
  Tenant.start({ port: west.ports.http }),
])
t.teardown(() => Promise.all([a, b, partner, east, west].map(each => each.stop())))
const ports = await freePorts(8)
const [toA, toB, fromA, fromB] = [0, 2, 4, 6].map(at => ports.slice(at, at + 2)) as [number[], number[], number[], number[]]
const both = (text: string) => [text, text]
const denied = ['403', 'closed']
const read = async (tenant: Tenant, path: string) => (await tenant.api('GET', path)).json

await Promise.all([peer([partner, 'one'], [a, 'partner']), peer([b, 'partner'], [partner, 'two'])])
await Promise.all([a.exports(['partner'], 'api', 'db'), b.exports(['partner'], 'api', 'db'), partner.exports(['one', 'two'], 'api', 'db')])
const [gatewayOfA, gatewayOfB] = await Promise.all([
  a.gateway(),
  b.gateway(),
  partner.gateway(),
  ...[a, b, partner].flatMap(each => [each.service('api'), each.service('db')]),
  a.service('web', upstreamsTo('partner', fromA)),
  b.service('web', upstreamsTo('partner', fromB)),
  partner.service('web', [...upstreamsTo('one', toA), ...upstreamsTo('two', toB)]),
])

await t.test('the partner reaches each partition, as far as the intentions of that one allow', async t => {
  await Promise.all([admit(a, 'partner'), admit(b, 'partner')])
  await t.resolves(reach([...toA, ...toB], [...both('team-a'), ...both('team-b')]))
  await admit(b)
  await t.resolves(reach([...toA, ...toB], [...both('team-a'), ...denied]))
  await admit(b, 'partner')
})

await t.test('an intention of the partner for one partition does not admit the namesake of the other', async t => {
  await admit(partner, 'one')
  await t.resolves(reach([...fromA, ...fromB], [...both('default'), ...denied]))
  await admit(partner, 'two')
  await t.resolves(reach([...fromA, ...fromB], [...denied, ...both('default')]))
  await admit(partner, 'one', 'two')
})

await t.test('what the partner knows of a peer has nothing of the other partition', async t => {
  await b.api('PUT', '/v1/catalog/register', { Node: 'node-of-team-b', Address: '127.0.0.1', Service: { Service: 'only-team-b' } })
  await b.exports(['partner'], '*')
  await until('it is imported', async () => 'only-team-b' in ((await read(partner, '/v1/catalog/services?peer=two')) as object))
  for (const [name, own, other, port] of [
    ['one', 'team-a', 'team-b', gatewayOfA],
    ['two', 'team-b', 'team-a', gatewayOfB],
  ] as const) {
    const lists = ['catalog/services', 'catalog/nodes', 'health/service/api', 'health/connect/api', 'health/connect/db']
    const paths = [`/v1/peering/${name}`, ...lists.map(each => `/v1/${each}?peer=${name}`)]
    const answers = await Promise.all(paths.map(path => read(partner, path)))
    t.notMatch(JSON.stringify(answers), other)
    t.match(answers[0], { Remote: { Partition: own, Datacenter: 'east' } })
    const SpiffeID = [new RegExp(`/ap/${own}/ns/default/dc/east/svc/api$`)]
    t.match(answers[4], { length: 1, 0: { Service: { Port: port, Connect: { PeerMeta: { SpiffeID } } } } })
  }
  t.same((await east.api('GET', '/v1/peerings')).json, [], 'the default partition has no peer')
})

await t.test('two partitions of one cluster are told to export instead of peering', async t => {
  const token = (await a.api('POST', '/v1/peering/token', { PeerName: 'neighbour' })).json as object
  t.match(await b.api('POST', '/v1/peering/establish', { PeerName: 'neighbour', ...token }, true), {
    status: 500,
    text: /^cannot create a peering within the same cluster .*: isthmus services export --name SERVICE --consumer-partitions team-b$/,
  })
  t.equal((await b.api('GET', '/v1/peering/neighbour', undefined, true)).status, 404)
})

await t.test('a token that was changed to name another partition gives no trust', async t => {
  await east.api('PUT', '/v1/partition', { Name: 'team-c' })
  const made = (await east.api('POST', '/v1/peering/token?partition=team-c', { PeerName: 'partner' })).json as { PeeringToken: string }
  const PeeringToken = btoa(atob(made.PeeringToken).replace('"team-c"', '"team-d"'))
  await partner.api('POST', '/v1/peering/establish', { PeerName: 'three', PeeringToken })
  const refusal = /trust bundle of the peer is refused: it is of the partition \\"team-c\\", but the peering was made with \\"team-d/
  await t.resolves(until('it is refused', async () => refusal.test((await partner.api('GET', '/v1/peering/three')).text)))
})

await t.test('both peerings go on after the server of the partitions was killed', async t => {
  await east.killAgent()
  await east.restartAgent()
  for (const team of [a, b]) await team.exports(['partner'], 'api')
  const imports = (name: string) => read(partner, `/v1/health/service/db?peer=${name}`) as Promise<unknown[]>
  for (const name of ['one', 'two']) await until(`${name} has withdrawn db`, async () => (await imports(name)).length === 0)
  for (const team of [a, b]) await team.exports(['partner'], 'api', 'db')
  await t.resolves(reach(ports, ['team-a', 'team-b', 'default', 'default'].flatMap(both)))
})

await t.test('deleting a partition ends its peering, and not that of the other', async t => {
  await east.api('DELETE', '/v1/partition/team-a?force')
  await reachesState(partner, 'one', 'TERMINATED')
  await until('its imports are gone', async () => JSON.stringify(await read(partner, '/v1/catalog/services?peer=one')) === '{}')
  await t.resolves(reach([...toB, ...fromB], [...both('team-b'), ...both('default')]))
  await t.resolves(reach([toA[1]!, fromA[1]!], both('closed')), 'its proxies still run, and get no call through')
  t.match(await read(partner, '/v1/peering/two'), { State: 'ACTIVE' })
})
