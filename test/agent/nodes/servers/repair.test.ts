/** What an operator does to a cluster on etcd, and what its server has afterwards. */
import { cpSync, renameSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { startAgent, type Agent } from '../../../../src/agent/agent.ts'
import { restoreOffline, saveOffline } from '../../../../src/agent/offline-backup.ts'
import { createLogger, silentLogger } from '../../../../src/lib/log.ts'
import { quickElection, skipWithoutEtcd, startEtcd } from '../../../support/etcd.ts'
import { freePorts } from '../../../support/free-ports.ts'
import { eventually } from '../../../support/until.ts'

t.jobs = 3
const beside = { skip: skipWithoutEtcd, buffered: true }
const logger = silentLogger()
const encrypt = Buffer.alloc(32, 7).toString('base64')

async function scene(t: Test) {
  const etcd = await startEtcd({ flags: quickElection })
  const agents: Agent[] = []
  t.teardown(async () => {
    for (const agent of agents.toReversed()) await agent.close()
    await etcd.close()
  })
  const dir = t.testdir({})
  const data = join(dir, 'data')
  const [nodePort] = await freePorts(1)
  const ports = { http: 0, dns: -1, grpc_tls: 0, server: nodePort }
  const flags = { server: true, node_name: 'one', secure: false, bind_addr: '127.0.0.1', data_dir: data, log_level: 'err', encrypt, ports }
  const start = async (...given: Parameters<typeof startAgent>) => {
    const agent = await startAgent(given[0], { logger, ...given[1] })
    agents.push(agent)
    return agent
  }
  const onEtcd = { env: {}, flags: { ...flags, store: { etcd: { endpoints: etcd.endpoints } } } }
  return { member: etcd.members[0]!, dir, data, nodePort, start, alone: { env: {}, flags }, onEtcd }
}

const get = async (agent: Agent, path: string) => (await fetch(`${agent.httpUrl}/v1/${path}`)).text()
const put = (agent: Agent, path: string, body: unknown = '') =>
  fetch(`${agent.httpUrl}/v1/${path}`, { method: 'PUT', body: JSON.stringify(body) })

void t.test('a stopped server moves to etcd and back, and has its cluster from its first answer on', beside, async t => {
  const { data, start, alone, onEtcd } = await scene(t)
  t.throws(() => saveOffline(alone), { message: /holds no cluster/ })
  let agent = await start(alone)
  await put(agent, 'config', { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Action: 'deny' }] })
  await put(agent, 'agent/service/register', { Name: 'api', Port: 80 })
  const paths = ['connect/intentions/check?source=web&destination=api', 'connect/ca/roots?pem', 'agent/services', 'kv/last?raw']
  for (const [from, to, former] of [
    [alone, onEtcd, 'store'],
    [onEtcd, alone, 'server-id'],
  ] as const) {
    await put(agent, 'kv/last', former)
    const before = await Promise.all(paths.map(path => get(agent, path)))
    await agent.close()
    const { archive } = await saveOffline(from)
    renameSync(join(data, former), join(data, `${former}.old`))
    t.match((await restoreOffline(to, archive)).join('\n'), /^(?:The replaced state was saved.*)?$/, 'nothing is left out')
    agent = await start(to)
    t.same(await Promise.all(paths.map(path => get(agent, path))), before)
  }
})

void t.test('after a restore of etcd, the catalog and the store have what the agents run now', beside, async t => {
  const { member, dir, nodePort, start, onEtcd } = await scene(t)
  const server = await start(onEtcd)
  const flags = {
    server: false,
    node_name: 'host',
    bind_addr: '127.0.0.1',
    data_dir: join(dir, 'host'),
    encrypt,
    ports: { http: 0, dns: -1 },
  }
  const client = await start({ env: {}, flags: { ...flags, retry_join: [`127.0.0.1:${nodePort}`] } })
  await put(server, 'agent/service/register', { Name: 'gone', Check: { TTL: '1h' } })
  await member.stop()
  cpSync(member.directory, `${member.directory}.backup`, { recursive: true })
  await member.start()
  await eventually(async () => (await put(server, 'agent/service/deregister/gone')).ok)
  await put(server, 'agent/service/register', { Name: 'own' })
  await put(client, 'agent/service/register', { Name: 'hosted' })
  const names = async (agent: Agent, path: string) => (await get(agent, path)).match(/(?<=")\w+(?=": ?[[{])/g)?.join()
  await eventually(async () => (await names(server, 'catalog/services')) === 'consul,hosted,own')
  await put(server, 'kv/lost')
  await member.stop()
  rmSync(member.directory, { recursive: true })
  renameSync(`${member.directory}.backup`, member.directory)
  await member.start()
  await eventually(async () => (await get(server, 'kv/lost?stale')) === '')
  // Sooner than the agents repeat themselves.
  await eventually(async () => (await names(server, 'catalog/services')) === 'consul,hosted,own')
  await client.close()
  await server.close()
  t.same(Object.keys(JSON.parse(await get(await start(onEtcd), 'agent/services')) as object), ['own'])
})

void t.test('a server that starts while etcd is full waits for it', beside, async t => {
  const { member, start, onEtcd } = await scene(t)
  await (await start(onEtcd)).close()
  const alarm = (action: string) =>
    fetch(`${member.endpoint}/v3/maintenance/alarm`, { method: 'POST', body: JSON.stringify({ action, memberID: '1', alarm: 'NOSPACE' }) })
  await alarm('ACTIVATE')
  let log = ''
  const starting = start(onEtcd, { logger: createLogger({ level: 'warn', stream: { write: (line: string) => void (log += line) } }) })
  await Promise.race([starting, eventually(() => /etcd is full.*trying again/.test(log))])
  await alarm('DEACTIVATE')
  t.ok((await put(await starting, 'kv/k')).ok)
})
