// `check` and `why --live` name the real cause of an app's failure, once, and call no working call a fault. With real processes.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import { connect } from 'node:tls'
import t from 'tap'
import { against } from '../../cli/harness.ts'
import { freePorts } from '../../support/free-ports.ts'
import { call, until, type ClusterProcess } from '../../support/processes.ts'
import { eastName, registerWeb, startTwoClusters } from '../../support/scenes/two-clusters.ts'

const scene = await startTwoClusters({ controlPlaneOnly: true })
t.teardown(() => scene.stop())
const { east, west } = scene

const app = createServer(({ url, headers }, response) => {
  if (url === '/strict') response.writeHead(/^(?:localhost|127\.0\.0\.1)\b/.test(headers.host!) ? 200 : 400).end()
  else if (url === '/missing') response.writeHead(404).end()
  else if (url === '/events') response.write('data: 1\n\n')
  else if (url === '/download') response.write('a', () => setTimeout(() => response.end('b'), 1200))
  else if (url !== '/hang') response.end('ok')
})
await once(app.listen(0, '127.0.0.1'), 'listening')
t.teardown(() => app.close().closeAllConnections())

const names = ['site', 'files', 'report', 'plain'] as const
const free = await freePorts(names.length + 2)
const portOf = (name: (typeof names)[number]) => free[names.indexOf(name)]!
const register = (Name: string, Port: number, more = {}) =>
  west.api('PUT', '/v1/agent/service/register', { Name, Port, Connect: { SidecarService: {} }, ...more })
await west.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
for (const name of names) await register(name, (app.address() as AddressInfo).port)
await west.cli('share', ...names, '--with', `web@${eastName},job@${eastName}`)
await registerWeb(east, [
  ...names.map(name => ({ DestinationName: name, DestinationPeer: 'west', LocalBindPort: portOf(name) })),
  { DestinationName: 'greeter', LocalBindPort: free.at(-2), Config: { protocol: 'grpc' } },
])
await Promise.all([
  west.proxy('gateway', 'gateway', '--address', `127.0.0.1:${scene.westGatewayPort}`),
  west.proxy('all', 'sidecar', '--all'),
  east.proxy('web', 'sidecar', '--for', 'web'),
])
for (const name of names) await until(`${name} answers`, async () => (await call(portOf(name), '/')).status === 200)

/** The warnings and failures of `check` that match, each with its next step. */
async function findings(cluster: ClusterProcess, about: RegExp): Promise<string[]> {
  // Callers poll this function, and each `check` probes every service.
  await delay(500)
  const { stdout } = await against(`127.0.0.1:${cluster.ports.http}`)(['check', '--format', 'json'])
  const lines = JSON.parse(stdout) as { State: string; Text: string; Next?: string }[]
  return lines.filter(each => each.State !== 'ok' && about.test(each.Text)).map(each => `${each.Text} -> ${each.Next}`)
}
/** Repeats `act`, because the proxies report only the last seconds. */
async function found(cluster: ClusterProcess, about: RegExp, wanted: RegExp, act?: () => Promise<unknown>): Promise<string[]> {
  let lines: string[] = []
  const isFound = async () => {
    await act?.()
    return (lines = await findings(cluster, about)).some(each => wanted.test(each))
  }
  await until(`check says ${wanted}`, isFound, 60_000).catch(() => t.fail(`check lacks ${wanted}`, { lines }))
  return lines
}
const live = async (...args: string[]) =>
  (JSON.parse((await east.cli('why', 'web', ...args, '--live', '--format', 'json')).stdout) as { Live: Record<string, unknown> }).Live

await t.test('an empty 404 and an endless stream are working calls', async t => {
  t.match(await live('plain@west', 'GET', '/missing'), { verdict: 'allow', status: 404 })
  t.match(await live('plain@west', 'GET', '/events'), { verdict: 'allow', status: 200 })
})

