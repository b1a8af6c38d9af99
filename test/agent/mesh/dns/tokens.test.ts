// DNS questions bring no token: they see what the agent's own may see, as of now, and no reply that was kept for it before.
import { isDeepStrictEqual } from 'node:util'
import t, { type Test } from 'tap'
import { createLogger } from '../../../../src/lib/log.ts'
import { AclPolicy, AclToken } from '../../../../src/mesh/acl/records.ts'
import { PreparedQuery } from '../../../../src/mesh/catalog/prepared-query.ts'
import { agentParts, type TestAgent } from '../../../support/scenes/agent-parts.ts'
import { dnsOptionsOf, dnsServerOf } from '../../../support/network/dns-server.ts'
import { withTokens } from '../../../support/test-tokens.ts'
import { eventually } from '../../../support/until.ts'
import { accessScene, root } from '../../client/access-scene.ts'
import { startClient } from '../../client/dns-scene.ts'
import { askUdp, dig, digQuery } from './client.ts'
import { decode } from 'dns-packet'

t.test('what the token of the agent may not see has no name, however often it was answered before', async t => {
  await showsWhatTokenMaySee(t, async agent => {
    const dns = await dnsServerOf(agent)
    t.teardown(() => dns.close())
    return dns.port
  })
})

t.test('an agent on another host shows what its own default token may see, as of now', async t => {
  await showsWhatTokenMaySee(t, async agent => (await startClient(t, { options: dnsOptionsOf(agent) })).dns.port, true)
})

t.test('another default token shows other names at once', async t => {
  const agent = await agentParts()
  t.teardown(() => agent.close())
  for (const name of ['web', 'db']) {
    await agent.parts.catalog.register({ node: 'n', address: '10.0.0.1', service: { id: name, service: name, port: 80 } })
  }
  const tokens = withTokens(agent)
  for (const name of ['web', 'db']) await tokens.set(`of-${name}`, `service "${name}" { policy = "read" } node "n" { policy = "read" }`)
  let token = 'of-web'
  const { dns, link } = await startClient(t, { options: dnsOptionsOf(agent) }, { defaultToken: () => token })
  const seen = async () => {
    const rcodes: string[] = []
    for (const name of ['web', 'db']) rcodes.push((await dig(dns.port, `${name}.service.consul`, 'A')).rcode)
    return rcodes
  }
  t.same(await seen(), ['NOERROR', 'NXDOMAIN'])
  token = 'of-db'
  t.same(await seen(), ['NXDOMAIN', 'NOERROR'])
  link.cut()
  token = 'of-web'
  // At first, names that are not known wait for a connection to another server.
  await eventually(async () => isDeepStrictEqual(await seen().catch(() => []), ['SERVFAIL', 'SERVFAIL']))
})

t.test('agents whose tokens may see different nodes are told about different instances of one service', async t => {
  const agent = await agentParts()
  t.teardown(() => agent.close())
  const register = (i: number, address = `10.0.0.${i}`) =>
    agent.parts.catalog.register({ node: `n${i}`, address, service: { id: 'web', service: 'web', port: 80 } })
  for (const i of [1, 2]) await register(i)
  const tokens = withTokens(agent)
  const rules = (nodes: string) => `service "web" { policy = "read" } ${nodes}`
  await tokens.set('one', rules('node "n1" { policy = "read" }'))
  await tokens.set('both', rules('node_prefix "" { policy = "read" }'))
  const clients = new Map<string, number>()
  for (const token of ['one', 'both']) {
    clients.set(token, (await startClient(t, { options: dnsOptionsOf(agent) }, { defaultToken: () => token })).dns.port)
  }
  const check = (token: string, addresses: string[]) =>
    eventually(async () => {
      const { answer } = await dig(clients.get(token)!, 'web.service.consul', 'A')
      return isDeepStrictEqual(
        answer.map(line => line.split(' ')[3]),
        addresses,
      )
    })
  await check('one', ['10.0.0.1'])
  await check('both', ['10.0.0.1', '10.0.0.2'])
  await register(1, '10.0.0.8')
  await check('one', ['10.0.0.8'])
  await check('both', ['10.0.0.2', '10.0.0.8'])
  await tokens.set('one', rules('node "n2" { policy = "read" }'))
  await check('one', ['10.0.0.2'])
  t.pass('all as expected')
})

