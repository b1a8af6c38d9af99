/**
 * A pair of isthmus sidecars with an agent, all processes of the built program. An intention allows the caller; others are denied by default. The agent is not on the
 * measured core, and its CPU time is reported separately.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { freePorts } from '../../../test/support/free-ports.ts'
import { call, until, type Running } from '../../../test/support/processes.ts'
import { bulkPorts } from '../../machine/bulk-ports.ts'
import { dist, startOn, type Core } from '../../machine/programs.ts'
import { ProductionCluster } from '../../production/cluster.ts'
import { pairOf, type Ground, type Pair } from '../pair.ts'
import { logging, tracing } from '../records.ts'

/** The program, and the Node that runs it. */
export interface Build {
  node: string
  dist: string
}

export const thisBuild: Build = { node: process.execPath, dist }

/** The agent of the proxies' host. */
interface HostAgent {
  http: number
  dns: number
  pid: number
  api: (method: string, path: string, body?: unknown) => Promise<unknown>
  /** For the proxy of a service, or for a gateway. Without ACLs there is none. */
  tokenOf?: (service: string | undefined) => Promise<string>
  stop(): Promise<void>
}

async function startSingleAgent(build: Build, directory: string, datacenter: string, core: Core): Promise<HostAgent> {
  const [http, dns, grpcTls] = (await freePorts(3)) as [number, number, number]
  const path = join(directory, `${datacenter}-${http}.json`)
  const config = {
    datacenter,
    node_name: `${datacenter}-1`,
    secure: false,
    data_dir: join(directory, `${datacenter}-${http}`),
    bind_addr: '127.0.0.1',
    default_intention_policy: 'deny',
    log_level: 'warn',
    ports: { http, dns, grpc_tls: grpcTls },
  }
  writeFileSync(path, JSON.stringify(config))
  const running = startOn(core, build.node, [mainOf(build), 'agent', '--config-file', path])
  await answers(`agent of ${datacenter}`, running, http, '/v1/agent/connect/ca/roots')
  const api: HostAgent['api'] = async (method, route, body) => {
    const answer = await call(http, route, { method, body })
    if (answer.status >= 300) throw new Error(`${method} ${route} -> ${answer.status} ${answer.text}`)
    return answer.json
  }
  return { http, dns, pid: running.child.pid!, api, stop: () => running.stop() }
}

async function startClientAgent(build: Build, directory: string, datacenter: string, core: Core): Promise<HostAgent> {
  const program = { node: build.node, main: mainOf(build) }
  const cluster = await ProductionCluster.start({ product: 'isthmus', directory, datacenter, core, program })
  const { pid } = await cluster.addClient()
  return { ...cluster.ports, pid, api: cluster.api.bind(cluster), tokenOf: cluster.tokenOf.bind(cluster), stop: () => cluster.stop() }
}

async function answers(what: string, running: Running, port: number, path: string): Promise<void> {
  await until(`${what} ready`, async () => {
    if (running.child.exitCode !== null) throw new Error(`it ended: ${running.log().slice(-2000)}`)
    return (await call(port, path)).status === 200
  })
}

type ProxyDefaults = { Config?: object } & Record<string, unknown>

/** An agent and its proxies. */
export class Mesh {
  readonly agent: HostAgent
  readonly adminPorts: number[] = []
  readonly #build: Build
  readonly #directory: string
  readonly #proxies: Running[] = []
  #defaults: ProxyDefaults = { Kind: 'proxy-defaults', Name: 'global' }

  private constructor(build: Build, directory: string, agent: HostAgent) {
    this.#build = build
    this.#directory = directory
    this.agent = agent
  }

  static async start(
    build: Build,
    ground: Pick<Ground, 'directory' | 'production'>,
    datacenter: string,
    core: Core = 'load',
  ): Promise<Mesh> {
    const { directory, production } = ground
    const mesh = new Mesh(build, directory, await (production ? startClientAgent : startSingleAgent)(build, directory, datacenter, core))
    if (production) await mesh.addDefaults({ ...logging(production), ...tracing(production) })
    return mesh
  }

  api(method: string, path: string, body?: unknown): Promise<unknown> {
    return this.agent.api(method, path, body)
  }

