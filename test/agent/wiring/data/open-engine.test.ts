/** A server and its etcd at the start: three with the files of Consul servers, one that waits for etcd, and mistakes that an operator has to mend. */
import { randomUUID } from 'node:crypto'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { startAgent, type Agent } from '../../../../src/agent/agent.ts'
import { createLogger } from '../../../../src/lib/log.ts'
import { skipWithoutEtcd, startEtcd } from '../../../support/etcd.ts'
import { Mint } from '../../../support/mint.ts'
import { eventually, until } from '../../../support/until.ts'

const encrypt = Buffer.alloc(32, 7).toString('base64')
const ports = { http: 0, dns: -1, grpc_tls: 0, server: 0 }
const options = { skip: skipWithoutEtcd }

/** Settings of a server in the words of its configuration file. */
const serverWith = (etcd: Record<string, unknown>, more: Record<string, unknown> = {}) => ({
  env: {},
  flags: { server: true, secure: false, bind_addr: '127.0.0.1', encrypt, ports, store: { etcd }, ...more },
})

function logged(): { lines: string[]; logger: ReturnType<typeof createLogger> } {
  const lines: string[] = []
  return { lines, logger: createLogger({ level: 'info', stream: { write: (line: string) => void lines.push(line) } }) }
}

/** The text with which a start fails. */
async function failure(t: Test, etcd: Record<string, unknown>): Promise<string> {
  const { logger, lines } = logged()
  const error = await startAgent(serverWith(etcd, { data_dir: join(t.testdir({}), randomUUID()) }), { logger }).then(
    async agent => {
      await agent.close()
      return undefined
    },
    (error: unknown) => error as Error,
  )
  t.notMatch(`${lines.join('')}${error?.message}`, 'hidden')
  return error?.message ?? 'started'
}

t.test('three servers with the files of Consul servers are one cluster, and one that restarts is itself again', options, async t => {
  const etcd = await startEtcd()
  const agents: Agent[] = []
  t.teardown(async () => {
    for (const agent of agents) await agent.close()
    await etcd.close()
  })
  const dir = t.testdir({})
  const start = async (name: string) => {
    const consul = { node_name: name, data_dir: join(dir, name), bootstrap_expect: 3, retry_join: ['127.0.0.1', '127.0.0.2', '127.0.0.3'] }
    const { logger, lines } = logged()
    const agent = await startAgent(serverWith({ endpoints: etcd.endpoints }, consul), { logger })
    agents.push(agent)
    t.same(
      lines.filter(each => /"level":"(?:warn|error)"/.test(each) && !each.includes('created a new cluster')),
      [],
    )
    return agent
  }
  const [one, two, three] = await Promise.all([start('one'), start('two'), start('three')])
  const nodes = async (agent: Agent) => {
    const found = (await (await fetch(`${agent.httpUrl}/v1/catalog/nodes`)).json()) as { Node: string; ID: string }[]
    return Object.fromEntries(found.map(({ Node, ID }) => [Node, ID]))
  }
  const known = await until('three nodes', async () => {
    const found = await nodes(one)
    return Object.keys(found).length === 3 && found
  })
  t.same(Object.keys(known), ['one', 'three', 'two'])
  t.same(await nodes(two), known, 'the second server lists the same nodes')
  t.same(await nodes(three), known, 'the third server lists the same nodes')
  await one.close()
  t.same(await nodes(await start('one')), known)
})

t.test('a server of another cluster is refused under the same prefix', options, async t => {
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  const store = { endpoints: etcd.endpoints, prefix: 'isthmus' }
  const dir = t.testdir({})
  const west = await startAgent(serverWith(store, { datacenter: 'west', node_name: 'one', data_dir: join(dir, 'one') }), logged())
  t.teardown(() => west.close())
  const east = serverWith(store, { datacenter: 'east', node_name: 'two', data_dir: join(dir, 'two') })
  await t.rejects(startAgent(east, logged()), {
    message: /^the server one, .* in the datacenter west, and this one in east; set the same datacenter, or another store/,
  })
})