await t.test('a long download does not make its app slow', async t => {
  const isCounted = async (cluster: ClusterProcess) => {
    await Promise.all(Array.from({ length: 5 }, () => call(portOf('files'), '/download')))
    const { stdout } = await cluster.cli('top', '--format', 'json')
    const { Services, Problems } = JSON.parse(stdout) as { Services: Record<string, any>[]; Problems: { Text: string }[] }
    const rows = Services.flatMap(each => [each, ...each['Upstreams']])
    // On a busy machine, a response may really begin late.
    return rows.some(each => each.Service === 'files' && each.P90Ms > 500) && !Problems.some(each => each.Text.includes('files'))
  }
  for (const cluster of [west, east]) await t.resolves(until('the downloads are counted, and no problem', () => isCounted(cluster), 60_000))
})

await t.test('an app that refuses the mesh name', async t => {
  t.match(await live('site@west', 'GET', '/strict'), { verdict: 'allow', code: 'host-rejected', next: '--host-header' })
  const lines = await found(west, /^site/, /Host "site.virtual.west.consul" with 400.*--host-header/)
  t.equal(lines.length, 1, 'check reports it once')
  await west.cli('share', 'site', '--with', `web@${eastName}`, '--host-header', 'localhost')
  await until('the advice works', async () => (await live('site@west', 'GET', '/strict'))['code'] === undefined)
  await t.resolves(until('the next report of the sidecar clears the finding', async () => (await findings(west, /Host/)).length === 0))
})

await t.test('TLS to an HTTP service', async t => {
  const handshake = () => once(connect(portOf('site'), '127.0.0.1'), 'error')
  t.match(await found(east, /site@west/, /speaks TLS/, handshake), [/the caller speaks TLS, but the service is configured as HTTP.*"tcp"/])
})

await t.test('TLS to a gRPC service', async t => {
  const handshake = () => once(connect(free.at(-2)!, '127.0.0.1'), 'error')
  t.equal((await found(east, /greeter/, /speaks TLS/, handshake)).length, 1)
})

await t.test('a timeout of a sidecar is not blamed on the app', async t => {
  const hang = () => call(portOf('report'), '/hang')
  await west.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'report', Protocol: 'http', LocalRequestTimeoutMs: 700 })
  const lines = await found(west, /report/, /a timeout of the proxy is reached.*700ms.*LocalRequestTimeoutMs/, hang)
  t.equal(lines.length, 1, 'the app is not also called slow')
  t.notMatch(lines[0], /look at the/i)
  t.match(await live('report@west', 'GET', '/hang'), { status: 504, code: 'timeout' })
})

await t.test('an app on another address is one cause for all its shares', async t => {
  const port = free.at(-1)!
  await once(createServer().listen(port, '127.0.0.9').unref(), 'listening')
  await register('plain', port, { Check: { TCP: `127.0.0.1:${port}`, Interval: '1s' } })
  const lines = await found(west, /plain (?:for|is critical)/, /open only on 127.0.0.9.*LocalServiceAddress/s)
  t.equal(lines.length, 1)
  t.match(lines[0], 'A check of plain is critical')
  await west.api('PUT', '/v1/agent/check/deregister/service:plain')
  await found(west, /plain/, /cannot connect to the app.*open only on 127.0.0.9/, () => call(portOf('plain'), '/'))
})

await t.test('a server of TLS 1.2, which refuses a handshake without a client certificate, is reachable', async t => {
  await west.api('PUT', '/v1/config', { Kind: 'mesh', TLS: { Incoming: { TLSMinVersion: 'TLSv1_2', TLSMaxVersion: 'TLSv1_2' } } })
  await until('the sidecars have the setting', async () => (await call(west.adminPort('all'), '/plan?for=files')).text.includes('TLSv1'))
  t.strictSame(await findings(east, /files@west[,:]/), [])
})

await t.test('a stopped gateway is one failure on each side', async t => {
  await west.proxies.get('gateway')!.stop('SIGKILL')
  t.equal((await found(west, /gateway/, /gateway mesh-gateway is down/)).length, 1, 'in west')
  t.equal((await found(east, /gateway|cannot be reached/, /Peer west has no healthy mesh gateway.*files@west/s)).length, 1, 'in east')
})