  /** Adds members to proxy-defaults. */
  async addDefaults(members: ProxyDefaults): Promise<void> {
    this.#defaults = { ...this.#defaults, ...members, Config: { ...this.#defaults.Config, ...members.Config } }
    await this.api('PUT', '/v1/config', this.#defaults)
  }

  /** For the proxy of a service, or for a gateway. */
  async environmentOf(service: string | undefined): Promise<Record<string, string>> {
    const token = await this.agent.tokenOf?.(service)
    return {
      ISTHMUS_HTTP_ADDR: `127.0.0.1:${this.agent.http}`,
      ISTHMUS_ACCESS_LOG_DIRS: this.#directory,
      XDG_CACHE_HOME: join(this.#directory, `cache-${this.agent.http}`),
      ...(token !== undefined && { CONSUL_HTTP_TOKEN: token }),
    }
  }

  /** Starts `isthmus sidecar --for SERVICE` or `isthmus gateway`; resolves when its admin server reports ready. */
  async proxy(core: Core, command: 'sidecar' | 'gateway', ...args: string[]): Promise<Running> {
    const [admin] = (await freePorts(1)) as [number]
    const words = [mainOf(this.#build), command, ...args, '--admin', `127.0.0.1:${admin}`, '--log-level', 'warn']
    const running = startOn(core, this.#build.node, words, await this.environmentOf(command === 'sidecar' ? args[1] : undefined))
    this.#proxies.push(running)
    this.adminPorts.push(admin)
    await answers(`${command} ${args.join(' ')}`, running, admin, '/ready')
    return running
  }

  /** Registers the application `api` on this port, with a sidecar and an intention. */
  async serve(service: string, port: number, protocol: string, sources: unknown[]): Promise<void> {
    await this.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: service, Protocol: protocol })
    await this.api('PUT', '/v1/config', { Kind: 'service-intentions', Name: service, Sources: sources })
    const [Port] = await freePorts(1)
    await this.api('PUT', '/v1/agent/service/register', { Name: service, Port: port, Connect: { SidecarService: { Port } } })
  }

  /** Waits until the agent's checks report the instance as healthy. */
  async passes(service: string): Promise<void> {
    const find = async () => ((await this.api('GET', `/v1/health/connect/${service}?passing`)) as unknown[]).length > 0
    await until(`${service} passes its checks`, find)
  }

  /** Registers the caller `web` with its upstreams. */
  async calls(upstreams: { DestinationName: string; DestinationPeer?: string; LocalBindPort: number }[]): Promise<void> {
    const [Port] = await freePorts(1)
    const sidecar = { Port, Proxy: { Upstreams: upstreams } }
    await this.api('PUT', '/v1/agent/service/register', { Name: 'web', Port: 9, Connect: { SidecarService: sidecar } })
  }

  /** Registers services on another node, each with a sidecar. */
  async fill(services: number, protocol: string): Promise<void> {
    if (services === 0) return
    await this.addDefaults({ Config: { protocol } })
    const node = { Node: 'elsewhere', Address: '127.0.0.1' }
    for (let i = 0; i < services; i++) {
      const name = `service-${i}`
      const proxy = { Kind: 'connect-proxy', Service: `${name}-proxy`, Port: 9, Proxy: { DestinationServiceName: name } }
      await this.api('PUT', '/v1/catalog/register', { ...node, Service: { Service: name, Port: 9 } })
      await this.api('PUT', '/v1/catalog/register', { ...node, Service: proxy })
    }
  }

  async stop(): Promise<void> {
    await Promise.all(this.#proxies.map(each => each.stop()))
    await this.agent.stop()
  }
}

function mainOf(build: Build): string {
  return join(build.dist, 'bin', 'isthmus.js')
}

/** `further`: number of further upstreams for the caller. `defaults`: members of proxy-defaults. */
export async function startIsthmusPair(
  build: Build,
  ground: Ground,
  further = 0,
  defaults?: ProxyDefaults,
  Limits?: object,
): Promise<Pair> {
  const mesh = await Mesh.start(build, ground, 'dc1')
  const [port] = (await freePorts(1)) as [number]
  const more = await bulkPorts(further)
  await mesh.serve('api', ground.backend[ground.protocol], ground.protocol, [{ Name: 'web', Action: 'allow', Limits }])
  await mesh.fill(further, ground.protocol)
  if (defaults) await mesh.addDefaults(defaults)
  const others = more.map((LocalBindPort, i) => ({ DestinationName: `service-${i}`, LocalBindPort }))
  await mesh.calls([{ DestinationName: 'api', LocalBindPort: port }, ...others])
  const inbound = await mesh.proxy('measured', 'sidecar', '--for', 'api')
  await mesh.passes('api')
  const outbound = await mesh.proxy('measured', 'sidecar', '--for', 'web')
  const beside = [{ role: 'agent', pid: mesh.agent.pid }]
  return { ...pairOf(port, outbound, inbound), beside, stop: () => mesh.stop() }
}
