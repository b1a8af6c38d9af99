/** Lookups in a sameness group by DNS, the health API and prepared queries, on a server and on a client agent. */
import { decode } from 'dns-packet'
import t, { type Test } from 'tap'
import { silentLogger, startAgent, type Agent } from '../../../src/index.ts'
import { against } from '../../cli/harness.ts'
import { eventually } from '../../support/until.ts'
import { askUdp, digQuery } from '../mesh/dns/client.ts'
import { api, enforced, management, partitionScene } from './partition-scene.ts'

const [local, ofPartition, ofPeer] = ['10.0.0.1', '10.0.1.1', '10.0.2.1']
const ports = { http: 0, dns: 0, grpc: -1, grpc_tls: 0 }

interface Instance {
  Node: { Address: string; Partition?: string }
}

/** Returns the addresses or targets, or else the code of the reply. */
async function lookUp({ dnsPort }: Agent, name: string, type = 'A'): Promise<string> {
  const reply = decode((await askUdp(dnsPort!, digQuery(`${name}.consul`, type), 10_000))!)
  const found = (reply.answers ?? []).map(each => (each.type === 'SRV' ? each.data.target : 'data' in each && each.data))
  return found.length > 0 ? (found as string[]).join(' ') : (reply as { rcode?: string }).rcode!
}

const addressesOf = (instances: Instance[]) => instances.map(each => each.Node.Address).join(' ')
const health = async (agent: Agent, query: string, token?: string) =>
  addressesOf(await api<Instance[]>(agent, `GET /v1/health/service/web?${query}`, undefined, token))

function register(agent: Agent, Address: string, Status: string, partition = 'default'): Promise<unknown> {
  const Service = { Service: 'web', Port: 80, Tags: [Address === ofPeer ? 'v2' : 'v1'] }
  return api(agent, `PUT /v1/catalog/register?partition=${partition}`, { Node: 'n1', Address, Service, Check: { Name: 'c', Status } })
}

function exportWeb(agent: Agent, Name: string, consumer: object): Promise<unknown> {
  return api(agent, `PUT /v1/config?partition=${Name}`, {
    Kind: 'exported-services',
    Name,
    Services: [{ Name: 'web', Consumers: [consumer] }],
  })
}

/** The group `g` has the local partition, the partition `a` and the peer `west`. Each runs `web`, but `a` does not export it yet. */
async function groupScene(t: Test, settings: object = {}) {
  const scene = await partitionScene(t, settings)
  const { server } = scene
  const west = await startAgent(
    { dev: true, env: {}, settings: { node_name: 'west', datacenter: 'dc2', ports } },
    { logger: silentLogger() },
  )
  t.teardown(() => west.close())
  const token = await api<object>(west, 'POST /v1/peering/token', { PeerName: 'east' })
  await api(server, 'POST /v1/peering/establish', { PeerName: 'west', ...token })
  await Promise.all([register(server, local, 'passing'), register(server, ofPartition, 'passing', 'a'), register(west, ofPeer, 'passing')])
  await exportWeb(west, 'default', { Peer: 'east' })
  await eventually(async () => (await health(server, 'peer=west')) === ofPeer)
  const Members = [{ Partition: 'a' }, { Peer: 'west' }]
  await api(server, 'PUT /v1/config', { Kind: 'sameness-group', Name: 'g', IncludeLocal: true, Members })
  return { ...scene, west }
}

await t.test('every lookup returns the first member with healthy instances', async t => {
  const { server, west, client, joinToken } = await groupScene(t)
  const host = await client({ join_token: await joinToken('default') })
  await api(server, 'POST /v1/query', { Name: 'q', Service: { Service: 'web', SamenessGroup: 'g' } })
  const allReturn = async (address: string, message: string) => {
    for (const agent of [server, host]) {
      const found = {
        dns: await lookUp(agent, 'web.service.g.sg'),
        health: await health(agent, 'sg=g'),
        query: addressesOf((await api<{ Nodes: Instance[] }>(agent, 'GET /v1/query/q/execute')).Nodes),
      }
      t.same(found, { dns: address, health: address, query: address }, `${message}, on the ${agent === host ? 'client' : 'server'}`)
    }
  }
  await allReturn(local, 'the local partition comes first')
  await register(server, local, 'critical')
  await allReturn(ofPeer, 'a partition that does not export the service is skipped')
  await exportWeb(server, 'a', { Partition: 'default' })
  await allReturn(ofPartition, 'it precedes the peer once it exports')
  t.match(await api(server, 'GET /v1/health/service/web?sameness-group=g'), [{ Node: { Partition: 'a' } }], 'its instances name it')

  await Promise.all([register(server, ofPartition, 'critical', 'a'), register(west, ofPeer, 'critical')])
  await eventually(async () => (await lookUp(host, 'web.service.g.sg')) === 'NXDOMAIN')
  t.equal(await health(server, 'sg=g'), local, 'without a healthy member, the health API lists the failing instances of the first')
  t.equal(await health(server, 'sg=g&passing'), '', 'unless only passing ones are requested')
})

