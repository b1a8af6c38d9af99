// After a hot restart of a mesh gateway, callers move to the new process, so the old one exits by itself and has nothing to cut.
import t, { type Test } from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { call, isAlive, until, type ClusterProcess } from '../../support/processes.ts'
import { SteadyTraffic } from '../../support/steady-traffic.ts'
import { exchange, startTwoClusters } from '../../support/scenes/two-clusters.ts'

t.setTimeout(600_000)
const scene = await startTwoClusters()
t.teardown(() => scene.stop())
const { east, west, apiPort, dbPort } = scene
/** Far below the five minutes after which pooled connections expire anyway. */
const moveMs = 120_000

async function restartUnderLoad(t: Test, cluster: ClusterProcess, port: number, tunnelPort: number): Promise<void> {
  const traffic = new SteadyTraffic(port, { keepAlive: 2, fresh: 1 })
  await traffic.reached(20)
  const slow = call(port, '/', { method: 'POST', headers: { 'x-delay-ms': '4000' }, timeoutMs: moveMs })
  const old = cluster.pid('gateway')
  await cluster.restartProxy('gateway')
  const tunnels = new Set<string>()
  const hasExited = async () => tunnels.add(await exchange(tunnelPort, 'x').catch(String)) && !isAlive(old)
  await t.resolves(until('the old process exits', hasExited, moveMs), 'the old process exits long before its drain time')
  await traffic.reached(traffic.done + 20)
  await traffic.end()
  t.same(traffic.failures, [], 'no request fails')
  t.equal((await slow).status, 200, 'an in-flight request gets its response')
  t.same([...tunnels], ['Xbye'], 'no TCP connection fails')
}

async function gatewayMetric(cluster: ClusterProcess, name: string): Promise<number> {
  const { text } = await call(cluster.adminPort('gateway'), '/metrics')
  return Number(new RegExp(`^isthmus_proxy_${name}\\{.*\\} (\\d+)$`, 'm').exec(text)?.[1] ?? 0)
}

void t.test("the exporter's gateway", t => restartUnderLoad(t, west, apiPort, dbPort))

void t.test("the caller's own gateway", async t => {
  const [port] = await freePorts(1)
  await east.proxy('gateway', 'gateway', '--address', `127.0.0.1:${port}`)
  await east.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', MeshGateway: { Mode: 'local' } })
  await until('calls pass it', async () => {
    await call(apiPort, '/')
    return (await gatewayMetric(east, 'connections_open')) > 1
  })
  await restartUnderLoad(t, east, apiPort, dbPort)
})

void t.test('reverse sessions to a gateway with workers', async t => {
  // East has established the peering, so it dials the sessions. No connection can be made to its WAN address, which is one for multicast.
  const [own, peers, webPort, tunnelPort] = (await freePorts(4)) as [number, number, number, number]
  for (const cluster of [east, west]) {
    const pid = cluster.pid('gateway')
    process.kill(pid, 'SIGTERM')
    await until('the gateway has stopped', async () => !isAlive(pid))
  }
  const [appOfApi, appOfDb] = await Promise.all(['api', 'db'].map(async id => (await west.api('GET', `/v1/agent/service/${id}`)).json))
  const services = { site: appOfApi, store: appOfDb } as Record<string, { Port: number }>
  await east.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'site', Protocol: 'http' })
  for (const [Name, { Port }] of Object.entries(services)) {
    await east.api('PUT', '/v1/agent/service/register', { Name, Port, Connect: { SidecarService: {} } })
    await east.api('PUT', '/v1/config', { Kind: 'service-intentions', Name, Sources: [{ Name: 'job', Peer: 'west', Action: 'allow' }] })
  }
  const Services = Object.keys(services).map(Name => ({ Name, Consumers: [{ Peer: 'west' }] }))
  await east.api('PUT', '/v1/config', { Kind: 'exported-services', Name: 'default', Services })
  const Upstreams = [
    { DestinationName: 'site', DestinationPeer: 'partner-east', LocalBindPort: webPort },
    // Each connection then reaches any of the workers.
    { DestinationName: 'store', DestinationPeer: 'partner-east', LocalBindPort: tunnelPort, Config: { tcp_multiplexing: false } },
  ]
  await west.api('PUT', '/v1/agent/service/register', { Name: 'job', Port: 9, Connect: { SidecarService: { Proxy: { Upstreams } } } })
  await Promise.all([
    east.proxy('gateway', 'gateway', '--address', `127.0.0.1:${own}`, '--wan-address', '224.0.0.1:8443'),
    west.proxy('gateway', 'gateway', '--address', `127.0.0.1:${peers}`, '--workers', '3'),
    ...Object.keys(services).map(name => east.proxy(name, 'sidecar', '--for', name)),
    west.proxy('job', 'sidecar', '--for', 'job'),
  ])
  await until('a request crosses', async () => (await call(webPort, '/')).status === 200, moveMs)
  await until('a tunnel crosses', async () => (await exchange(tunnelPort, 'x')) === 'Xbye', moveMs)
  const answers = await Promise.all(Array.from({ length: 30 }, () => exchange(tunnelPort, 'x').catch(String)))
  t.same([...new Set(answers)], ['Xbye'], 'every worker serves calls')
  // Calls already cross when the first session is up.
  await until('all sessions are up', async () => (await gatewayMetric(west, 'reverse_sessions')) >= 4)
  t.equal(await gatewayMetric(west, 'reverse_sessions'), 4, 'the workers have one set of sessions')
  await t.test('its hot restart', t => restartUnderLoad(t, west, webPort, tunnelPort))
  await t.test('a hot restart of the gateway that dials', t => restartUnderLoad(t, east, webPort, tunnelPort))
})
