/**
 * A mesh gateway between two proxies. Only the gateway runs on the measured core, and only its CPU time counts. There are two kinds of traffic: from an nginx pair
 * with one request at a time on each connection, like most proxies, and from an isthmus pair, whose requests share a few connections.
 */
import { join } from 'node:path'
import type { PeerWay } from '../../../src/mesh/peering/peer-way.ts'
import { externalSni } from '../../../src/mesh/names/sni.ts'
import { freePorts } from '../../../test/support/free-ports.ts'
import { call, until } from '../../../test/support/processes.ts'
import type { Core } from '../../machine/programs.ts'
import { pairOf, type Ground, type Pair } from '../pair.ts'
import { startHaproxy } from './haproxy.ts'
import { Mesh, type Build } from './isthmus.ts'
import { inboundHttp, outboundHttp, startNginx } from './nginx.ts'

/** The exporter's name for its importer. */
const importer = 'east'

interface Middle {
  port: number
  pid: number
  serverName: string
  beside?: Pair['beside']
  stop(): Promise<void>
}

/** An nginx pair connected through a gateway, which forwards connections with the right server name to `inboundPort`. */
async function nginxThrough(nginx: string, ground: Ground, gateway: (inboundPort: number) => Promise<Middle>): Promise<Pair> {
  const [port, between] = (await freePorts(2)) as [number, number]
  const middle = await gateway(between)
  const server = await ground.certificates.leaf(`gateway-${port}`, middle.serverName)
  const directory = join(ground.directory, `gateway-${port}`)
  const inbound = await startNginx(nginx, 'load', `${directory}-inbound`, inboundHttp(ground, between, server), between)
  const outbound = await startNginx(nginx, 'load', `${directory}-outbound`, outboundHttp(ground, port, middle.port, server), port)
  await answers(port)
  return {
    port,
    processes: [{ role: 'gateway', pid: middle.pid }],
    beside: middle.beside,
    async stop() {
      await Promise.all([outbound, inbound].map(each => each.stop()))
      await middle.stop()
    },
  }
}

/** isthmus as gateway, in front of a service with another sidecar. */
export function startGatewayForNginx(build: Build, nginx: string, ground: Ground): Promise<Pair> {
  return nginxThrough(nginx, ground, async inboundPort => {
    const mesh = await Mesh.start(build, ground, 'west')
    const proxy = { Kind: 'connect-proxy', Name: 'foreign-proxy', Port: inboundPort, Proxy: { DestinationServiceName: 'foreign' } }
    await mesh.api('PUT', '/v1/agent/service/register', { Name: 'foreign', Port: ground.backend.http })
    await mesh.api('PUT', '/v1/agent/service/register', proxy)
    // A pending peering suffices: a gateway serves the names of exported services.
    await mesh.api('POST', '/v1/peering/token', { PeerName: importer })
    const { port, pid } = await exportThrough(mesh, 'foreign')
    const { TrustDomain } = (await mesh.api('GET', '/v1/agent/connect/ca/roots')) as { TrustDomain: string }
    return { port, pid, serverName: externalSni('foreign', importer, TrustDomain), beside: agentsOf(mesh), stop: () => mesh.stop() }
  })
}

export function startHaproxyForNginx(haproxy: string, nginx: string, ground: Ground): Promise<Pair> {
  return nginxThrough(nginx, ground, async inboundPort => {
    const [port] = (await freePorts(1)) as [number]
    const serverName = 'foreign.bench.internal'
    const text = `frontend gateway
  bind 127.0.0.1:${port} backlog 4096
  tcp-request inspect-delay 5s
  tcp-request content accept if { req_ssl_hello_type 1 }
  use_backend foreign if { req_ssl_sni -i ${serverName} }
backend foreign
  server foreign 127.0.0.1:${inboundPort}`
    const running = await startHaproxy(haproxy, 'measured', join(ground.directory, `haproxy-${port}.cfg`), 'tcp', text, port)
    return { port, pid: running.child.pid!, serverName, stop: () => running.stop() }
  })
}

