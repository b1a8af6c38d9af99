/**
 * The start of each kind of process, and its memory afterwards. Agents start again over their data. The proxies of Consul are Envoys that it configures;
 * the command that writes their bootstrap is not counted.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { consulCli } from '../../test/interop/consul-process.ts'
import { leaderOf } from '../../test/servers/clusters.ts'
import type { HostedProcess } from '../../test/servers/hosts.ts'
import { freePorts } from '../../test/support/free-ports.ts'
import { call, cliPath, start, until, type Running } from '../../test/support/processes.ts'
import { cpuMicros, residentBytes } from '../machine/process.ts'
import { findEnvoy } from '../machine/programs.ts'
import { endsWithUs } from '../machine/scratch.ts'
import type { Figure } from './answers.ts'
import type { ProductionCluster } from './cluster.ts'

const afterStartMs = 3000
const replicationMs = 1000

export interface Proxy {
  role: string
  admin: number
  start(): Running
}

/** Registers a sidecar with five upstreams, and a mesh gateway. Each `number` gives other instances. */
export async function prepareProxies(cluster: ProductionCluster, directory: string, number = 0): Promise<Proxy[]> {
  const [ID, gateway] = [`web-${number}`, `mesh-gateway-${number}`]
  const [Port, gatewayPort, ...upstreamPorts] = await freePorts(7)
  const Upstreams = upstreamPorts.map((LocalBindPort, i) => ({ DestinationName: `service-${i}`, LocalBindPort }))
  await cluster.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
  const sidecar = { Port, Proxy: { Upstreams } }
  await cluster.api('PUT', '/v1/agent/service/register', { ID, Name: 'web', Port: 9, Connect: { SidecarService: sidecar } })
  const address = `127.0.0.1:${gatewayPort}`
  const kinds = [
    { role: 'sidecar', service: 'web', ours: ['sidecar', '--for', ID], theirs: ['-sidecar-for', ID] },
    {
      role: 'mesh gateway',
      ours: ['gateway', '--name', gateway, '--address', address],
      theirs: ['-gateway', 'mesh', '-register', '-service', gateway, '-address', address],
    },
  ]
  const { http, grpc } = cluster.ports
  const envoy = findEnvoy()
  const proxies: Proxy[] = []
  for (const { role, service, ours, theirs } of kinds) {
    const [admin] = (await freePorts(1)) as [number]
    const token = await cluster.tokenOf(service)
    if (cluster.servers.name === 'isthmus') {
      const env = { ISTHMUS_HTTP_ADDR: `127.0.0.1:${http}`, CONSUL_HTTP_TOKEN: token, XDG_CACHE_HOME: join(directory, 'cache') }
      proxies.push({ role, admin, start: () => start(process.execPath, [cliPath, ...ours, '--admin', `127.0.0.1:${admin}`], env) })
    } else if (envoy !== undefined) {
      const flags = ['-bootstrap', '-ignore-envoy-compatibility', '-admin-bind', `127.0.0.1:${admin}`, '-grpc-addr', `127.0.0.1:${grpc}`]
      // A server of Consul may not have the new token yet, and a client agent remembers a refusal.
      await delay(replicationMs)
      const made = await consulCli(http, 'connect', 'envoy', ...theirs, ...flags, '-token', token)
      if (made.code !== 0) throw new Error(`no bootstrap for the ${role}: ${made.stderr}`)
      const path = join(directory, `envoy-${admin}.json`)
      writeFileSync(path, made.stdout)
      proxies.push({ role, admin, start: () => start(envoy, ['-c', path, '--concurrency', '1', '--disable-hot-restart', '-l', 'warn']) })
    }
  }
  return proxies
}

export async function startProxy(proxy: Proxy): Promise<Running> {
  const running = endsWithUs(proxy.start())
  await until(`the ${proxy.role} is ready`, async () => (await call(proxy.admin, '/ready')).status === 200, undefined, 10)
  return running
}

export async function measureStarts(cluster: ProductionCluster, proxies: readonly Proxy[]): Promise<Figure[]> {
  const started: { role: string; pid: number; ms: number; cpuMs: number }[] = []
  const timed = async (role: string, begin: () => Promise<number>) => {
    const beganMs = performance.now()
    const pid = await begin()
    started.push({ role, pid, ms: performance.now() - beganMs, cpuMs: cpuMicros(pid) / 1000 })
  }
  const restart = async (role: string, agent: HostedProcess) => {
    await agent.stop()
    await timed(role, async () => {
      agent.startAgain()
      await cluster.answers(agent)
      return agent.pid
    })
  }
  const leader = await leaderOf(cluster.servers)
  await restart(
    'server',
    cluster.servers.servers.find(each => each !== leader)!,
  )
  await restart('client agent', cluster.clients[1]!)
  const running: Running[] = []
  for (const proxy of proxies) {
    await timed(proxy.role, async () => {
      running.push(await startProxy(proxy))
      return running.at(-1)!.child.pid!
    })
  }
  await delay(afterStartMs)
  const memory = (role: string, pid: number) => ({ what: `${role}: memory 3 s later`, unit: 'MiB', value: residentBytes(pid) / 2 ** 20 })
  const figures = started.flatMap(({ role, pid, ms, cpuMs }) => [
    { what: `${role}: time until it serves`, unit: 'ms', value: ms },
    { what: `${role}: CPU until then`, unit: 'ms', value: cpuMs },
    memory(role, pid),
  ])
  await Promise.all(running.map(each => each.stop('SIGKILL')))
  return figures
}
