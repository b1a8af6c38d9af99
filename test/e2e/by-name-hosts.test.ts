// Calls by name through a client agent, which shares and caches the subscriptions of a proxy's processes.
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { call, until } from '../support/processes.ts'
import { restartAgent, startThreeHosts } from '../support/scenes/three-hosts.ts'

const scene = await startThreeHosts()
t.teardown(() => scene.stop())
const { server, a } = scene
const [port] = (await freePorts(1)) as [number]
await a.api('PUT', '/v1/agent/service/register', { Name: 'cron', Port: 9, Connect: { SidecarService: {} } })
const startCron = () => a.proxy('cron', 'sidecar', '--for', 'cron', '--workers', '2', '--http-proxy', `127.0.0.1:${port}`)
const status = async (name: string) => (await call(port, `http://${name}.virtual.consul/`)).status
process.env['XDG_CACHE_HOME'] = a.directory
const run = () =>
  a.cli('run', '--as', 'batch', '--', process.execPath, '-e', `fetch('http://api.virtual.consul').then(r => console.log(r.status))`)

t.test('workers subscribe at the same time, and a name may be a redirect that is added later', async t => {
  await startCron()
  const names = Array.from({ length: 40 }, (_, i) => (i % 2 === 0 ? 'api' : `alias-${i}`))
  t.strictSame(
    await Promise.all(names.map(status)),
    names.map(name => (name === 'api' ? 200 : 502)),
  )
  await server.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'alias-1', Protocol: 'http' })
  await server.api('PUT', '/v1/config', { Kind: 'service-resolver', Name: 'alias-1', Redirect: { Service: 'api' } })
  await until('the alias works', async () => (await status('alias-1')) === 200)
  t.strictSame(await run(), { code: 0, stdout: '200\n', stderr: '' })
})

t.test('used names survive restarts of the sidecar and the agent during a server outage', async t => {
  await a.restartProxy('cron')
  await server.killAgent()
  await restartAgent(a)
  await a.restartProxy('cron')
  t.equal(await status('api'), 200, 'api is reachable from the cache')
  t.equal(await status('alias-1'), 200, 'a used alias is reachable')
  t.equal(await status('unused'), 503, 'a name that was never used is unavailable')
  t.match(await run(), { code: 0, stdout: '200\n' })
  await server.restartAgent()
  await until('the server responds again', async () => (await status('unused')) === 502)
})
