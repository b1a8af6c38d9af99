// `isthmus tap` in a cluster of two servers with ACLs: web runs beside a client agent, api on the server that does not lead.
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { startAgent } from '../../src/agent/agent.ts'
import { Closing } from '../../src/lib/closing.ts'
import { createLogger, silentLogger } from '../../src/lib/log.ts'
import { startSidecar } from '../../src/proxy/sidecar.ts'
import { freePorts } from '../support/free-ports.ts'
import { call } from '../support/scenes/proxy-scene.ts'
import { severalServers } from '../support/scenes/several-servers.ts'
import { eventually, until } from '../support/until.ts'
import { isthmus } from './harness.ts'

const root = '11111111-2222-3333-4444-555555555555'
const closing = new Closing()
t.teardown(() => closing.close())
const keep = <T extends { close(): unknown }>(part: T) => closing.keep(part, async each => void (await each.close()))
const acl = { enabled: true, default_policy: 'deny' as const, tokens: { agent: root } }
const cluster = keep(await severalServers({ settings: { acl: { ...acl, tokens: { initial_management: root } } } }))
const [first, second] = [await cluster.start('s1'), await cluster.start('s2')]
const settings = {
  node_name: 'host',
  server: false,
  bind_addr: '127.0.0.1',
  data_dir: t.testdir(),
  encrypt: Buffer.alloc(32, 1).toString('base64'),
  retry_join: [`127.0.0.1:${second.parts.servers.own.nodePort}`],
  ports: { http: 0, dns: -1 },
  acl,
}
const { httpUrl: host } = keep(await startAgent({ settings }, { logger: silentLogger() }))
const put = (url: string, path: string, body: unknown, method = 'PUT') =>
  call(Number(new URL(url).port), path, { method, body: JSON.stringify(body), headers: { 'x-consul-token': root } })
const app = keep(createServer((_request, response) => response.end()))
await new Promise<void>(resolve => app.listen(0, '127.0.0.1', resolve))
const [upstream, apiPort, webPort] = (await freePorts(3)) as [number, number, number]
await put(first.url, '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
const Permissions = [
  { Action: 'deny', HTTP: { PathPrefix: '/admin' } },
  { Action: 'allow', HTTP: { PathPrefix: '/' } },
]
await put(first.url, '/v1/config', { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Permissions }] })
const log: string[] = []
async function start(url: string, Name: string, SidecarService: object): Promise<void> {
  const service = { Name, Port: (app.address() as AddressInfo).port, Connect: { SidecarService } }
  await until(Name, async () => (await put(url, '/v1/agent/service/register', service)).status === 200)
  const logger = createLogger({ stream: { write: line => void log.push(line) } })
  await keep(await startSidecar({ proxyId: `${Name}-sidecar-proxy`, agent: { url, token: root }, cacheDir: '', logger })).serving()
}
await start(second.url, 'api', { Port: apiPort })
await start(host, 'web', { Port: webPort, Proxy: { Upstreams: [{ DestinationName: 'api', LocalBindPort: upstream }] } })
await until('a call passes', async () => (await call(upstream, '/')).status === 200)
const created = await put(first.url, '/v1/acl/token', { ServiceIdentities: [{ ServiceName: 'web' }] })
const web = JSON.parse(created.body) as { SecretID: string; AccessorID: string }
const tap = (url: string, token: string, ...args: string[]) => isthmus(['tap', ...args, '--http-addr', url, '--token', token])
const tapsOf = (service: string) => [first, second].flatMap(({ parts }) => parts.traffic.taps.askOf(() => service) ?? [])

t.test('any agent shows the requests of the proxies of all hosts, and a denial is logged once', async t => {
  let hasEnded = false
  const taps = Promise.all([
    tap(first.url, web.SecretID, 'web', 'api', '--failed', '--count', '1'),
    tap(host, root, '*', 'api', '--path', '/orders', '--count', '1', '--format', 'json'),
  ]).finally(() => (hasEnded = true))
  await until('both taps have a request', async () => {
    for (const path of ['/orders?key=hunter2', '/admin', '/admin']) await call(upstream, path)
    return hasEnded
  })
  const [outbound, inbound] = await taps
  t.match(outbound, { code: 0, stderr: '==> tapping web-sidecar-proxy on host\n' })
  t.match(
    outbound.stdout,
    /^\S+ {2}web -> api {2}403 +\S+ {2}denied-permission \(web => api, permission 0\) {2}to api 127.0.0.1:\d+ {2}GET \/admin\n$/,
  )
  t.has(JSON.parse(inbound.stdout), {
    Node: 's2',
    Request: { Caller: 'web', Path: '/orders?key=*', Decision: 'allow', Intention: 'web => api, permission 1' },
  })
  const denials = log.filter(line => line.includes('"path":"/admin"')).map(line => JSON.parse(line) as unknown)
  t.has(denials, { length: 1, 0: { caller: 'web', msg: 'denied a call from web to api: denied-permission (web => api, permission 0)' } })
  await eventually(() => tapsOf('web').length + tapsOf('api').length === 0)
})

t.test('a tap needs a proxy of this cluster, and the permission to write its service', async t => {
  t.match(await tap(host, web.SecretID, '*', 'api'), { code: 1, stderr: /Permission denied.*service:write.*api/ })
  t.match(await tap(host, root, 'wbe'), { code: 1, stderr: /No sidecar or gateway of "wbe"/ })
  t.match(await tap(host, root, 'web@east', 'api@west'), { code: 1, stderr: /needs a service of this cluster/ })
  t.match(await tap(host, root, 'web', '--path', '/?key=h'), { code: 1, stderr: /without a query/ })
})

t.test('only proxies of the service report to a tap, and what they say stays text', async t => {
  const running = tap(host, web.SecretID, 'web', '--path', '/unused', '--count', '1')
  const { id } = await until('the tap', async () => tapsOf('web')[0])
  const report = { tap: id, events: [{ method: 'GET', path: '/<b>"\u001b[2J\n\u202e' }] }
  t.equal((await put(second.url, '/v1/internal/isthmus/tap/api-sidecar-proxy', report)).status, 404)
  await put(host, '/v1/internal/isthmus/tap/web-sidecar-proxy', report)
  t.match((await running).stdout, 'GET /<b>"\\u001b[2J\\u000a\\u202e\n')
  await eventually(() => tapsOf('web').length === 0)
})

t.test('taps are limited in number, and end with their token', async t => {
  const running = Array.from({ length: 8 }, () => tap(host, web.SecretID, 'web'))
  await eventually(() => tapsOf('web').length === 16)
  t.match(await tap(host, root, 'web'), { code: 1, stderr: /Too many taps/ })
  await put(first.url, `/v1/acl/token/${web.AccessorID}`, undefined, 'DELETE')
  for (const ended of await Promise.all(running)) t.match(ended, { code: 1, stderr: /The tap has ended/ })
})
