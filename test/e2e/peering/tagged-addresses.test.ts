/** Tagged addresses and `translate_wan_addrs` in DNS and HTTP: a server, two client agents and a peer, as real processes. */
import { randomBytes } from 'node:crypto'
import t from 'tap'
import { dig } from '../../agent/mesh/dns/client.ts'
import { ClusterProcess, until } from '../../support/processes.ts'

t.setTimeout(600_000)

async function start(datacenter: string, config: Record<string, unknown>): Promise<ClusterProcess> {
  const agent = await ClusterProcess.startInsecure(datacenter, config)
  t.teardown(() => agent.stop())
  return agent
}
const encrypt = randomBytes(32).toString('base64')
const [server, west] = await Promise.all([start('east', { encrypt, server: true, translate_wan_addrs: true }), start('west', {})])
const joining = { encrypt, server: false, retry_join: [`127.0.0.1:${server.ports.server}`] }
const [client, untranslated] = await Promise.all([
  start('east', { ...joining, node_name: 'a', translate_wan_addrs: true }),
  start('east', { ...joining, node_name: 'b' }),
])

const nodeTags = { lan_ipv6: 'fd00::4', wan: '203.0.113.4', wan_ipv6: '2001:db8::4' }
const register = (at: ClusterProcess, Service: object, TaggedAddresses: object = nodeTags) =>
  at.api('PUT', '/v1/catalog/register', { Node: 'n', Address: '10.0.0.4', TaggedAddresses, Service })
const db = { Address: '10.0.1.4', Port: 5432, TaggedAddresses: { wan: { Address: '203.0.113.44', Port: 15432 } } }
for (const at of [server, west]) {
  await register(at, { Service: 'db', ...db })
  await register(at, { Service: 'on-node', Port: 80 })
  await register(at, { Service: 'dual', Address: '10.0.1.5', TaggedAddresses: { lan_ipv6: { Address: 'fd00::5' } } })
  await register(at, { Service: 'alias', Address: 'n.node.consul' })
  await register(at, { Service: 'named', Address: '10.0.1.6', TaggedAddresses: { wan: { Address: 'lb.example.com' } } })
}
await west.api('PUT', '/v1/agent/service/register', { Name: 'of-agent', ...db })
await west.api('PUT', '/v1/config', {
  Kind: 'exported-services',
  Name: 'default',
  Services: [{ Name: '*', Consumers: [{ Peer: 'east' }] }],
})
const token = JSON.parse((await west.api('POST', '/v1/peering/token', { PeerName: 'east' })).text) as object
await server.api('POST', '/v1/peering/establish', { PeerName: 'west', ...token })
await server.api('POST', '/v1/query', { Name: 'far', Service: { Service: 'of-agent', Failover: { Targets: [{ Peer: 'west' }] } } })
await server.api('POST', '/v1/query', { Name: 'near', Service: { Service: 'db' } })
await until('the import', async () => {
  const imported = JSON.parse((await server.api('GET', '/v1/catalog/services?peer=west')).text) as object
  return ['db', 'on-node', 'dual', 'named', 'of-agent'].every(name => name in imported)
})

/** Repeats the query as a resolver does, because a client agent answers SERVFAIL if its server is slow. */
async function ask(agent: ClusterProcess, name: string, type: 'A' | 'AAAA' | 'SRV'): Promise<string> {
  const { answer } = await until(`${name} is answered`, async () => {
    const reply = await dig(agent.ports.dns, `${name}.consul`, type)
    return reply.rcode !== 'SERVFAIL' && reply
  })
  return answer.map(record => record.split(' ').slice(3).join(' ')).join()
}

/** Name, type, answer, and the answer with `translate_wan_addrs` if that differs. */
const cases: [string, 'A' | 'AAAA' | 'SRV', string, string?][] = [
  ['n.node', 'A', '10.0.0.4'],
  ['n.node', 'AAAA', 'fd00::4'],
  ['db.service', 'SRV', '1 1 5432 0a000104.addr.east.consul.'],
  ['db.service', 'AAAA', ''],
  ['dual.service', 'A', '10.0.1.5'],
  ['dual.service', 'AAAA', 'fd00::5'],
  ['on-node.service', 'AAAA', 'fd00::4'],
  ['on-node.service', 'SRV', '1 1 80 fd000000000000000000000000000004.addr.east.consul.'],
  ['alias.service', 'A', 'n.node.consul.,10.0.0.4'],
  ['alias.service', 'AAAA', 'n.node.consul.,fd00::4'],
  ['near.query', 'A', '10.0.1.4'],
  ['n.node.west.peer', 'A', '10.0.0.4', '203.0.113.4'],
  ['n.node.west.peer', 'AAAA', 'fd00::4', '2001:db8::4'],
  ['db.service.west.peer', 'A', '10.0.1.4', '203.0.113.44'],
  ['db.service.west.peer', 'SRV', '1 1 5432 0a000104.addr.consul.', '1 1 15432 cb00712c.addr.consul.'],
  ['on-node.service.west.peer', 'A', '10.0.0.4', '203.0.113.4'],
  ['dual.service.west.peer', 'AAAA', 'fd00::5'],
  ['named.service.west.peer', 'A', '10.0.1.6', 'lb.example.com.'],
  ['far.query', 'A', '10.0.1.4', '203.0.113.44'],
]

for (const [title, agent] of Object.entries({ server, client, untranslated })) {
  const translates = agent !== untranslated
  t.test(`DNS: ${title}`, async t => {
    for (const [name, type, lan, wan = lan] of cases) {
      for (const time of ['first', 'cached']) t.equal(await ask(agent, name, type), translates ? wan : lan, `${name} ${type}, ${time}`)
    }
  })

  t.test(`HTTP: ${title}`, async t => {
    const lan = { Service: { Address: '10.0.1.4', Port: 5432 } }
    for (const path of ['/v1/query/far/execute', '/v1/query/far/execute?cached']) {
      const { text, headers } = await agent.api('GET', path)
      t.has(JSON.parse(text), { Nodes: [translates ? { Service: db.TaggedAddresses.wan } : lan] })
      t.equal(headers['x-consul-translate-addresses'], translates ? 'true' : undefined)
    }
    t.has(JSON.parse((await agent.api('GET', '/v1/query/near/execute')).text), { Nodes: [lan] })
    t.has(JSON.parse((await agent.api('GET', '/v1/health/service/db?peer=west')).text), [lan], 'Consul does not translate ?peer')
  })
}

t.test('a change of only a tagged address reaches client agents', async t => {
  await register(server, { Service: 'on-node', Port: 80 }, { lan_ipv6: 'fd00::9' })
  await t.resolves(until('the new address', async () => (await ask(client, 'on-node.service', 'AAAA')) === 'fd00::9'))
})
