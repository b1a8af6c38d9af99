/**
 * Starts the two clusters of `isthmus dev` in one process: east with web, west with api behind a mesh gateway. Each has an agent with its own
 * CA and store. Sidecars and gateway listen on loopback, and everything is set up by the HTTP API.
 */
import { once } from 'node:events'
import { get, type IncomingMessage } from 'node:http'
import { createServer } from 'node:net'
import { text } from 'node:stream/consumers'
import { flagsFor } from '../../../api-client/settings.ts'
import { startAgent, startGateway, startSidecar, type Agent } from '../../../index.ts'
import { createLogger, type Logger } from '../../../lib/log.ts'
import { anonymousAccessorId } from '../../../mesh/acl/authorizer.ts'
import { gatewayFeatures } from '../../../mesh/routing/gateway-features.ts'
import { clientOnlyId } from '../../../mesh/catalog/client-only.ts'
import { AgentClient } from '../../../api-client/client.ts'
import type { Method, RequestPath, RequestOf, ResponseOf } from '../../../wire/api/api.ts'
import { apiPath } from '../../../api-client/api-path.ts'
import type { CliContext } from '../../context.ts'
import { startApi, startWeb } from './apps.ts'

/** The peering names: `westOfEast` is east's name for its peer, and `eastOfWest` is west's name for its peer. */
export const westOfEast = 'west'
export const eastOfWest = 'east'

export interface DevCluster {
  datacenter: string
  agent: Agent
  /** Calls this cluster's HTTP API. Throws if the status is not 2xx. */
  api: <M extends Method, Path extends RequestPath<M>>(
    method: M,
    path: Path,
    body?: RequestOf<M, Path>,
  ) => Promise<ResponseOf<M, Path> | undefined>
}

export interface DevClusters {
  east: DevCluster
  west: DevCluster
  /** The port of the web app, which calls api across the peering. */
  webPort: number
  /** The local port on which the sidecar of web accepts calls to api. */
  upstreamPort: number
  /** The admin ports of the proxies, which serve /metrics, /ready and /plan. */
  adminPorts: { web: number; api: number; gateway: number }
  close(): Promise<void>
}

/** Preferred ports. If one is in use, any free port replaces it. */
const preferred = {
  east: { http: 8500, https: 8501, dns: 8600, grpcTls: 8503, sidecars: 21_000 },
  west: { http: 9500, https: 9501, dns: 9600, grpcTls: 9503, sidecars: 22_000 },
  web: 8080,
  api: 9090,
  upstream: 9191,
  gateway: 9443,
  admin: { web: 19_000, api: 19_001, gateway: 19_002 },
}

export async function startDevClusters(logger: Logger, context: CliContext, secure = false): Promise<DevClusters> {
  const closers: (() => Promise<void>)[] = []
  const close = async () => {
    for (const each of closers.reverse()) await each()
  }
  const keep = <T extends { close(): Promise<void> }>(part: T): T => {
    closers.push(() => part.close())
    return part
  }
  try {
    const east = await startCluster('east', { logger, context, secure }, keep)
    const west = await startCluster('west', { logger, context, secure }, keep)
    const upstreamPort = await freePort(preferred.upstream)
    const api = keep(await startApi(await freePort(preferred.api)))
    const web = keep(await startWeb(await freePort(preferred.web), upstreamPort))

    await west.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
    const check = { HTTP: `http://127.0.0.1:${api.port}/health`, Interval: '2s', Status: 'passing' }
    await west.api('PUT', '/v1/agent/service/register', { Name: 'api', Port: api.port, Check: check, Connect: { SidecarService: {} } })
    const upstream = { DestinationName: 'api', DestinationPeer: westOfEast, LocalBindPort: upstreamPort }
    await east.api('PUT', '/v1/agent/service/register', {
      Name: 'web',
      Port: web.port,
      Connect: { SidecarService: { Proxy: { Upstreams: [upstream] } } },
    })
    await west.api('PUT', '/v1/agent/service/register', {
      Kind: 'mesh-gateway',
      Name: 'mesh-gateway',
      Address: '127.0.0.1',
      Port: await freePort(preferred.gateway),
      Meta: gatewayFeatures,
    })
    const options = async (cluster: DevCluster, proxyId: string, admin: number) => ({
      proxyId,
      agent: cluster.agent.address,
      admin: { host: '127.0.0.1', port: await freePort(admin) },
      logger,
    })
    const apiProxy = keep(await startSidecar(await options(west, 'api-sidecar-proxy', preferred.admin.api)))
    const gateway = keep(await startGateway(await options(west, 'mesh-gateway', preferred.admin.gateway)))
    const webProxy = keep(await startSidecar(await options(east, 'web-sidecar-proxy', preferred.admin.web)))
    await Promise.all([apiProxy, gateway, webProxy].map(proxy => proxy.ready()))
    const adminPorts = { web: webProxy.admin!.port, api: apiProxy.admin!.port, gateway: gateway.admin!.port }
    return { east, west, webPort: web.port, upstreamPort, adminPorts, close }
  } catch (error) {
    await close()
    throw error
  }
}

