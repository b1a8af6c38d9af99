// A server is lost, and another one is restored from its backup at another address. The hosts move to it, those that joined after the backup too, and do
// not go back when the old machine boots again.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { advised } from '../support/scenes/advised.ts'
import { call, cliPath, ClusterProcess, start, until } from '../support/processes.ts'

t.test('hosts follow the server that replaces another one, and refuse the old one', { timeout: 600_000 }, async t => {
  const lost = await ClusterProcess.startInsecure('dc1', { node_name: 'server' })
  t.teardown(() => lost.stop())
  const startHost = async (node_name: string) => {
    const [http] = (await freePorts(1)) as [number]
    const path = (name: string) => join(lost.directory, `${node_name}-${name}`)
    writeFileSync(path('token'), (await lost.cli('join-token', 'create')).stdout)
    const config = { node_name, bind_addr: '127.0.0.1', data_dir: path('data'), ports: { http, dns: -1 } }
    const configure = (more: object) => writeFileSync(path('agent.json'), JSON.stringify({ ...config, ...more }))
    configure({})
    const agent = start(process.execPath, [cliPath, 'agent', '--config-file', path('agent.json'), '--join', `@${path('token')}`])
    t.teardown(() => agent.stop('SIGKILL'))
    await until(`${node_name} has joined`, async () => (await call(http, '/v1/catalog/nodes')).status === 200)
    const generation = () =>
      (JSON.parse(readFileSync(join(path('data'), 'client', 'identity.json'), 'utf8')) as { generation: number }).generation
    return { agent, configure, generation }
  }
  const members = async (server: ClusterProcess) => {
    const all = (await server.api('GET', '/v1/agent/members')).json as { Name: string; Status: number }[]
    return all.flatMap(({ Name, Status }) => (Name.startsWith('app') ? `${Name} ${Status === 1 ? 'alive' : 'failed'}` : []))
  }
  const become = (server: ClusterProcess, ...wanted: string[]) =>
    until(`the hosts are ${wanted.join()}`, async () => (await members(server)).join() === wanted.join())

  const early = await startHost('app-1')
  const backup = join(lost.directory, 'backup.tgz')
  t.match(await lost.cli('snapshot', 'save', backup), { code: 0 })
  const late = await startHost('app-2')
  await lost.killAgent()

  const next = await ClusterProcess.startInsecure('dc1', { node_name: 'server' })
  t.teardown(() => next.stop())
  t.match(await next.cli('snapshot', 'restore', backup), { code: 0 })
  await become(next, 'app-1 failed')
  for (const host of [early, late]) {
    host.configure({ retry_join: [`127.0.0.1:${next.ports.server}`] })
    host.agent.child.kill('SIGHUP')
  }
  await become(next, 'app-1 alive', 'app-2 alive')
  await until('they know that it is the newer one', async () => early.generation() > 0 && early.generation() === late.generation())

  await next.killAgent()
  await lost.restartAgent()
  for (const host of [early, late])
    await until('it refuses the old server', async () => /refused a server that was replaced/.test(host.agent.log()))
  await until('the old server says so', async () => /this server was replaced by another one/.test(lost.agent.log()))
  await next.restartAgent()
  await become(next, 'app-1 alive', 'app-2 alive')

  await next.killAgent()
  const seen = early.generation()
  const { stdout } = await until('check names the cause', async () => {
    const result = await lost.cli('check')
    return result.code === 1 && result.stdout.includes('raise-generation') && result
  })
  t.match(await lost.cli(...advised(stdout, /and run there/).split(' ')), { code: 0 }, 'the advised command raises the generation')
  await t.resolves(
    until('the host accepts the old server again', async () => early.generation() > seen),
    'the host follows the raised generation',
  )
})
