// The agent at the address of running proxies becomes another cluster: by a start with an empty data directory, by a restore, or by --dev.
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { createLogger, startAgent, startSidecar, type Agent } from '../../src/index.ts'
import { against } from '../cli/harness.ts'
import { freePorts } from '../support/free-ports.ts'
import { registerPair, startApp } from '../support/one-cluster.ts'
import { call, until } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

async function scene(t: Test) {
  const dir = temporaryDirectory('other')
  const [http, apiPort, ...sidecars] = (await freePorts(4)) as [number, number, number, number]
  const url = `http://127.0.0.1:${http}`
  const app = await startApp()
  const lines: string[] = []
  const logger = createLogger({ level: 'warn', stream: { write: line => void lines.push(line) } })
  const count = (text: string) => lines.filter(each => each.includes(text)).length
  let agent: Agent | undefined
  t.teardown(async () => {
    await agent?.close()
    app.closeAllConnections()
    app.close()
  })
  const cli = async (...args: string[]) => t.match(await against(url)(args), { code: 0 })
  return {
    dir,
    cli,
    count,
    status: async () => (await call(apiPort, '/')).status,
    /** Replaces the agent, and registers web and api with it. Without a name of its data, it stores nothing. */
    start: async (data?: string) => {
      await agent?.close()
      const ports = { http, dns: -1, grpc: -1, grpc_tls: -1, sidecar_min_port: sidecars[0], sidecar_max_port: sidecars[1] }
      const flags = { node_name: 'one', bind_addr: '127.0.0.1', ports, ...(data && { data_dir: join(dir, data) }) }
      agent = await startAgent({ dev: data === undefined, env: {}, flags }, { logger })
      await registerPair((path, body) => call(http, path, { method: 'PUT', body }), apiPort, (app.address() as AddressInfo).port)
      return agent
    },
    startProxies: async () => {
      for (const name of ['api', 'web']) {
        const sidecar = await startSidecar({ proxyId: `${name}-sidecar-proxy`, agent: { url }, logger })
        t.teardown(() => sidecar.close())
        await sidecar.serving()
      }
    },
  }
}

t.test('a denial stays in force while the agent runs with an empty data directory', async t => {
  const { dir, cli, count, status, start, startProxies } = await scene(t)
  await start('first')
  t.equal((await start('first')).isNewCluster, false)
  t.equal(count('created a new cluster'), 1)
  await cli('intention', 'create', '-deny', 'web', 'api')
  await startProxies()
  await until('the call is denied', async () => (await status()) === 403)
  await cli('snapshot', 'save', join(dir, 'backup.tgz'))

  t.equal((await start('second')).isNewCluster, true)
  t.equal(count(`"data":"${join(dir, 'second')}"`), 1)
  await until('both proxies refuse it', async () => count('the agent now belongs to another cluster') === 2)
  t.equal(await status(), 403)

  await cli('snapshot', 'restore', join(dir, 'backup.tgz'))
  await cli('intention', 'delete', 'web', 'api')
  await until('they follow the restored cluster', async () => count('following the agent again') === 2 && (await status()) === 200)
  t.equal(count('this proxy now belongs to another cluster'), 0)
})

t.test('proxies leave a cluster that stored nothing, and follow a restore, with a warning each time', async t => {
  const { dir, cli, count, status, start, startProxies } = await scene(t)
  await start('saved')
  await cli('intention', 'create', '-deny', 'web', 'api')
  await cli('snapshot', 'save', join(dir, 'backup.tgz'))
  await start()
  await startProxies()
  await start('empty')
  await until('they have left', async () => count('this proxy now belongs to another cluster') === 2 && (await status()) === 200)
  await cli('snapshot', 'restore', join(dir, 'backup.tgz'))
  await until('they follow the restore', async () => count('this proxy now belongs to another cluster') === 4 && (await status()) === 403)
  t.equal(count('the agent now belongs to another cluster'), 0)
})
