// A proxy of the commands remembers its cluster without --cache-dir, so that it does not join an agent that has lost its data.
import { renameSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { call, cliPath, ClusterProcess, start, until } from '../support/processes.ts'

async function scene(t: Test, flags = ['--as', 'db', '--port', '9']) {
  const cluster = await ClusterProcess.startInsecure('east')
  t.teardown(() => cluster.stop())
  const path = (name: string) => join(cluster.directory, name)
  const sidecar = async (cache = path('cache')) => {
    const [admin] = (await freePorts(1)) as [number]
    const env = { ISTHMUS_HTTP_ADDR: `127.0.0.1:${cluster.ports.http}`, XDG_CACHE_HOME: cache }
    const running = start(process.execPath, [cliPath, 'sidecar', '--admin', `127.0.0.1:${admin}`, '--drain-time', '1s', ...flags], env)
    t.teardown(() => running.stop())
    const isReady = async () => (await call(admin, '/ready')).status === 200
    return {
      ...running,
      isReady,
      ready: () => until('the sidecar is ready', isReady),
      refuses: () => until('the sidecar refuses the agent', async () => running.log().includes('the agent now belongs to another cluster')),
    }
  }
  /** Restarts the agent after a rename in its directory. */
  const restartWith = async (from: string, to: string) => {
    await cluster.agent.stop()
    rmSync(path(to), { recursive: true, force: true })
    renameSync(path(from), path(to))
    await cluster.restartAgent()
  }
  return { cluster, path, sidecar, restartWith }
}

t.test('a restarted sidecar refuses an empty cluster, and follows its own when that returns', async t => {
  const { sidecar, restartWith } = await scene(t)
  const first = await sidecar()
  await first.ready()
  await first.stop()
  await restartWith('data', 'unmounted')
  const second = await sidecar()
  await second.refuses()
  t.equal(await second.isReady(), false, 'it serves nothing')
  await restartWith('unmounted', 'data')
  await second.ready()
})

t.test('the shared process joins a new cluster once the file in its error is deleted', async t => {
  const { cluster, sidecar, restartWith } = await scene(t, ['--all'])
  const register = () => cluster.api('PUT', '/v1/agent/service/register', { Name: 'db', Port: 9, Connect: { SidecarService: {} } })
  await register()
  const first = await sidecar()
  await first.ready()
  await first.stop()
  await restartWith('data', 'unmounted')
  await register()
  const second = await sidecar()
  await second.refuses()
  await second.stop()
  rmSync(/delete (\S+) and restart it/.exec(second.log())![1]!)
  const third = await sidecar()
  await third.ready()
  t.notMatch(third.log(), /another cluster/)
})

t.test('a sidecar accepts an agent with --dev, which does not replace the remembered cluster', async t => {
  const { cluster, sidecar, restartWith } = await scene(t)
  const first = await sidecar()
  await first.ready()
  await first.stop()
  await cluster.agent.stop()
  const ports = `ports { http = ${cluster.ports.http}, dns = -1, grpc = -1, grpc_tls = -1 }`
  cluster.agent = start(process.execPath, [cliPath, 'agent', '--dev', '--hcl', ports])
  await cluster.ready()
  const second = await sidecar()
  await second.ready()
  await second.stop()
  await restartWith('data', 'unmounted')
  const third = await sidecar()
  await third.refuses()
  t.equal(await third.isReady(), false, 'it serves nothing')
})

t.test('an unwritable cache directory stops no start', async t => {
  const { path, sidecar } = await scene(t)
  writeFileSync(path('file'), '')
  const running = await sidecar(path('file'))
  await running.ready()
  await until('the sidecar warns', async () => running.log().includes('cannot store the cluster of this proxy'))
  t.equal(await running.isReady(), true)
})
