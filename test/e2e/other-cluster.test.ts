// The agent at the address of running proxies becomes another cluster: by a start with an empty data directory, by a restore, or by --dev.
import { rmSync } from 'node:fs'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { createLogger, startAgent, startSidecar, type Agent } from '../../src/index.ts'
import { against } from '../cli/harness.ts'
import { freePorts } from '../support/free-ports.ts'
import { registerPair, startApp } from '../support/scenes/one-cluster.ts'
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
  const proxies: { close(): Promise<void> }[] = []
  const stopProxies = () => Promise.all(proxies.splice(0).map(each => each.close()))
  let agent: Agent | undefined
  t.teardown(async () => {
    await stopProxies()
    await agent?.close()
    app.closeAllConnections()
    app.close()
  })
  const cli = async (...args: string[]) => t.match(await against(url)(args), { code: 0 })
  return {
    dir,
    cli,
    count,
    lines,
    check: () => against(url)(['check']),
    status: async () => (await call(apiPort, '/')).status,
    /** Replaces the agent, and registers web and api with it. Without a name of its data, it stores nothing. */
    start: async (data?: string) => {
      await agent?.close()
      const ports = { http, dns: -1, grpc: -1, grpc_tls: -1, sidecar_min_port: sidecars[0], sidecar_max_port: sidecars[1] }
      const flags = { node_name: 'one', secure: false, bind_addr: '127.0.0.1', ports, ...(data && { data_dir: join(dir, data) }) }
      agent = await startAgent({ dev: data === undefined, env: {}, flags }, { logger })
      await registerPair((path, body) => call(http, path, { method: 'PUT', body }), apiPort, (app.address() as AddressInfo).port)
      return agent
    },
    startProxies: async (cacheDir?: string) => {
      await stopProxies()
      for (const name of ['api', 'web']) {
        const sidecar = await startSidecar({ proxyId: `${name}-sidecar-proxy`, agent: { url }, cacheDir, logger })
        proxies.push(sidecar)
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

t.test('restarted proxies refuse a new cluster until the file that their error names is deleted', async t => {
  const { dir, cli, count, lines, status, start, startProxies } = await scene(t)
  await start('first')
  await cli('intention', 'create', '-deny', 'web', 'api')
  await startProxies(join(dir, 'cache'))
  await until('the call is denied', async () => (await status()) === 403)
  await start('second')
  await until('the running proxies refuse it', async () => count('the agent now belongs to another cluster') === 2)
  await startProxies(join(dir, 'cache'))
  await until('the restarted proxies refuse it', async () => count('the agent now belongs to another cluster') === 4)
  t.equal(await status(), 403, 'the denial stays in force')
  for (const [, file] of lines.join().matchAll(/delete (\S+) and restart it/g)) rmSync(file!, { force: true })
  await startProxies(join(dir, 'cache'))
  await until('they have joined the new cluster', async () => (await status()) === 200)
})

t.test('proxies refuse a replaced server, also after a restart, and follow another restore', async t => {
  const { dir, cli, check, count, status, start, startProxies } = await scene(t)
  await start('old')
  await cli('snapshot', 'save', join(dir, 'backup.tgz'))
  await start('new')
  await cli('snapshot', 'restore', join(dir, 'backup.tgz'))
  await cli('intention', 'create', '-deny', 'web', 'api')
  await startProxies(join(dir, 'cache'))
  await until('the call is denied', async () => (await status()) === 403)
  await start('old')
  await until('the running proxies refuse it', async () => count('the server was replaced by another one') === 2)
  await startProxies(join(dir, 'cache'))
  await until('the restarted proxies refuse it', async () => count('the server was replaced by another one') === 4)
  t.equal(await status(), 403, 'the denial stays in force')
  t.match(
    await check(),
    { code: 1, stdout: /refuse this server, .* Either it has replaced this server/ },
    'check fails at the replaced server',
  )
  await start('third')
  await cli('snapshot', 'restore', join(dir, 'backup.tgz'))
  await until('they follow the latest restore', async () => (await status()) === 200)
})
