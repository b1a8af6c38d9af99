/** A new cluster is secure unless its configuration chooses otherwise, and an existing one starts as it was. */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { startAgent, type Agent } from '../../src/agent/agent.ts'
import { createLogger } from '../../src/lib/log.ts'
import { skipWithoutEtcd, startEtcd } from '../support/etcd.ts'
import { freePorts } from '../support/free-ports.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { isthmus } from './harness.ts'

function scene(t: Test) {
  const home = temporaryDirectory('home')
  const running: Agent[] = []
  t.teardown(() => Promise.all(running.map(each => each.close())))
  /** The HTTP port is left to `hcl` and to the cluster's choice. */
  const start = async (hcl = '', { name = 'one', dev = false } = {}) => {
    const lines: string[] = []
    const logger = createLogger({ level: 'info', stream: { write: line => void lines.push(line) } })
    const [https] = await freePorts(1)
    const ports = { https, dns: -1, grpc: -1, grpc_tls: 0, server: 0 }
    const flags = { node_name: name, bind_addr: '127.0.0.1', data_dir: join(home, name), ports }
    const agent = await startAgent({ dev, hcl: [hcl], flags, env: { HOME: home } }, { logger })
    running.push(agent)
    const run = (...args: string[]) => isthmus([...args, `-http-addr=${agent.address.url}`], { env: { HOME: home } })
    const hasToken = existsSync(join(home, name, 'management-token'))
    return { agent, run, lines, hasToken, mode: async () => (await run('acl', 'mode')).stdout }
  }
  return { home, start }
}

const http = 'ports { http = 0 }'
const denies = /Mode: +enforce.*\nDefault policy: +deny\nCalls without an intention: deny/

t.test('a cluster whose configuration makes no choice is secure, also after a reload and a restart', async t => {
  const { start } = scene(t)
  const first = await start()
  t.equal(first.agent.httpUrl, '', 'it has no plain HTTP')
  t.match(await first.mode(), denies)
  t.match(await first.run('kv', 'put', 'a', 'b'), { code: 0 }, "the server's user has a token")
  t.match(
    first.lines.find(each => each.includes('"security"')),
    /this cluster is secure.*secure = false/,
    'the log names the choice and the alternative',
  )
  await first.agent.reload()
  t.notMatch(first.lines.join(), /need a restart/, 'a reload finds no change')
  await first.agent.close()
  const second = await start('acl { enabled = true }')
  t.equal(second.agent.httpUrl, '', 'a later acl block does not leave secure mode')
  t.match(await second.run('kv', 'get', 'a'), { code: 0, stdout: 'b\n' })
})

t.test('secure = false and acl mode off together turn off the ACLs of a secure cluster', async t => {
  const { home, start } = scene(t)
  await (await start()).agent.close()
  const { run, mode } = await start(`secure = false ${http}`)
  t.match(await mode(), denies, 'the setting alone leaves ACLs enforced')
  t.match(await run('acl', 'mode', 'off', '--token-file', join(home, 'one', 'management-token')), { code: 0 })
  t.match(await run('kv', 'put', 'a', 'b'), { code: 0 })
})

for (const choice of ['secure = false', 'acl { enabled = false }', 'allow_unauthenticated_clients = true'])
  t.test(`a cluster that is created with ${choice} stays open without it`, async t => {
    const { start } = scene(t)
    await (await start(`${choice} ${http}`)).agent.close()
    const { run, mode, hasToken } = await start(http)
    t.match(await mode(), /Mode: +off/)
    t.equal(hasToken, false, 'it has no management token')
    t.match(await run('check'), { code: 0 }, 'check accepts the stored choice')
  })

t.test('a configuration that enables ACLs keeps its port and acl bootstrap, and denies unless it states a policy', async t => {
  const { start } = scene(t)
  const { agent, run, mode, hasToken } = await start(`acl { enabled = true } ${http}`)
  t.equal(agent.address.url, agent.httpUrl, 'programs use plain HTTP')
  t.equal(hasToken, false, 'it has no automatic token')
  t.match(await mode(), denies)
  t.match(await run('acl', 'bootstrap'), { code: 0 })
  const allowing = await start(`acl { enabled = true, default_policy = "allow" } ${http}`, { name: 'two' })
  t.match(await allowing.mode(), /Default policy: +allow/)
})

t.test('a cluster without a stored choice starts as it was, and fails check until it states one', async t => {
  const { start } = scene(t)
  // Like an earlier release, --dev stores no choice.
  await (await start(http, { dev: true })).agent.close()
  const unchosen = await start(http)
  t.match(await unchosen.mode(), /Mode: +off/)
  t.match(await unchosen.run('check'), { code: 1, stdout: /ACLs do not protect this cluster.*docs\/acl\.md.*secure = false/s })
  await unchosen.agent.close()
  const open = await start(`secure = false ${http}`)
  t.match(await open.run('check'), { code: 0 }, 'secure = false is a choice')
  await open.agent.close()
  const allowing = await start(`acl { enabled = true } ${http}`)
  t.match(await allowing.mode(), /Default policy: +allow/, 'its ACLs allow by default, as before')
  t.match(await allowing.run('check'), { code: 1 }, 'that default is no choice')
  await allowing.agent.close()
  const denying = await start(`acl { default_policy = "deny", tokens { initial_management = "root" } } ${http}`)
  t.match(await denying.run('check', '--token', 'root'), { code: 0 }, 'ACLs that deny by default are a choice')
})

t.test('restoring the backup of a cluster without ACLs leaves a secure cluster secure', async t => {
  const { home, start } = scene(t)
  const file = join(home, 'open.snap')
  const open = await start(`secure = false ${http}`, { name: 'open' })
  t.match(await open.run('snapshot', 'save', file), { code: 0 })
  const secure = await start()
  t.match(await secure.run('snapshot', 'restore', file), { code: 0 })
  await secure.agent.close()
  const restored = await start()
  t.equal(restored.agent.httpUrl, '', 'it has no plain HTTP')
  t.match(await restored.mode(), denies)
})

t.test('servers on etcd follow the choice of the first one', { skip: skipWithoutEtcd }, async t => {
  const { start } = scene(t)
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  const encrypt = Buffer.alloc(32, 1).toString('base64')
  const shared = (prefix: string) =>
    `encrypt = "${encrypt}" store { etcd { endpoints = ${JSON.stringify(etcd.endpoints)}, prefix = "${prefix}" } }`
  const secure = await Promise.all(['a', 'b'].map(name => start(shared('secure/'), { name })))
  for (const { mode } of secure) t.match(await mode(), denies, 'servers that start together are both secure')
  const first = await start(`${shared('open/')} secure = false ${http}`, { name: 'c' })
  const second = await start(`${shared('open/')} ${http}`, { name: 'd' })
  t.match(await second.mode(), /Mode: +off/, 'an empty data_dir does not make the cluster new')
  for (const { agent } of [...secure, first, second]) await agent.close()
})