t.test(
  'while the cluster does not know the default token of an agent, names fail instead of not existing, and the log and the report say why',
  async t => {
    const lines: string[] = []
    const logger = createLogger({ stream: { write: (line: string) => void lines.push(line) } })
    const secret = '99999999-5555-4444-3333-222222222222'
    const tokens = { default: secret }
    const { server, access } = await accessScene(t, {
      logger,
      tokens,
      server: { logger, acl: { tokens: { initialManagement: root, ...tokens } } },
    })
    const { acl, catalog } = server.parts
    await catalog.register({ node: 'n', address: '10.0.0.1', service: { id: 'web', service: 'web', port: 80 } })
    const own = await dnsServerOf(server)
    t.teardown(() => own.close())
    const { dns } = await startClient(t, { options: dnsOptionsOf(server) }, { defaultToken: () => secret, resolver: access.resolver })
    const answers = async () => {
      const found: string[] = []
      for (const { port } of [own, dns])
        for (const name of ['web.service', 'none.service', 'n.node', 'none.query', 'x'])
          found.push((await dig(port, `${name}.consul`, 'A')).rcode)
      return found
    }
    const refused = ['SERVFAIL', 'SERVFAIL', 'SERVFAIL', 'SERVFAIL', 'NXDOMAIN']
    t.same(await answers(), [...refused, ...refused])
    const warnings = () => lines.filter(line => line.includes('the cluster refuses the token acl.tokens.default')).length
    t.equal(warnings(), 2, 'one of each agent')
    await eventually(() => acl.denials.list().length === 2)
    t.match(acl.denials.list(), [
      { accessorId: '', from: 'dns', permission: undefined },
      { accessorId: '', from: 'dns on web-1' },
    ])

    const { id } = await acl.policies.writePolicy(
      AclPolicy.parse({ name: 'names', rules: 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }' }),
    )
    const { accessorId } = await acl.tokens.create(AclToken.parse({ secretId: secret, policies: [{ id, name: '' }] }))
    const known = ['NOERROR', 'NXDOMAIN', 'NOERROR', 'NXDOMAIN', 'NXDOMAIN']
    await eventually(async () => isDeepStrictEqual(await answers(), [...known, ...known]))
    await acl.tokens.delete(accessorId)
    await eventually(async () => isDeepStrictEqual(await answers(), [...refused, ...refused]))
    t.equal(warnings(), 4)
  },
)

/** `isLate`: changes arrive a moment later. */
async function showsWhatTokenMaySee(t: Test, portOf: (agent: TestAgent) => Promise<number>, isLate = false): Promise<void> {
  const agent = await agentParts()
  t.teardown(() => agent.close())
  const { catalog, queries } = agent.parts
  for (const [i, name] of ['web', 'db'].entries()) {
    await catalog.register({ node: `n${i}`, address: `10.0.0.${i}`, service: { id: name, service: name, port: 80 } })
  }
  const service = { service: 'db' }

  await queries.create(PreparedQuery.parse({ name: 'plain', service }))
  await queries.create(PreparedQuery.parse({ name: 'own', token: 'stored', service }))
  const tokens = withTokens(agent)
  const port = await portOf(agent)
  const names = ['web.service', 'db.service', 'n0.node', 'n1.node', 'plain.query', 'own.query', '0.0.0.10.in-addr.arpa']
  const seen = async () => {
    const found: string[] = []
    // Twice: the second reply is one that was kept.
    for (const name of [...names, ...names]) {
      const [full, type] = name.endsWith('.arpa') ? [name, 'PTR'] : [`${name}.consul`, 'A']
      const reply = decode((await askUdp(port, digQuery(full, type)))!)
      if ((reply.answers ?? []).length > 0) found.push(name)
    }
    return found
  }
  const check = async (names: string[]) => {
    const twice = [...names, ...names]
    if (isLate) await eventually(async () => isDeepStrictEqual(await seen(), twice))
    else t.same(await seen(), twice)
  }
  await check([])
  await tokens.set('', 'service "web" { policy = "read" } node_prefix "" { policy = "read" }')
  await check(['web.service', 'n0.node', 'n1.node', '0.0.0.10.in-addr.arpa'])
  await tokens.set('', 'service "db" { policy = "read" } node "n1" { policy = "read" }')
  await check(['db.service', 'n1.node', 'plain.query'])
  await tokens.set('stored', 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }')
  await check(['db.service', 'n1.node', 'plain.query', 'own.query'])
  await tokens.revoke('')
  await check(['own.query'])
  t.pass('all as expected')
}