t.test('a server waits for an etcd that does not answer yet, and says so', options, async t => {
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  await etcd.members[0]!.stop()
  const { logger, lines } = logged()
  const sources = serverWith({ endpoints: etcd.endpoints }, { data_dir: join(t.testdir({}), 'data') })
  const stop = new AbortController()
  const ended = startAgent(sources, { logger, signal: stop.signal })
  await eventually(() => lines.some(each => each.includes('cannot start without its store')))
  stop.abort()
  await t.rejects(ended, { message: 'startup was cancelled while waiting for etcd' })
  const starting = startAgent(sources, { logger })
  await etcd.members[0]!.start()
  const agent = await starting
  await agent.close()
})

t.test('a start that an operator has to mend ends with what to change', options, async t => {
  const mint = new Mint()
  const [ca, other] = [await mint.root('etcd'), await mint.root('other')]
  const [server, client, stranger] = [
    await mint.leaf(ca, { san: 'IP:127.0.0.1' }),
    await mint.leaf(ca, { san: 'DNS:isthmus' }),
    await mint.leaf(other, { san: 'DNS:isthmus' }),
  ]
  const etcd = await startEtcd({ tls: { ca: ca.certPath, cert: server.certPath, key: server.keyPath } })
  t.teardown(() => etcd.close())
  const tls = { endpoints: etcd.endpoints, ca_file: ca.certPath, cert_file: client.certPath, key_file: client.keyPath }
  const cases: [Record<string, unknown>, RegExp | string][] = [
    [tls, 'started'],
    [{ ...tls, ca_file: other.certPath }, /set the authority that signed etcd's certificates \(store\.etcd\.ca_file\)$/],
    [
      { ...tls, cert_file: stranger.certPath, key_file: stranger.keyPath },
      /etcd requires a client certificate: .* \(store\.etcd\.cert_file, key_file\)$/,
    ],
    [
      { ...tls, key_file: join(mint.dir, 'missing.key') },
      /^store\.etcd\.key_file: ENOENT.*missing\.key'; the user of the agent must be able to read it/,
    ],
    [{ ...tls, key_file: stranger.keyPath }, /^store\.etcd\.cert_file and key_file: .*key values mismatch/],
  ]
  const failures = await Promise.all(cases.map(([block]) => failure(t, block)))
  for (const [i, [, expected]] of cases.entries()) t.match(failures[i], expected)
})

t.test('a wrong password ends the start; the right one needs permission for the prefix only', options, async t => {
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  const post = async (path: string, body: unknown) => {
    const response = await fetch(`${etcd.endpoints[0]}/v3/auth/${path}`, { method: 'POST', body: JSON.stringify(body) })
    if (!response.ok) throw new Error(`${path}: ${await response.text()}`)
  }
  const base64 = (text: string) => Buffer.from(text).toString('base64')
  await post('user/add', { name: 'root', password: 'hidden-root' })
  await post('user/grant', { user: 'root', role: 'root' })
  await post('user/add', { name: 'isthmus', password: 'hidden' })
  await post('role/add', { name: 'isthmus' })
  const perm = { permType: 'READWRITE', key: base64('isthmus/dc1/'), range_end: base64('isthmus/dc10') }
  await post('role/grant', { name: 'isthmus', perm })
  await post('user/grant', { user: 'isthmus', role: 'isthmus' })
  await post('enable', {})
  const { endpoints } = etcd
  t.equal(await failure(t, { endpoints, username: 'isthmus', password: 'hidden' }), 'started')
  t.match(
    await failure(t, { endpoints, username: 'isthmus', password: 'hidden-not' }),
    /authentication failed.*; check the user name and the password \(store/,
  )
  t.match(await failure(t, { endpoints }), /set a user name and a password/)
  t.match(
    await failure(t, { endpoints, username: 'isthmus', password: 'hidden', prefix: 'other' }),
    /give the user a role with read and write permission/,
  )
})

t.test('the example encrypt key of earlier manuals creates no cluster in etcd, and an existing cluster accepts it', options, async t => {
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  const data_dir = t.testdir({})
  const start = (more = {}) => startAgent(serverWith({ endpoints: etcd.endpoints }, { data_dir, ...more }), logged())
  const example = { encrypt: Buffer.from('make your own by: isthmus keygen').toString('base64') }
  await t.rejects(start(example), /^encrypt is the example of the documentation/)
  await (await start()).close()
  await t.resolves((await start(example)).close())
})
