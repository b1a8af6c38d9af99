/** The life of a node on another host, with real processes: what the cluster says of it when its agent, its server or its connection stops. */
import { copyFileSync, renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { call, cliPath, ClusterProcess, start, until } from '../../support/processes.ts'

t.setTimeout(900_000)

const server = await ClusterProcess.startInsecure('dc1')
t.teardown(() => server.stop())
const [http] = (await freePorts(1)) as [number]
const tokenFile = join(server.directory, 'join-token')
writeFileSync(tokenFile, (await server.cli('join-token', 'create')).stdout)

const startNode = () => {
  const config = { node_name: 'app-1', bind_addr: '127.0.0.1', data_dir: join(server.directory, 'app-1'), ports: { http, dns: -1 } }
  return start(process.execPath, [cliPath, 'agent', '--hcl', JSON.stringify(config), '--join', `@${tokenFile}`])
}
let node = startNode()
t.teardown(() => node.stop('SIGKILL'))

const isUp = () => until('the node is up', async () => (await call(http, '/v1/agent/self')).status === 200)

/** The checks of the node, and its state in the list of members. */
async function seen(): Promise<string> {
  const checks = (await server.api('GET', '/v1/health/node/app-1')).json as { CheckID: string; Status: string }[]
  const members = (await server.api('GET', '/v1/agent/members')).json as { Name: string; Status: number }[]
  const state = ['none', 'alive', 'leaving', 'left', 'failed'][members.find(each => each.Name === 'app-1')?.Status ?? 0]
  return [state, ...checks.map(({ CheckID, Status }) => `${CheckID} ${Status}`)].join(', ')
}
const becomes = (wanted: string) => until(`the node is ${wanted}`, async () => (await seen()) === wanted)

t.test('a registration on the node and its maintenance are seen by the cluster', async t => {
  await isUp()
  const { Config, Member, Stats } = (await call(http, '/v1/agent/self')).json as Record<string, object>
  t.match(
    { Config, Member, Stats },
    { Config: { Server: false }, Member: { Tags: { role: 'node' } }, Stats: { consul: { server: 'false' } } },
  )
  const web = { Name: 'web', Port: 8080, Check: { TTL: '10m', Status: 'passing' } }
  t.equal((await call(http, '/v1/agent/service/register', { method: 'PUT', body: web })).status, 200)
  t.equal(await seen(), 'alive, serfHealth passing, service:web passing')
  await call(http, '/v1/agent/maintenance?enable=true', { method: 'PUT' })
  await becomes('alive, _node_maintenance critical, serfHealth passing, service:web passing')
  await call(http, '/v1/agent/maintenance?enable=false', { method: 'PUT' })
  await becomes('alive, serfHealth passing, service:web passing')
})

t.test('a restored backup leaves a node as it is; a new server with the CA of the backup gets the node with what it runs', async t => {
  const archive = join(server.directory, 'backup.snap')
  t.match(await server.cli('snapshot', 'save', archive), { code: 0 })
  const db = { Name: 'db', Port: 5432 }
  t.equal((await call(http, '/v1/agent/service/register', { method: 'PUT', body: db })).status, 200)
  const services = async () => Object.keys((await server.api('GET', '/v1/catalog/services')).json as object)
  t.match(await server.cli('snapshot', 'restore', archive), { code: 0 })
  t.strictSame(await services(), ['consul', 'db', 'web'])

  await server.killAgent()
  renameSync(join(server.directory, 'data'), join(server.directory, 'lost'))
  await server.restartAgent()
  t.strictSame(await services(), ['consul'])
  copyFileSync(join(server.directory, 'lost', 'cluster-key'), join(server.directory, 'key'))
  t.match(await server.cli('operator', 'key', 'import', join(server.directory, 'key'), '--data-dir', join(server.directory, 'data')), {
    code: 0,
  })
  t.match(await server.cli('snapshot', 'restore', archive), { code: 0 })
  await until('the node has reported', async () => (await services()).length === 3)
  t.equal((await call(http, '/v1/agent/service/deregister/db', { method: 'PUT' })).status, 200)
  t.equal(await seen(), 'alive, serfHealth passing, service:web passing')
})

const deep = process.env['ISTHMUS_DEEP'] === '1'
t.test('a server that stood still for 15 seconds, or started anew, declares no node lost', async t => {
  const states = new Set<string>()
  const watch = async (ms: number) => {
    for (const end = performance.now() + ms; performance.now() < end; await new Promise(resolve => setTimeout(resolve, 200)))
      states.add(await seen())
  }
  server.agent.child.kill('SIGSTOP')
  await new Promise(resolve => setTimeout(resolve, 15_000))
  server.agent.child.kill('SIGCONT')
  await watch(4000)
  await server.killAgent()
  await server.restartAgent()
  await watch(12_000)
  t.strictSame([...states], ['alive, serfHealth passing, service:web passing'], 'the node and its checks stay healthy throughout')
})

t.test('a node whose agent is killed is lost after 10 seconds, and passing when it is back', async t => {
  await node.stop('SIGKILL')
  const beganMs = performance.now()
  await becomes('failed, serfHealth critical, service:web passing')
  // Counted from the last ping before.
  t.ok(performance.now() - beganMs > 6000)
  t.strictSame((await server.api('GET', '/v1/health/service/web?passing')).json, [])
  t.match(await server.cli('members'), { code: 0, stdout: /^app-1 +127\.0\.0\.1 +failed +client/m })
  node = startNode()
  await becomes('alive, serfHealth passing, service:web passing')
})

t.test('commands warn of the sidecars of a node that has left, until it is back', async t => {
  const register = (Name: string, Status: string) => {
    const body = { Name, Port: 8080, Connect: { SidecarService: { Checks: [{ Name: 'up', TTL: '10m', Status }] } } }
    return call(http, '/v1/agent/service/register', { method: 'PUT', body })
  }
  const warnings = async (service: string) => (await server.cli('intention', 'match', service)).stderr
  await isUp()
  await register('payments', 'passing')
  await register('stopped', 'critical')
  await call(http, '/v1/agent/leave', { method: 'PUT' })
  await becomes('left')
  const warning = /^Warning: The sidecar of payments ran on app-1 when the node left.* up to 7\dh.* isthmus force-leave --prune app-1$/m
  await until('the warning', async () => warning.test(await warnings('payments')))
  t.match((await server.cli('why', 'orders', 'payments', '--format', 'json')).stderr, warning)
  t.notMatch(await warnings('stopped'), /Warning/)
  node = startNode()
  await until('the node is back', async () => !/when the node left/.test(await warnings('payments')))
  await isUp()
  for (const id of ['payments', 'stopped']) await call(http, `/v1/agent/service/deregister/${id}`, { method: 'PUT' })
  await becomes('alive, serfHealth passing, service:web passing')
})

t.test('a stopping agent tells the server whether its sidecars still run', async t => {
  const [Port] = await freePorts(1)
  await call(http, '/v1/agent/service/register', { method: 'PUT', body: { Name: 'db', Port: 5432, Connect: { SidecarService: { Port } } } })
  const restart = async (outcome: string) => {
    await node.stop('SIGTERM')
    await until(outcome, async () => server.agent.log().includes(outcome))
    node = startNode()
    await isUp()
  }
  await restart('the node leaves unless it reconnects')
  const sidecar = start(process.execPath, [cliPath, 'sidecar', '--for', 'db', '--http-addr', `127.0.0.1:${http}`])
  t.teardown(() => sidecar.stop('SIGKILL'))
  await until('the sidecar listens', async () => (await seen()).includes('service:db-sidecar-proxy:1 passing'))
  await restart('the node stays, because its proxies still run')
  await call(http, '/v1/agent/service/deregister/db', { method: 'PUT' })
  await becomes('alive, serfHealth passing, service:web passing')
})

/** With it, a node is removed although it is connected. */
const idOfNode = async () => {
  const members = (await server.api('GET', '/v1/agent/members')).json as { Name: string; Tags: Record<string, string> }[]
  return members.find(each => each.Name === 'app-1')!.Tags['id']!
}

t.test('a node that leaves is out of the catalog; force-leave --prune takes it off the list, and its agent has to join again', async t => {
  await isUp()
  t.equal((await call(http, '/v1/agent/leave', { method: 'PUT' })).status, 200)
  await becomes('left')
  t.strictSame((await server.api('GET', '/v1/catalog/service/web')).json, [])
  node = startNode()
  await becomes('alive, serfHealth passing, service:web passing')
  if (deep) {
    await node.stop('SIGKILL')
    await becomes('failed, serfHealth critical, service:web passing')
  }
  t.match(await server.cli('force-leave', '--prune', deep ? 'app-1' : await idOfNode()), { code: 0, stderr: '' })
  await becomes('none')
  if (deep) node = startNode()
  await until('the agent is refused', async () => /join again/.test(node.log()))
  t.equal(await seen(), 'none')
})