await t.test('a peer without a stream is tried last', async t => {
  const { server, west } = await groupScene(t)
  await api(server, 'PUT /v1/config', { Kind: 'sameness-group', Name: 'g', Members: [{ Peer: 'west' }, { Partition: 'default' }] })
  await api(server, 'POST /v1/query', { Name: 'q', Service: { Service: 'web', SamenessGroup: 'g' } })
  await eventually(async () => (await lookUp(server, 'web.service.g.sg')) === ofPeer)
  await west.close()
  await eventually(async () => (await lookUp(server, 'web.service.g.sg')) === local)
  t.equal(await health(server, 'sg=g'), local, 'the health API agrees')
  t.equal(addressesOf((await api<{ Nodes: Instance[] }>(server, 'GET /v1/query/q/execute')).Nodes), local, 'and so does a query')
  await register(server, local, 'critical')
  t.equal(await lookUp(server, 'web.service.g.sg'), ofPeer, 'its last known instances are better than none')
})

await t.test('tags, filters and only_passing apply before the member is chosen', async t => {
  const { server, client, joinToken } = await groupScene(t)
  const host = await client({ join_token: await joinToken('default'), dns_config: { only_passing: true } })
  t.equal(await lookUp(server, 'v2.web.service.g.sg.dc1.dc'), ofPeer, 'only the peer has the tag')
  t.equal(await lookUp(host, '_web._v2.service.g.sg', 'SRV'), 'n1.node.west.peer.consul', "an SRV record names the peer's node")
  t.equal(await health(server, 'sg=g&filter=v2+in+Service.Tags'), ofPeer, 'only the peer matches the filter')
  await register(server, local, 'warning')
  t.equal(await lookUp(server, 'web.service.g.sg'), local, 'an instance with a warning is healthy')
  t.equal(await lookUp(host, 'web.service.g.sg'), ofPeer, 'but not for an agent with only_passing')
  t.equal(await health(server, 'sg=g&passing'), ofPeer, 'or for ?passing')
})

await t.test('a lookup uses only the group that it names', async t => {
  const { server } = await groupScene(t)
  await api(server, 'PUT /v1/config', { Kind: 'sameness-group', Name: 'node', DefaultForFailover: true, Members: [{ Peer: 'west' }] })
  await register(server, local, 'critical')
  t.equal(await lookUp(server, 'web.service'), 'NXDOMAIN', 'DNS ignores the default group')
  t.equal(await health(server, 'passing'), '', 'so does the health API')
  t.equal(await lookUp(server, 'web.service.node.sg'), ofPeer, "a group's name may be a keyword")
  t.equal(await lookUp(server, 'service.g.sg'), 'NOERROR', 'the parent of a name exists')
  for (const name of ['web.service.missing.sg', 'web.service.g.sg.west.peer', 'web.service.g.sg.a.ap', 'web.virtual.g.sg', 'n1.node.g.sg'])
    t.equal(await lookUp(server, name), 'NXDOMAIN', name)
  await t.rejects(health(server, 'sg=missing'), /^404 there is no sameness-group "missing"/)
  await t.rejects(health(server, 'sg=g&peer=west'), /^400 .*mutually exclusive/)
})

await t.test('a blocking query wakes when the members change', async t => {
  const { server } = await groupScene(t)
  const index = (await fetch(`${server.httpUrl}/v1/health/service/web?sg=g`)).headers.get('x-consul-index')
  const blocked = health(server, `sg=g&index=${index}&wait=5m`)
  await api(server, 'PUT /v1/config', { Kind: 'sameness-group', Name: 'g', Members: [{ Peer: 'west' }] })
  t.equal(await blocked, ofPeer)
})

await t.test('a group shows a token only the instances that it may read', async t => {
  const { server, client, joinToken, aclToken } = await groupScene(t, enforced)
  await exportWeb(server, 'a', { Partition: 'default' })
  const readsWeb = await aclToken('default', 'service "web" { policy = "read" }\nnode_prefix "" { policy = "read" }')
  const host = await client({ join_token: await joinToken('default'), acl: { tokens: { default: readsWeb } } })
  t.equal(await lookUp(host, 'web.service.g.sg'), local, 'the token reads the local instance')
  await register(server, local, 'critical')
  t.equal(await lookUp(host, 'web.service.g.sg'), 'NXDOMAIN', 'DNS hides imported instances from it')
  t.equal(await health(host, 'sg=g&passing', readsWeb), '', 'so does the health API')
  t.equal(await health(host, 'sg=g&passing', management), ofPartition, 'a token that reads imports gets them')
  const ofOtherPartition = await aclToken('a', 'service_prefix "" { policy = "write" }')
  await t.rejects(health(server, 'sg=g&partition=default', ofOtherPartition), /^403 /, "another partition's token cannot use the group")
})

await t.test('catalog and watch list what a peer exports', async t => {
  const { server } = await groupScene(t)
  const cli = (words: string) => against(server.httpUrl)(words.split(' '))
  t.equal((await cli('catalog services --peer west --tags')).stdout, 'web  v2\n')
  t.equal((await cli('catalog services --peer west --node n1 --tags')).stdout, 'web  v2\n')
  for (const words of ['catalog nodes', 'catalog nodes --service web', 'watch --type nodes', 'watch --type service --service web']) {
    const { stdout } = await cli(`${words} --peer west`)
    t.ok(stdout.includes(ofPeer) && !stdout.includes(local), `${words} shows only the peer's node`)
  }
  t.same(JSON.parse((await cli('watch --type services --peer west')).stdout), { web: ['v2'] })
  t.match(JSON.parse((await cli('watch --type checks --peer west')).stdout), [{ PeerName: 'west' }])
  t.match((await cli('catalog services --peer wets')).stderr, /there is no peering wets/, 'a mistyped peer is reported')
  t.match((await cli('watch --type key --key k --peer west')).stderr, /Invalid parameters: \[peer\]/, 'keys are not shared')
})
