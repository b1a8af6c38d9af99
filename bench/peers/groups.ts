/**
 * Measures a cluster in which a default sameness group has N members, and N services are exported to and allowed for that group. Each member
 * exports the same N names. The first member is a real cluster that serves the calls; the others are scripted, and their gateway only
 * counts connections. `--sizes 20,200`, `--upstreams 10` (at most 150), `--rounds 5`.
 */
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createServer as createHttpServer } from 'node:http'
import { createServer, type AddressInfo } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { freePorts } from '../../test/support/free-ports.ts'
import { call, ClusterProcess, until } from '../../test/support/processes.ts'
import { peer } from '../../test/support/scenes/tenant.ts'
import { forEachOf } from '../agent-under-test.ts'
import { cpuMicros, residentBytes } from '../machine/process.ts'
import { dist } from '../machine/programs.ts'
import { endsWithUs } from '../machine/scratch.ts'
import { quantile } from '../path/statistics.ts'
import { procAddress } from '../routing/cluster.ts'
import { HubCluster } from './hub-cluster.ts'
import { ScriptedPeer } from './scripted-peer.ts'

const { values } = parseArgs({
  options: {
    sizes: { type: 'string', default: '20,200' },
    upstreams: { type: 'string', default: '10' },
    rounds: { type: 'string', default: '5' },
  },
})
const settleMs = 2000
const http = { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } }

let idleConnections = 0
const idleGateway = createServer(socket => void (socket.destroy(), (idleConnections += 1))).listen(0, '127.0.0.1')
const app = createHttpServer((_, response) => response.end('first')).listen(0, '127.0.0.1')
await Promise.all([idleGateway, app].map(each => once(each, 'listening')))
const portOf = (server: typeof idleGateway) => (server.address() as AddressInfo).port

/** Starts the member that serves the called names, all with one app. */
async function startFirstMember(hub: ClusterProcess, Services: string[], gatewayPort: number): Promise<ClusterProcess> {
  const [Name, ...aliases] = Services as [string, ...string[]]
  const first = await ClusterProcess.startInsecure('first')
  endsWithUs(first.agent)
  await peer([hub, 'first'], [first, 'hub'])
  await first.api('PUT', '/v1/config', http)
  await first.api('PUT', '/v1/agent/service/register', { Name, Port: portOf(app), Connect: { SidecarService: {} } })
  for (const alias of aliases) await first.api('PUT', '/v1/config', { Kind: 'service-resolver', Name: alias, Redirect: { Service: Name } })
  for (const each of Services) await first.api('PUT', '/v1/isthmus/shares', { Services: [each], Callers: ['web@hub'] })
  endsWithUs(await first.proxy('sidecar', 'sidecar', '--for', Name))
  endsWithUs(await first.proxy('gateway', 'gateway', '--address', `127.0.0.1:${gatewayPort}`))
  return first
}

/** Counts the established connections to a loopback port. */
function connectionsTo(port: number): number {
  return readFileSync('/proc/net/tcp', 'latin1').split(`${procAddress('127.0.0.1', port)} 01 `).length - 1
}

async function measure(size: number): Promise<(string | number)[]> {
  const services = Array.from({ length: size }, (_, i) => `service-${i}`)
  const hub = await HubCluster.start(dist, 0)
  const { cluster, peers } = hub
  const write = async (body: object) => {
    const { status, text } = await call(cluster.ports.http, '/v1/config', { method: 'PUT', body, timeoutMs: 300_000 })
    if (status !== 200) throw new Error(`PUT /v1/config: ${status} ${text}`)
  }
  const called = services.slice(0, Number(values.upstreams))
  const [gatewayPort] = (await freePorts(1)) as [number]
  const first = await startFirstMember(cluster, called, gatewayPort)
  // The last peer is the one that joins and leaves the group.
  await forEachOf(
    size,
    async i => {
      await (peers[i] = new ScriptedPeer(`peer-${i}`)).join(cluster)
      await peers[i].export(services, portOf(idleGateway))
    },
    8,
  )
  const group = (count: number) => {
    const Members = ['first', ...peers.slice(0, count - 1).map(each => each.name)].map(Peer => ({ Peer }))
    return write({ Kind: 'sameness-group', Name: 'all', DefaultForFailover: true, Members })
  }
  await write(http)
  await group(size)
  for (const Name of services) {
    await cluster.api('PUT', '/v1/catalog/register', { Node: 'apps', Address: '127.0.0.1', Service: { Service: Name, Port: 1 } })
    await write({ Kind: 'service-intentions', Name, Sources: [{ Name: 'web', SamenessGroup: 'all', Action: 'allow' }] })
  }
  const exportedFromMs = performance.now()
  await write({
    Kind: 'exported-services',
    Name: 'default',
    Services: services.map(Name => ({ Name, Consumers: [{ SamenessGroup: 'all' }] })),
  })
  const exportMs = (performance.now() - exportedFromMs).toFixed(0)
  const ports = await freePorts(called.length)
  const Upstreams = ports.map((LocalBindPort, i) => ({ DestinationName: services[i], LocalBindPort }))
  const sidecar = await hub.sidecar('web', 1, { Upstreams })
  idleConnections = 0
  for (const port of ports) await until('the first member serves', async () => (await call(port, '/')).text === 'first', 120_000)
  for (let i = 0; i < 200; i += 1) await call(ports[i % ports.length]!, '/')

  const agent = cluster.agent.child.pid!
  const samples = { addMs: [] as number[], agentCpuMs: [] as number[], sidecarCpuMs: [] as number[], removeMs: [] as number[] }
  const timed = async (count: number) => {
    const beganMs = performance.now()
    await group(count)
    const elapsedMs = performance.now() - beganMs
    await delay(settleMs)
    return elapsedMs
  }
  await delay(5 * settleMs)
  const memory = [sidecar, agent].map(pid => (residentBytes(pid) / 2 ** 20).toFixed(0))
  for (let round = 0; round < Number(values.rounds); round += 1) {
    const before = [agent, sidecar].map(cpuMicros)
    samples.addMs.push(await timed(size + 1))
    samples.agentCpuMs.push((cpuMicros(agent) - before[0]!) / 1000)
    samples.sidecarCpuMs.push((cpuMicros(sidecar) - before[1]!) / 1000)
    samples.removeMs.push(await timed(size))
  }
  const connections = [connectionsTo(gatewayPort), idleConnections]
  await Promise.all([hub.stop(), first.stop()])
  return [size, exportMs, ...Object.values(samples).map(each => quantile(each, 0.5).toFixed(0)), ...connections, ...memory]
}

const columns = [
  'Members and services',
  'Export all to all, ms',
  'Add a member, ms',
  "Agent's CPU, ms",
  "Sidecar's CPU, ms",
  'Remove it, ms',
  'Connections to the first member',
  'To the others',
  'Sidecar, MiB',
  'Agent, MiB',
]
console.log(`| ${columns.join(' | ')} |\n|${'---|'.repeat(columns.length)}`)
for (const size of values.sizes.split(',')) console.log(`| ${(await measure(Number(size))).join(' | ')} |`)
process.exit()
