// What the proxies and the API of one admin partition get of another.
import t from 'tap'
import { compile, resourceKey } from '../../../../src/mesh/plan/plan.ts'
import type { Resource } from '../../../../src/mesh/snapshot/snapshot.ts'
import { serviceId } from '../../../../src/mesh/names/spiffe.ts'
import { rootToken, teamScene } from '../../../support/scenes/team-scene.ts'
import { eventually } from '../../../support/until.ts'
import { valuesOf } from './world.ts'
import { putRecord } from '../../../../src/agent/state/catalog/commit.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { Peering } from '../../../../src/mesh/peering/peering.ts'
import { storedKey } from '../../../../src/agent/state/store/partition-store.ts'

const scene = await teamScene()
t.teardown(() => scene.close())
const { a, b } = scene
const { trustDomain } = scene.agent.parts.ca
const resourcesOf = (team: typeof a, proxyId: string) => team.snapshots.snapshot(proxyId, 'host')!.value
const upstream = (DestinationName: string, LocalBindPort: number, more = {}) => ({
  DestinationName,
  DestinationPartition: 'team-a',
  LocalBindPort,
  ...more,
})

await a.write({ Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
for (const name of ['api', 'db', 'secret']) await a.registerSidecar(name, { Upstreams: [{ DestinationName: 'secret', LocalBindPort: 1 }] })
await a.register({ Kind: 'mesh-gateway', Service: 'secret-gateway', Port: 8443 })
await b.register({ Kind: 'mesh-gateway', Service: 'gateway', Port: 8444 })
await b.registerSidecar('web', { Upstreams: [upstream('api', 1), upstream('db', 2, { MeshGateway: { Mode: 'remote' } })] })
await a.exports({ api: 'team-b', db: 'team-b' })

await t.test('the chain of an exported service is sent without its peers and third partitions', async t => {
  const Subsets = { v1: { OnlyPassing: true } }
  const Targets = [{ Peer: 'secret-peer' }, { Service: 'db' }]
  await a.write({ Kind: 'service-resolver', Name: 'api', Subsets, DefaultSubset: 'v1', Failover: { '*': { Targets } } })
  await a.write({
    Kind: 'service-splitter',
    Name: 'api',
    Splits: [{ Weight: 90 }, { Weight: 10, Service: 'secret', Partition: 'secret-team' }],
  })
  const resources = resourcesOf(b, 'web-sidecar-proxy')
  t.same(valuesOf(resources, 'chain')['api?partition=team-a']!.targets, {
    'v1.api.default.team-a.dc1': 'api?partition=team-a/v1.api.default.team-a.dc1',
    'db.default.team-a.dc1': 'api?partition=team-a/db.default.team-a.dc1',
  })
  for (const each of [resources, resourcesOf(b, 'gateway')]) t.notMatch(JSON.stringify(each), /secret/)
})

await t.test('both gateways serve the targets of that chain, and no other service', async t => {
  const names = ['db', 'v1.api'].map(name => `${name}.default.team-a.dc1.internal-v1.${trustDomain}`)
  const planOf = (resources: Resource[]) => compile(new Map(resources.map(each => [resourceKey(each), each])))!
  const [theirs, ours] = [resourcesOf(a, 'secret-gateway'), resourcesOf(b, 'gateway')]
  t.same(Object.keys(valuesOf(theirs, 'exported')).sort(), names)
  t.same(
    Object.values(valuesOf(ours, 'imported'))
      .map(each => each.sni)
      .sort(),
    names,
  )
  t.same(planOf(theirs).problems, [], "the exporter's gateway refuses no route")
  t.same(planOf(ours).problems, [], "the importer's gateway refuses no route")
})

await t.test('a health flip there sends one resource here', async t => {
  const sets: string[][] = []
  const stream = b.snapshots.stream(
    'web-sidecar-proxy',
    lines => sets.push(lines.flatMap(each => (each.kind === 'sync' ? [] : resourceKey(each)))),
    { node: 'host' },
  )!
  t.teardown(() => stream.close())
  for (const ServiceID of ['secret-sidecar-proxy', 'api-sidecar-proxy']) {
    const Check = { CheckID: ServiceID, Name: 'up', Status: 'critical', ServiceID }
    await a.ask('PUT', '/v1/catalog/register', { Node: 'host', Address: '127.0.0.1', Check })
  }
  await eventually(() => sets.length > 1)
  t.same(sets.slice(1), [['endpoints/api#v1?partition=team-a']])
})

await t.test('a prepared query fails over to an exported service only', async t => {
  const execute = async (Service: string) => {
    await b.ask('POST', '/v1/query', {
      Name: Service,
      Service: { Service, Connect: true, Failover: { Targets: [{ Partition: 'team-a' }] } },
    })
    return b.ask('GET', `/v1/query/${Service}/execute`)
  }
  const found = await execute('db')
  t.match(found.json, { Partition: 'team-a', Failovers: 1, Nodes: [{ Service: { ID: 'db-sidecar-proxy' } }] })
  t.notMatch(found.text, /secret/)
  t.same(((await execute('secret')).json as { Nodes: unknown[] }).Nodes, [])
})

await t.test('a native app is told to deny a caller of another partition without an export and an intention', async t => {
  const Sources = [
    { Name: 'web', Partition: 'team-b', Action: 'allow' },
    { Name: '*', Partition: 'team-a', Action: 'allow' },
  ]
  await a.write({ Kind: 'service-intentions', Name: '*', Sources })
  const reason = async (Target: string, name: string, partition: string) => {
    const body = { Target, ClientCertURI: serviceId(trustDomain, 'dc1', name, partition) }
    return ((await a.ask('POST', '/v1/agent/connect/authorize', body)).json as { Reason: string }).Reason
  }
  t.equal(
    await reason('db', 'web', 'team-b'),
    'Matched L4 intention: team-b/default/web => team-a/default/* (Precedence: 6, Action: ALLOW)',
  )
  t.equal(await reason('db', 'cron', 'team-b'), 'Callers of partition team-b are denied by default')
  t.equal(await reason('db', 'web', 'default'), 'db is not exported to the partition default')
  t.equal(await reason('secret', 'web', 'team-b'), 'secret is not exported to the partition team-b')
})

await t.test('the default partition carries the peering streams of all, and none can divert those of another', async t => {
  const root = (path: string, body: object) => scene.ask(rootToken, 'PUT', path, body)
  await root('/v1/config', { Kind: 'mesh', Peering: { PeerThroughMeshGateways: true } })
  await root('/v1/catalog/register', {
    Node: 'host',
    Address: '127.0.0.1',
    Service: { Kind: 'mesh-gateway', Service: 'gateway', Port: 8445 },
  })
  const { tables, snapshots } = scene.agent.parts
  const dial = async (partition: string, peer: string, port: number) => {
    const servers = { peerServerName: `server.${peer}.peering.other.consul`, peerServerAddresses: [`127.0.0.1:${port}`] }
    const peering = Peering.parse({ id: `${partition}-${peer}`, name: peer, state: 'ESTABLISHING', ...servers })
    const key = partition === 'default' ? keys.peering(peer) : storedKey(partition, keys.peering(peer))
    await tables.reached((await scene.agent.store.txn({ ops: [putRecord(key, peering)] })).revision)
  }
  for (const [i, partition] of ['default', 'team-a', 'team-b'].entries()) await dial(partition, 'east', i + 1)
  for (const [i, partition] of ['team-a', 'team-b'].entries()) await dial(partition, 'west', i + 1)
  const endpoints = valuesOf(snapshots.snapshot('gateway', 'host')!.value, 'endpoints')
  t.same(
    ['east', 'west'].map(peer => endpoints[`server.${peer}.peering.other.consul`]!.endpoints.map(each => each.port)),
    [[1], [1, 2]],
  )
})

await t.test('entries that name partitions wrongly are refused', async t => {
  const exporting = (Partition: string, Name = 'team-a') => ({
    Kind: 'exported-services',
    Name,
    Services: [{ Name: 'api', Consumers: [{ Partition }] }],
  })
  const allowing = (...Sources: object[]) => ({
    Kind: 'service-intentions',
    Name: 'api',
    Sources: Sources.map(each => ({ Name: 'web', Action: 'allow', ...each })),
  })
  const refused: [object, string][] = [
    [exporting('team-b', 'default'), 'Name must be "team-a"'],
    [exporting('team-a'), 'needs no export'],
    [exporting('a.b'), 'is not a partition name'],
    [allowing({}, { Partition: 'Team-A' }), 'defines "web" more than once'],
    [allowing({ Partition: '*' }), "cannot use wildcard '*' in partition"],
    [allowing({ Partition: 'team-b', Peer: 'east' }), 'cannot set Peer and Partition'],
    [allowing({ Peer: 'partition:team-b' }), 'name a partition in Partition'],
    [
      { Kind: 'service-resolver', Name: 'x', Redirect: { Service: 'y', ServiceSubset: 'v1', Partition: 'default' } },
      'ServiceSubset cannot be set',
    ],
    [{ Kind: 'mesh', Peering: { PeerThroughMeshGateways: true } }, 'mesh entry of the default partition'],
  ]
  for (const [entry, text] of refused) t.match(await a.ask('PUT', '/v1/config', entry), { status: 500, text }, text)
  t.match(await a.ask('PUT', '/v1/connect/intentions/exact?source=web&destination=team-a/default/api', { Action: 'allow' }), {
    status: 400,
    text: 'write the source as',
  })
})

await t.test('a proxy in a partition gets no certificate of another', async t => {
  t.match(await a.ask('PUT', '/v1/internal/isthmus/sign/api-sidecar-proxy?node=host', { CSR: '' }), {
    status: 400,
    text: 'asked for a certificate of another',
  })
})
