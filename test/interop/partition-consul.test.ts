/**
 * Two admin partitions each peer with a real Consul, which has no partitions itself: team-a dials, team-b accepts. Needs CONSUL_BIN, and an
 * Envoy for the calls. `api` is http, `db` is tcp.
 */
import { randomUUID } from 'node:crypto'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { loudly } from '../support/go-program.ts'
import { ClusterProcess, until } from '../support/processes.ts'
import { admit, peer, reach, reachesState, Tenant, upstreamsTo, type WithApi } from '../support/scenes/tenant.ts'
import { consulBin, ConsulProcess } from './consul-process.ts'
import { registerServices, startEnvoys } from './consul-services.ts'
import { envoyBin, type EnvoyProcess } from './live/envoy-process.ts'

const skip = loudly(consulBin === undefined ? 'CONSUL_BIN is not set: no partition was peered with a real Consul' : undefined)
const withoutEnvoy = skip || loudly(envoyBin === undefined ? 'ENVOY_BIN is not set: no partition called a real Envoy' : undefined)
t.setTimeout(600_000)

const both = (text: string) => [text, text]
const denied = ['403', 'closed']

interface Instance {
  Service: { Port: number; Connect: { PeerMeta: { SpiffeID: string[] } } }
}

function imported(cluster: WithApi, name: string): Promise<Instance['Service']> {
  const read = async () => ((await cluster.api('GET', `/v1/health/connect/api?peer=${name}`)).json as Instance[])[0]?.Service
  return until(`api of ${name} is imported`, read)
}

void t.test('partitions as peers of Consul', { skip }, async t => {
  // Without ACLs, Consul allows each caller of a peer that no intention names.
  const token = randomUUID()
  const [east, consul] = await Promise.all([ClusterProcess.startInsecure('east'), ConsulProcess.start('omega', { token })])
  const server = { port: east.ports.http }
  const [a, b] = await Promise.all([Tenant.start(server, 'team-a'), Tenant.start(server, 'team-b')])
  const app = createServer((_, outgoing) => outgoing.end('consul'))
  await new Promise<void>(resolve => app.listen(0, '127.0.0.1', resolve))
  const running: EnvoyProcess[] = []
  t.teardown(async () => {
    await Promise.all([a, b, east, consul, ...running.map(each => each.running)].map(each => each.stop()))
    app.close().closeAllConnections()
  })
  const ports = await freePorts(8)
  const [toA, toB, fromA, fromB] = [0, 2, 4, 6].map(at => ports.slice(at, at + 2)) as [number[], number[], number[], number[]]
  const upstreams = Object.entries({ one: toA, two: toB }).flatMap(([DestinationPeer, own]) =>
    ['api', 'db'].map((DestinationName, i) => ({ DestinationName, DestinationPeer, LocalBindPort: own[i] })),
  )
  const envoys = await registerServices(consul, (app.address() as AddressInfo).port, upstreams)
  await Promise.all([peer([consul, 'one'], [a, 'partner']), peer([b, 'partner'], [consul, 'two'])])
  const Services = ['api', 'db'].map(Name => ({ Name, Consumers: [{ Peer: 'one' }, { Peer: 'two' }] }))
  await consul.api('PUT', '/v1/config', { Kind: 'exported-services', Name: 'default', Services })
  for (const team of [a, b]) await team.exports(['partner'], 'api', 'db')
  const [gatewayOfA, gatewayOfB] = await Promise.all([
    a.gateway(),
    b.gateway(),
    ...[a, b].flatMap(each => [each.service('api'), each.service('db')]),
    a.service('web', upstreamsTo('partner', fromA)),
    b.service('web', upstreamsTo('partner', fromB)),
  ])

  await t.test('each side imports the services of the other, with the partition in their identities', async t => {
    for (const [name, team, Port] of [['one', a, gatewayOfA] as const, ['two', b, gatewayOfB] as const]) {
      const SpiffeID = [new RegExp(`/ap/${team.partition}/ns/default/dc/east/svc/api$`)]
      t.match(await imported(consul, name), { Port, Connect: { PeerMeta: { SpiffeID } } })
      t.match((await consul.api('GET', `/v1/peering/${name}`)).json, { Remote: { Partition: team.partition, Datacenter: 'east' } })
      t.match(await imported(team, 'partner'), { Port: envoys[0]![2] })
    }
    t.same((await east.api('GET', '/v1/catalog/services?peer=partner')).json, {})
  })

  await t.test('calls', { skip: withoutEnvoy }, async t => {
    await Promise.all([admit(a, 'partner'), admit(b, 'partner'), admit(consul, 'one', 'two')])
    await startEnvoys(consul, envoys, token, running)
    await t.resolves(reach([...toA, ...toB], [...both('team-a'), ...both('team-b')]), 'an Envoy reaches each partition')
    await admit(b)
    await t.resolves(reach([...toA, ...toB], [...both('team-a'), ...denied]), 'and is denied by one of them')
    await t.resolves(reach([...fromA, ...fromB], [...both('consul'), ...both('consul')]), 'each partition reaches an Envoy')
    await admit(consul, 'one')
    await t.resolves(reach([...fromA, ...fromB], [...both('consul'), ...denied]), 'which tells the namesakes apart')
    await admit(consul, 'two')
    await t.resolves(reach([...fromA, ...fromB], [...denied, ...both('consul')]))
  })

  await t.test('Consul learns that a partition was deleted', async t => {
    await east.api('DELETE', '/v1/partition/team-a?force')
    await reachesState(consul, 'one', 'TERMINATED')
    t.match((await consul.api('GET', '/v1/peering/two')).json, { State: 'ACTIVE' })
  })
})
