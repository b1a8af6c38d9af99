/**
 * One agent with its catalog and its Envoys, the same for isthmus and Consul. Each Envoy is the sidecar of a service of its own. Its upstreams are the service
 * whose health changes, the service of the next Envoy, and others of the catalog. All addresses are on loopback, and only the Envoys are ever dialled.
 */
import { Agent } from 'node:http'
import { bootstrapOf } from '../../src/mesh/envoy/bootstrap.ts'
import { freePorts } from '../../test/support/free-ports.ts'
import { call, start, until, type Answer, type Running } from '../../test/support/processes.ts'
import { endsWithUs } from '../machine/scratch.ts'
import { startRelay, type Relay } from './relay.ts'

export interface Sizes {
  services: number
  instances: number
  envoys: number
  upstreams: number
}

export interface AgentProcess {
  agent: Running
  ports: { http: number }
  stop(): Promise<void>
}

export interface Sidecar {
  running: Running
  admin: number
  relay: Relay
  /** Where its app calls the service of the next Envoy. */
  next: { host: string; port: number }
}

export interface Ground extends Sizes {
  envoyBin: string
  appPort: number
  /** One for each upstream. Each Envoy has them at an address of its own. */
  upstreamPorts: readonly number[]
}

const keptAlive = new Agent({ keepAlive: true })
const writers = 32
const nodes = 250
const nameOf = (service: number) => `service-${service}`

/** The first instance of the first service. Its clusters have this in their names. */
export const changing = { cluster: `${nameOf(0)}.default.`, endpoint: '127.1.0.1:21000' } as const

export class Mesh {
  readonly name: string
  readonly server: AgentProcess
  readonly sidecars: Sidecar[] = []
  /** Of the instance that changes. */
  isHealthy = true
  readonly #ground: Ground

  constructor(name: string, server: AgentProcess, ground: Ground) {
    this.name = name
    this.server = server
    this.#ground = ground
    endsWithUs(server.agent)
  }

  get pid(): number {
    return this.server.agent.child.pid!
  }

  async fill(): Promise<void> {
    const { services, instances } = this.#ground
    await this.#put('/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
    await this.#put('/v1/config', { Kind: 'service-intentions', Name: '*', Sources: [{ Name: '*', Action: 'deny' }] })
    let next = 0
    const write = async () => {
      for (let i = next++; i < services * instances; i = next++)
        for (const each of registrations(i, instances)) await this.#put('/v1/catalog/register', each)
    }
    await Promise.all(Array.from({ length: writers }, write))
  }

  /** Resolves when a request passes each Envoy. They listen at `network`.1 and the following addresses. */
  async startEnvoys(grpcPort: number, network: string): Promise<void> {
    const { envoyBin, envoys, upstreamPorts } = this.#ground
    const hosts = Array.from({ length: envoys }, (_, i) => `${network}.${i + 1}`)
    for (const [i, host] of hosts.entries()) await this.#registerCaller(i, host)
    for (const [i, host] of hosts.entries()) {
      const relay = await startRelay(grpcPort)
      const [admin] = (await freePorts(1)) as [number]
      const running = startEnvoy(envoyBin, `caller-${i}`, relay.port, admin)
      this.sidecars.push({ running, admin, relay, next: { host, port: upstreamPorts[1]! } })
    }
    for (const { next, running } of this.sidecars) {
      const passes = async () => (await call(next.port, '/', { host: next.host })).status === 200
      await until(`a request passes two Envoys of ${this.name}`, passes, 120_000, 200).catch((error: Error) => {
        throw new Error(`${error.message}\n${running.log().slice(-2000)}`)
      })
    }
  }

  /** Writes the other health of the instance, as the agent of its node would. */
  async flip(): Promise<void> {
    this.isHealthy = !this.isHealthy
    const { Node, Address, Check } = registrations(0, this.#ground.instances)[1]!
    const Status = this.isHealthy ? 'passing' : 'critical'
    await this.#put('/v1/catalog/register', { Node, Address, SkipNodeUpdate: true, Check: { ...Check, Status } })
  }

  async stop(): Promise<void> {
    await Promise.all(this.sidecars.map(({ running }) => running.stop('SIGKILL')))
    await this.server.stop()
  }

  /** With the checks that a sidecar gets by default. */
  async #registerCaller(i: number, host: string): Promise<void> {
    const { services, envoys, upstreams, upstreamPorts, appPort } = this.#ground
    const others = Array.from({ length: upstreams - 2 }, (_, n) => nameOf(1 + ((i * (upstreams - 2) + n) % (services - 1))))
    const callee = `caller-${(i + 1) % envoys}`
    const Upstreams = [nameOf(0), callee, ...others].map((DestinationName, n) => ({
      DestinationName,
      LocalBindAddress: host,
      LocalBindPort: upstreamPorts[n],
    }))
    const SidecarService = { Proxy: { Config: { bind_address: '127.0.0.1' }, Upstreams } }
    await this.#put('/v1/agent/service/register', { Name: `caller-${i}`, Address: '127.0.0.1', Port: appPort, Connect: { SidecarService } })
    await this.#put('/v1/config', { Kind: 'service-intentions', Name: callee, Sources: [{ Name: `caller-${i}`, Action: 'allow' }] })
  }

  async #put(path: string, body: unknown): Promise<Answer> {
    const answer = await call(this.server.ports.http, path, { method: 'PUT', body, agent: keptAlive })
    if (answer.status !== 200) throw new Error(`${this.name}: PUT ${path} -> ${answer.status} ${answer.text}`)
    return answer
  }
}

/** With the bootstrap of `isthmus connect envoy`, for both agents. */
function startEnvoy(envoyBin: string, service: string, agentPort: number, adminPort: number): Running {
  const bootstrap = bootstrapOf({
    proxyId: `${service}-sidecar-proxy`,
    service,
    datacenter: 'dc1',
    token: '',
    agent: { address: '127.0.0.1', port: agentPort },
    admin: { address: '127.0.0.1', port: adminPort },
    adminLog: undefined,
    config: {},
    prometheus: { path: '/metrics', backendPort: undefined, tls: undefined },
    env: {},
  })
  return endsWithUs(
    start(envoyBin, ['--config-yaml', JSON.stringify(bootstrap), '--concurrency', '1', '--disable-hot-restart', '-l', 'warn']),
  )
}

/** Of an instance and its sidecar, each with a check. */
function registrations(i: number, instances: number) {
  const name = nameOf(Math.floor(i / instances))
  const id = `${name}-${i % instances}`
  const offset = Math.floor(i / nodes)
  const Proxy = { DestinationServiceName: name, DestinationServiceID: id, LocalServicePort: 8000 + offset }
  return [
    { ID: id, Service: name, Port: 8000 + offset },
    { ID: `${id}-sidecar-proxy`, Service: `${name}-sidecar-proxy`, Kind: 'connect-proxy', Port: 21_000 + offset, Proxy },
  ].map(Service => ({
    Node: `node-${i % nodes}`,
    Address: `127.1.0.${(i % nodes) + 1}`,
    Service,
    Check: { Name: 'alive', CheckID: Service.ID, ServiceID: Service.ID, Status: 'passing' },
  }))
}
