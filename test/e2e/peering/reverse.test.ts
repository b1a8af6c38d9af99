// What the agents of two clusters make of a gateway that cannot be dialled. No connection can be made to its address, which is one for multicast.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { viewsPath } from '../../../src/wire/views/ui-views.ts'
import { freePorts } from '../../support/free-ports.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'
import { registerWeb } from '../../support/scenes/two-clusters.ts'

const app = createServer((_request, response) => response.end('api of west')).listen(0, '127.0.0.1')
await once(app, 'listening')
const [east, west] = await Promise.all([ClusterProcess.startInsecure('east'), ClusterProcess.startInsecure('west')])
t.teardown(async () => {
  await Promise.all([east.stop(), west.stop()])
  app.close()
})
const [upstream, eastPort, westPort] = (await freePorts(3)) as [number, number, number]
const status = async () => (await call(upstream, '/', { timeoutMs: 2000 })).status
const waysAt = async (cluster: ClusterProcess, peer: string) =>
  ((await cluster.api('GET', `/v1/peering/${peer}`)).json as { Ways?: object }).Ways
const ways = async () => JSON.stringify([await waysAt(east, 'west'), await waysAt(west, 'east')])
const reverse = '[{"Outgoing":"reverse","Incoming":"direct"},{"Outgoing":"direct","Incoming":"reverse"}]'
const sessions = async () =>
  /^isthmus_proxy_reverse_sessions\{.*\} (\d+)$/m.exec((await call(west.adminPort('gateway'), '/metrics')).text)?.[1]
const allow = (cluster: ClusterProcess, isAllowed: boolean) =>
  cluster.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { isthmus_reverse_sessions: isAllowed } })

t.test('the way is found by itself, and both clusters say it', async t => {
  const { PeeringToken } = (await east.api('POST', '/v1/peering/token', { PeerName: 'west' })).json as { PeeringToken: string }
  await west.api('POST', '/v1/peering/establish', { PeerName: 'east', PeeringToken })
  await west.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  await west.api('PUT', '/v1/config', {
    Kind: 'service-intentions',
    Name: 'api',
    Sources: [{ Name: 'web', Peer: 'east', Action: 'allow' }],
  })
  await west.api('PUT', '/v1/config', {
    Kind: 'exported-services',
    Name: 'default',
    Services: [{ Name: 'api', Consumers: [{ Peer: 'east' }] }],
  })
  await west.api('PUT', '/v1/agent/service/register', {
    Name: 'api',
    Port: (app.address() as AddressInfo).port,
    Connect: { SidecarService: {} },
  })
  await registerWeb(east, [{ DestinationName: 'api', DestinationPeer: 'west', LocalBindPort: upstream }])
  await Promise.all([
    east.proxy('gateway', 'gateway', '--address', `127.0.0.1:${eastPort}`),
    west.proxy('gateway', 'gateway', '--address', `127.0.0.1:${westPort}`, '--wan-address', '224.0.0.1:8443'),
    west.proxy('api', 'sidecar', '--for', 'api'),
    east.proxy('web', 'sidecar', '--for', 'web'),
  ])
  await until('a call crosses', async () => (await status()) === 200, 60_000)
  await until('both know the way', async () => (await ways()) === reverse)
  t.match((await west.cli('peering', 'list')).stdout, /out direct, in reverse/)
  t.match((await east.api('GET', `${viewsPath}?view=:peer%3Fname=west`)).text, /"outgoing":"reverse"/, 'for the web UI')
  t.match((await east.api('GET', '/v1/agent/metrics?format=prometheus')).text, /^isthmus_peering_outgoing_reverse\{.*\} 1$/m)
})

t.test('it holds without the agents, and a restarted one knows it before its peer is back', async t => {
  await Promise.all([east.killAgent(), west.killAgent()])
  t.equal(await status(), 200)
  await east.restartAgent()
  t.match((await east.api('GET', '/v1/peering/west')).json, { Ways: { Outgoing: 'reverse' } })
  await west.restartAgent()
  t.equal(await status(), 200)
})

t.test('either side may forbid it', async t => {
  for (const cluster of [west, east]) {
    await allow(cluster, false)
    await until('calls fail', async () => (await status()) === 503, 60_000)
    await allow(cluster, true)
    await until('calls cross', async () => (await status()) === 200, 60_000)
  }
  await until('both know the way', async () => (await ways()) === reverse)
  t.not(await sessions(), '0')
})

t.test('why --live suspects no firewall for a stopped app or gateway', async t => {
  const why = async (expected: string) => {
    const { stdout } = await east.cli('why', 'web', 'api@west', '--live')
    return stdout.includes(expected) && stdout
  }
  await west.api('PUT', '/v1/agent/check/register', { Name: 'stopped', ServiceID: 'api', TTL: '1h' })
  const withoutApp = await until('api is down', () => why('0 of 1 instances in west healthy'))
  t.match(withoutApp, 'cannot reach west or an instance there', "the gateway is known to be east's own")
  t.notMatch(withoutApp, 'firewall')
  await east.proxies.get('gateway')!.stop('SIGKILL')
  t.notMatch(await until('the gateway is down', () => why('ECONNREFUSED')), 'firewall')
  await east.proxy('gateway', 'gateway', '--address', `127.0.0.1:${eastPort}`)
  await until('the sessions are back', async () => Number(await sessions()) > 0, 60_000)
})

t.test('the sessions end with the peering', async t => {
  await east.api('DELETE', '/v1/peering/west')
  await t.resolves(until('none is left', async () => (await sessions()) === undefined, 60_000))
})
