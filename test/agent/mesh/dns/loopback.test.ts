// DNS on loopback finds the services of a new cluster without a token, on servers and client agents. Nobody else gains anything.
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import t, { type Test } from 'tap'
import { loadConfig } from '../../../../src/agent/config/load.ts'
import { usesLoopbackDns } from '../../../../src/agent/config/loopback-dns.ts'
import { sidecarsTokenMeta } from '../../../../src/mesh/catalog/single-host.ts'
import { isthmus } from '../../../cli/harness.ts'
import { startDefaultAgent, type DefaultAgent } from '../../../support/scenes/default-agent.ts'
import { eventually } from '../../../support/until.ts'
import { dig } from './client.ts'

/** Returns the data of all records, or the code of a reply without any. */
async function lookUp({ agent }: DefaultAgent, question: string): Promise<string> {
  const [name, type = 'A'] = question.split(' ')
  const { rcode, answer, additional } = await dig(agent.dnsPort!, `${name}.consul`, type, ['+tcp'])
  return [...answer, ...additional].map(record => record.split(' ').at(-1)).join(' ') || rcode
}

/** Waits for the answers, because a client agent learns of a change a moment later. */
async function answers(t: Test, agent: DefaultAgent, expected: Record<string, string>, message: string): Promise<void> {
  const ask = async () => Object.fromEntries(await Promise.all(Object.keys(expected).map(async each => [each, await lookUp(agent, each)])))
  await eventually(async () => isDeepStrictEqual(await ask(), expected), 20_000).catch(() => {})
  t.same(await ask(), expected, `${agent.agent.config.nodeName}: ${message}`)
}

const register = (server: DefaultAgent, Service: string, partition = 'default') =>
  server.api('PUT', `/v1/catalog/register?partition=${partition}`, {
    Node: 'n1',
    Address: partition === 'default' ? '10.0.0.1' : '10.0.1.1',
    NodeMeta: { rack: 'r1' },
    Service: { Service, Port: 80 },
  })

async function startServer(t: Test, hcl = '', name = 'server'): Promise<DefaultAgent> {
  const server = await startDefaultAgent(t, name, hcl)
  for (const service of ['web', 'db']) await register(server, service)
  return server
}

let clients = 0
async function startClient(t: Test, server: DefaultAgent, hcl = '', flags = ''): Promise<DefaultAgent> {
  const token = await server.run(`join-token create${flags}`)
  return startDefaultAgent(t, `client-${(clients += 1)}`, `join_token = "${token}" ${hcl}`)
}

async function createToken(server: DefaultAgent, flags: string): Promise<string> {
  return JSON.parse(await server.run(`acl token create --format json ${flags}`)).SecretID
}

const found = { 'web.service': '10.0.0.1' }
const hidden = { 'web.service': 'NXDOMAIN' }
const warning = /DNS has no token, so it answers NXDOMAIN/

await t.test('a new cluster', async t => {
  const server = await startServer(t)
  const client = await startClient(t, server)

  await t.test('resolves services and nodes, without their metadata', async t => {
    await server.api('POST', '/v1/query', { Name: 'open', Service: { Service: 'web' } })
    const expected = {
      ...found,
      'web.service SRV': 'n1.node.dc1.consul. 10.0.0.1',
      'open.query SRV': 'n1.node.dc1.consul. 10.0.0.1',
      'n1.node ANY': '10.0.0.1',
      'n1.node TXT': 'NOERROR',
    }
    for (const each of [server, client]) {
      await answers(t, each, expected, 'no reply has a TXT record')
      t.equal(await each.agent.dnsProblem(), undefined, 'the agent reports no problem')
    }
  })

  await t.test('shows nothing to a request without a token', async t => {
    const { stdout } = await isthmus(['catalog', 'services'], { env: client.env })
    t.notMatch(stdout, 'web', 'the API of a client agent lists no service')
  })

  await t.test('filters a prepared query by the token that it carries', async t => {
    const Token = await createToken(server, '--node-identity other:dc1')
    await server.api('POST', '/v1/query', { Name: 'narrow', Token, Service: { Service: 'web' } })
    await server.api('POST', '/v1/query', { Name: 'anonymous', Token: 'anonymous', Service: { Service: 'web' } })
    for (const each of [server, client])
      await answers(t, each, { 'narrow.query': 'NXDOMAIN', 'anonymous.query': 'NXDOMAIN' }, 'neither token may read the instance')
  })

  await t.test("shows an agent's own partition, and what is exported to it", async t => {
    await server.run('partition create --name team')
    for (const service of ['shared', 'private']) await register(server, service, 'team')
    const exports = 'Kind = "exported-services", Name = "team", Services = [{ Name = "shared", Consumers = [{ Partition = "default" }] }]'
    await server.run('config write --partition team -', exports)
    const ofTeam = { 'shared.service.team.ap': '10.0.1.1', 'private.service.team.ap': 'NXDOMAIN', 'n1.node.team.ap': 'NXDOMAIN' }
    for (const each of [server, client]) await answers(t, each, ofTeam, 'only the exported service resolves')
    const member = await startClient(t, server, '', ' --partition team')
    const own = { 'private.service': '10.0.1.1', 'private.service.team.ap': '10.0.1.1', 'web.service.default.ap': 'NXDOMAIN' }
    await answers(t, member, own, 'the default partition stays hidden')
  })

  for (const hcl of ['loopback_dns = false', 'acl { token_ttl = "10s" }', 'addresses { dns = "0.0.0.0" }'])
    await t.test(`hides its names from a client agent with ${hcl}`, async t => {
      const other = await startClient(t, server, hcl)
      await answers(t, other, hidden, 'a query from loopback finds nothing')
      t.match(await other.agent.dnsProblem(), warning, 'the agent says so')
    })

  await t.test("a client agent's DNS works after the step that it advises", async t => {
    const other = await startClient(t, server, 'loopback_dns = false')
    const [, flags] = /set acl\.tokens\.dns .*: isthmus acl token create (.*)$/.exec((await other.agent.dnsProblem())!)!
    await other.agent.close()
    const hcl = `join_token = "${await server.run('join-token create')}" acl { tokens { dns = "${await createToken(server, flags!)}" } }`
    const restarted = await startDefaultAgent(t, other.agent.config.nodeName, hcl, other.home)
    await answers(t, restarted, { ...found, 'n1.node TXT': '"rack=r1"' }, 'the token also shows metadata')
  })

  for (const name of ['dns', 'default'])
    await t.test(`prefers the agent's ${name} token`, async t => {
      await server.run(`acl set-agent-token ${name} ${await createToken(server, '--node-identity other:dc1')}`)
      await answers(t, server, hidden, 'the token may not read the node')
      await server.api('PUT', `/v1/agent/token/${name}`, { Token: '' })
      await answers(t, server, found, 'the names return without the token')
    })

  await t.test('applies the rules of the anonymous token', async t => {
    await server.run('acl policy create --name anonymous --rules -', 'service "db" { policy = "deny" } node_prefix "" { policy = "read" }')
    await server.run('acl token update --accessor-id 00000000-0000-0000-0000-000000000002 --policy-name anonymous')
    const expected = { ...found, 'db.service': 'NXDOMAIN', 'n1.node TXT': '"rack=r1"' }
    for (const each of [server, client]) await answers(t, each, expected, 'a denied service is hidden, and metadata is shown')
  })
})

