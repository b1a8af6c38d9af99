// A sidecar connects to ::1 only where that is stated, or for the app that it runs. With real processes.
import { once } from 'node:events'
import { createServer, type Server } from 'node:http'
import t from 'tap'
import { canListen } from '../../../src/registration/service-file.ts'
import { freePorts } from '../../support/free-ports.ts'
import { call, cliPath, ClusterProcess, start, until } from '../../support/processes.ts'
import { registerWeb } from '../../support/scenes/two-clusters.ts'

if (!(await canListen('::1', 0))) {
  t.plan(0, 'this host has no ::1')
  process.exit(0)
}

const cluster = await ClusterProcess.startInsecure('dc1')
t.teardown(() => cluster.stop())
const names = ['vite', 'child', 'down', 'sourced', 'forgotten'] as const
const [exposed, ...free] = await freePorts(1 + 2 * names.length)
const appPort = (name: (typeof names)[number]) => free[2 * names.indexOf(name)]!
const upstreamPort = (name: (typeof names)[number]) => free[2 * names.indexOf(name) + 1]!

async function listen(port: number, address: string, text: string): Promise<Server> {
  const server = createServer((_, response) => response.setHeader('connection', 'close').end(text))
  await once(server.listen(port, address).unref(), 'listening')
  return server
}
const register = (Name: string, Port: number, Proxy = {}) =>
  cluster.api('PUT', '/v1/agent/service/register', { Name, Port, Connect: { SidecarService: { Proxy } } })
const checkOf = async (name: string) =>
  ((await cluster.api('GET', `/v1/health/checks/${name}`)).json as { Status: string; Output: string }[])[0]!
/** Waits until the sidecar of the service has tried its app. */
const fails = (name: (typeof names)[number]) =>
  until(`the sidecar of ${name} cannot reach its app`, async () => {
    const { text } = await call(upstreamPort(name), '/')
    return text === 'other' || cluster.proxies.get(name)!.log().includes('cannot reach the app')
  })

await cluster.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
await registerWeb(
  cluster,
  names.map(name => ({ DestinationName: name, LocalBindPort: upstreamPort(name) })),
)
await cluster.proxy('web', 'sidecar', '--for', 'web')

await t.test('calls, the default check and an exposed path reach an app that is stated to be at ::1', async t => {
  await listen(appPort('vite'), '::1', 'vite')
  const Paths = [{ Path: '/health', ListenerPort: exposed, LocalPathPort: appPort('vite') }]
  await cluster.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'vite', Protocol: 'http', Expose: { Paths } })
  await cluster.proxy('vite', 'sidecar', '--as', 'vite', '--port', String(appPort('vite')), '--source-address', '::1')
  await until('the app answers', async () => (await call(upstreamPort('vite'), '/')).text === 'vite')
  t.match(await checkOf('vite'), { Status: 'passing', Output: '[::1]' })
  t.equal((await call(exposed!, '/health')).text, 'vite')
})

await t.test('the app of isthmus run may listen on ::1', async t => {
  const app = `require('node:http').createServer((_, response) => response.end('child')).listen(${appPort('child')}, '::1')`
  const flags = ['--as', 'child', '--port', String(appPort('child')), '--http-addr', `127.0.0.1:${cluster.ports.http}`]
  const running = start(process.execPath, [cliPath, 'run', ...flags, '--', process.execPath, '-e', app])
  t.teardown(() => running.stop())
  t.ok(await until('the app answers', async () => (await call(upstreamPort('child'), '/')).text === 'child'))
})

await t.test('while an app of 127.0.0.1 is down, a program on ::1 gets none of its calls', async t => {
  await listen(appPort('down'), '::1', 'other')
  await register('down', appPort('down'))
  await cluster.proxy('down', 'sidecar', '--for', 'down')
  await fails('down')
  t.equal((await call(upstreamPort('down'), '/')).status, 503)
})

await t.test('with a source address, neither the check nor the sidecar uses ::1', async t => {
  await listen(appPort('sourced'), '::1', 'other')
  await cluster.proxy('sourced', 'sidecar', '--as', 'sourced', '--port', String(appPort('sourced')), '--source-address', '127.0.0.6')
  await until('the check has run', async () => (await checkOf('sourced')).Output !== '')
  t.match(await checkOf('sourced'), { Status: 'critical' })
  await register('sourced', appPort('sourced'), { Config: { isthmus_source_address: '127.0.0.6' } })
  await cluster.api('PUT', '/v1/agent/check/deregister/service:sourced', undefined, true)
  await fails('sourced')
  t.equal((await call(upstreamPort('sourced'), '/')).status, 503)
})

await t.test('a sidecar that is started without the flag keeps the source address of its service', async t => {
  const server = createServer(({ socket }, response) => response.end(socket.remoteAddress))
  await once(server.listen(appPort('forgotten'), '127.0.0.1').unref(), 'listening')
  const flags = ['sidecar', '--as', 'forgotten', '--port', String(appPort('forgotten'))] as const
  await cluster.proxy('forgotten', ...flags, '--source-address', '127.0.0.6')
  const entry = await until('it is stored', () => cluster.api('GET', '/v1/config/service-defaults/forgotten'))
  t.match(entry.json, { Protocol: 'http' }, 'the new entry keeps the protocol of proxy-defaults')
  await cluster.proxies.get('forgotten')!.stop()
  await cluster.proxy('forgotten', ...flags)
  const seen = await until('a call passes', () => call(upstreamPort('forgotten'), '/').then(each => each.status === 200 && each.text))
  t.equal(seen, '127.0.0.6')
})