async function startCluster(
  name: 'east' | 'west',
  { logger, context, secure }: { logger: Logger; context: CliContext; secure: boolean },
  keep: (agent: Agent) => Agent,
): Promise<DevCluster> {
  const ports = preferred[name]
  const sidecars = await freePort(ports.sidecars)
  const agent = keep(
    await startAgent(
      {
        dev: true,
        env: context.env['HOME'] === undefined ? {} : { HOME: context.env['HOME'] },
        flags: {
          secure,
          datacenter: name,
          node_name: `${name}-1`,
          bind_addr: '127.0.0.1',
          ports: {
            ...(secure ? { https: await freePort(ports.https) } : { http: await freePort(ports.http) }),
            dns: await freePort(ports.dns),
            grpc: -1,
            grpc_tls: await freePort(ports.grpcTls),
            sidecar_min_port: sidecars,
            sidecar_max_port: Math.min(65_535, sidecars + 200),
          },
        },
      },
      { logger: logger.child({ cluster: name }) },
    ),
  )
  // Ignore the environment, because a token set there belongs to another agent.
  const client = new AgentClient(flagsFor(agent.address), { ...context, env: {} })
  const cluster: DevCluster = {
    datacenter: name,
    agent,
    async api(method, path, body) {
      const { body: answer } = await client.call(method, path, { body })
      return answer.length === 0 ? undefined : client.parse(answer)
    },
  }
  if (secure) await openDiscovery(cluster)
  return cluster
}

/** Lets the anonymous token read services and nodes, because DNS queries have no token. */
async function openDiscovery({ api }: DevCluster): Promise<void> {
  const Rules = 'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }'
  await api('PUT', '/v1/acl/policy', { Name: 'discovery', Rules })
  await api('PUT', apiPath('/v1/acl/token/*', anonymousAccessorId), { Policies: [{ Name: 'discovery' }] })
}

/** Returns the port `wanted`, or any free port if that one is in use. */
export async function freePort(wanted: number): Promise<number> {
  return (await probe(wanted)) ?? (await probe(0))!
}

function probe(port: number): Promise<number | undefined> {
  return new Promise(resolve => {
    const server = createServer()
    server.once('error', () => resolve(undefined))
    server.listen(port, '127.0.0.1', () => {
      const found = (server.address() as { port: number }).port
      server.close(() => resolve(found))
    })
  })
}

/** The four steps of cluster peering, as in Consul's documentation. */
export const peeringSteps = {
  async createToken({ west }: DevClusters): Promise<string> {
    return (await west.api('POST', '/v1/peering/token', { PeerName: eastOfWest }))!.PeeringToken
  },
  async establish({ east, west }: DevClusters, token: string): Promise<void> {
    await east.api('POST', '/v1/peering/establish', { PeerName: westOfEast, PeeringToken: token })
    const active = async (cluster: DevCluster, name: string) =>
      (await cluster.api('GET', apiPath('/v1/peering/*', name)))?.State === 'ACTIVE'
    await until('the peering to be ACTIVE on both sides', async () => (await active(east, westOfEast)) && (await active(west, eastOfWest)))
  },
  async exportApi({ west, upstreamPort }: DevClusters): Promise<void> {
    await west.api('PUT', '/v1/config', {
      Kind: 'exported-services',
      Name: 'default',
      Services: [{ Name: 'api', Consumers: [{ Peer: eastOfWest }] }],
    })
    await until('api to be reachable from east', async () => (await ask(upstreamPort)).status === 403)
  },
  async authorize({ west }: DevClusters, action: 'allow' | 'deny'): Promise<void> {
    await west.api('PUT', '/v1/config', {
      Kind: 'service-intentions',
      Name: 'api',
      Sources: [{ Name: 'web', Peer: eastOfWest, Action: action }],
    })
  },
} as const

/** Sends a GET request to a local port. */
export async function ask(port: number, path = '/'): Promise<{ status: number; text: string }> {
  const answer = await fetch(`http://127.0.0.1:${port}${path}`, { signal: AbortSignal.timeout(5000) })
  return { status: answer.status, text: (await answer.text()).trim() }
}

/** Requests a URL as `isthmus run --as web -- curl URL` does. */
export async function askByName({ east }: DevClusters, url: string): Promise<string> {
  const httpProxy = { host: '127.0.0.1', port: 0 }
  const sidecar = await startSidecar({
    proxyId: clientOnlyId('web'),
    agent: east.agent.address,
    httpProxy,
    logger: createLogger({ level: 'error' }),
  })
  try {
    await sidecar.ready()
    const [response] = await once(get({ ...httpProxy, port: sidecar.port('http proxy'), path: url, agent: false }), 'response')
    return (await text(response as IncomingMessage)).trim()
  } finally {
    await sidecar.close()
  }
}

/** Calls `probeOnce` until it returns true, for at most 15 s. */
export async function until(what: string, probeOnce: () => Promise<boolean>): Promise<void> {
  const end = Date.now() + 15_000
  while (!(await probeOnce().catch(() => false))) {
    if (Date.now() > end) throw new Error(`timed out after 15 s waiting for ${what}; run with --log-level debug to see why`)
    await new Promise(resolve => setTimeout(resolve, 20))
  }
}