await t.test("a server with loopback_dns = false hides the cluster's names, until it follows its advice", async t => {
  const server = await startServer(t, 'loopback_dns = false')
  for (const each of [server, await startClient(t, server)]) {
    await answers(t, each, hidden, 'nothing resolves')
    t.match(await each.agent.dnsProblem(), warning, 'the agent says so')
  }
  const [, create, set] = /run: isthmus (.*) \| isthmus (.*)$/.exec((await server.agent.dnsProblem())!)!
  await server.run(set!, await server.run(create!))
  await answers(t, server, found, 'the advised token works')
})

await t.test('a client agent that stops using loopback DNS drops the names on its disk', async t => {
  const server = await startServer(t)
  const hcl = `join_token = "${await server.run('join-token create')}"`
  const first = await startDefaultAgent(t, 'client', hcl)
  await answers(t, first, found, 'the name is cached')
  await first.agent.close()
  await server.agent.close()
  const second = await startDefaultAgent(t, 'client', hcl, first.home)
  await answers(t, second, found, 'the cache outlives a restart during an outage')
  await second.agent.close()
  const exposed = await startDefaultAgent(t, 'client', `${hcl} addresses { dns = "0.0.0.0" }`, first.home)
  await answers(t, exposed, { 'web.service': 'SERVFAIL' }, 'the cache is ignored')
})

await t.test('a cluster keeps the default that it was created with', async t => {
  const created = await startServer(t, 'acl { token_ttl = "10s" }', 'older')
  await created.agent.close()
  const older = await startDefaultAgent(t, 'older', '', created.home)
  for (const each of [older, await startClient(t, older)]) await answers(t, each, hidden, 'removing the acl block opens nothing')

  const restore = async (source: DefaultAgent) => {
    const file = join(source.home, 'backup.snap')
    await source.run(`snapshot save ${file}`)
    const successor = await startDefaultAgent(t, 'successor')
    await successor.run(`snapshot restore ${file}`)
    return successor
  }
  const restored = await restore(older)
  t.match(await restored.run('catalog services'), 'web', 'the restored catalog has the service')
  await answers(t, restored, hidden, 'a restore on a new host opens nothing')
  await answers(t, await restore(await startServer(t)), found, "a new cluster's backup keeps its DNS")
})

t.test('an agent uses loopback DNS only if all its DNS listeners are on loopback', async t => {
  const uses = (hcl: string) => usesLoopbackDns(loadConfig({ hcl: [`data_dir = "none" ${hcl}`] }))
  t.equal(uses('addresses { dns = "127.0.0.1 ::1" }'), true, 'two loopback addresses')
  t.equal(uses('client_addr = "0.0.0.0" addresses { dns = "127.0.0.53" }'), true, 'only the API is open to other hosts')
  t.equal(uses('addresses { dns = "127.0.0.1 192.0.2.1" }'), false, 'one other address')
  t.equal(uses('acl_ttl = "10s"'), false, 'a deprecated key of the acl block')
  t.equal(uses(`node_meta { "${sidecarsTokenMeta}" = "id" }`), false, 'a host of up')
})