/** Two peered clusters: web's sidecar in east, the gateway and api's sidecar in west. */
export function startGatewayForIsthmus(build: Build, ground: Ground): Promise<Pair> {
  return peered(build, ground, async west => [await exportThrough(west, 'api')])
}

/** The same, with the sidecars measured, too. */
export function startPeeredPair(build: Build, ground: Ground): Promise<Pair> {
  return peered(build, ground, async west => [await exportThrough(west, 'api')], 'measured')
}

/** The same with a gateway of east before that of west; both are measured. For the reverse way, west publishes an address that no connection reaches. */
export function startTwoGateways(build: Build, ground: Ground, way: PeerWay): Promise<Pair> {
  return peered(build, ground, async (west, east) => {
    await east.addDefaults({ MeshGateway: { Mode: 'local' } })
    // A gateway also listens on its WAN address if it can, so each build needs a port of its own.
    const [wanPort] = await freePorts(1)
    const gateways = [
      await exportThrough(west, 'api', ...(way === 'reverse' ? ['--wan-address', `224.0.0.1:${wanPort}`] : [])),
      await startGateway(east),
    ]
    const outgoing = async () => ((await east.api('GET', '/v1/peering/west')) as { Ways?: { Outgoing: string } }).Ways?.Outgoing ?? 'direct'
    await until(`the way is ${way}`, async () => (await outgoing()) === way)
    return gateways
  })
}

async function peered(
  build: Build,
  ground: Ground,
  gateways: (west: Mesh, east: Mesh) => Promise<{ pid: number }[]>,
  sidecarCore: Core = 'load',
): Promise<Pair> {
  const west = await Mesh.start(build, ground, 'west')
  const east = await Mesh.start(build, ground, 'east')
  const { PeeringToken } = (await east.api('POST', '/v1/peering/token', { PeerName: 'west' })) as { PeeringToken: string }
  await west.api('POST', '/v1/peering/establish', { PeerName: importer, PeeringToken })
  await west.serve('api', ground.backend.http, ground.protocol, [{ Name: 'web', Peer: importer, Action: 'allow' }])
  const inbound = await west.proxy(sidecarCore, 'sidecar', '--for', 'api')
  const processes: Pair['processes'] = (await gateways(west, east)).map(({ pid }) => ({ role: 'gateway', pid }))
  const [port] = (await freePorts(1)) as [number]
  await east.calls([{ DestinationName: 'api', DestinationPeer: 'west', LocalBindPort: port }])
  const outbound = await east.proxy(sidecarCore, 'sidecar', '--for', 'web')
  if (sidecarCore === 'measured') processes.push(...pairOf(port, outbound, inbound).processes)
  await answers(port)
  const stop = async () => void (await Promise.all([west.stop(), east.stop()]))
  return { port, processes, beside: agentsOf(west), stop }
}

async function exportThrough(mesh: Mesh, service: string, ...flags: string[]): Promise<{ port: number; pid: number }> {
  const Services = [{ Name: service, Consumers: [{ Peer: importer }] }]
  await mesh.api('PUT', '/v1/config', { Kind: 'exported-services', Name: 'default', Services })
  return startGateway(mesh, ...flags)
}

async function startGateway(mesh: Mesh, ...flags: string[]): Promise<{ port: number; pid: number }> {
  const [port] = (await freePorts(1)) as [number]
  const gateway = await mesh.proxy('measured', 'gateway', '--address', `127.0.0.1:${port}`, ...flags)
  return { port, pid: gateway.child.pid! }
}

const agentsOf = (mesh: Mesh) => [{ role: 'agent', pid: mesh.agent.pid }]

async function answers(port: number): Promise<void> {
  await until('a request passes the gateway', async () => (await call(port, '/small', { timeoutMs: 1000 })).status === 200, 30_000)
}
