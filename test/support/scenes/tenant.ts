// One admin partition of a cluster of real processes, as its team uses it: by the API, and with proxies that have no agent on their host.
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { freePorts } from '../free-ports.ts'
import { call, cliPath, start, until, type Answer, type Running } from '../processes.ts'
import { temporaryDirectory } from '../temporary-directory.ts'

export interface ApiAddress {
  host?: string
  port: number
}

/** Its API fails for an unexpected status, unless `any` is set. */
export interface WithApi {
  api(method: string, path: string, body?: unknown, any?: boolean): Promise<Answer>
}

export class Tenant implements WithApi {
  readonly partition: string
  /** The server that gets the next requests and proxies. */
  server: ApiAddress
  readonly proxies = new Map<string, Running>()
  readonly #adminPorts = new Map<string, number>()
  readonly #directory = temporaryDirectory('tenant')
  readonly #app = createServer((_, outgoing) => outgoing.end(this.partition))

  private constructor(server: ApiAddress, partition: string) {
    this.server = server
    this.partition = partition
  }

  /** Creates the partition. Its `api` speaks http; other services are tcp. */
  static async start(server: ApiAddress, partition = 'default'): Promise<Tenant> {
    const tenant = new Tenant(server, partition)
    if (partition !== 'default') await call(server.port, '/v1/partition', { ...server, method: 'PUT', body: { Name: partition } })
    await tenant.write({ Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
    await new Promise<void>(resolve => tenant.#app.listen(0, '127.0.0.1', resolve))
    return tenant
  }

  async api(method: string, path: string, body?: unknown, any = false): Promise<Answer> {
    const answer = await call(this.server.port, path, { ...this.server, method, body, headers: { 'X-Consul-Partition': this.partition } })
    if (!any && answer.status >= 300) throw new Error(`${this.partition}: ${method} ${path} -> ${answer.status} ${answer.text}`)
    return answer
  }

  write(entry: object): Promise<Answer> {
    return this.api('PUT', '/v1/config', entry)
  }

  exports(peers: string[], ...services: string[]): Promise<Answer> {
    const Services = services.map(Name => ({ Name, Consumers: peers.map(Peer => ({ Peer })) }))
    return this.write({ Kind: 'exported-services', Name: this.partition, Services })
  }

  /** Starts a sidecar. The app behind it answers HTTP requests with the name of the partition. */
  async service(name: string, upstreams: object[] = []): Promise<void> {
    const [port] = await freePorts(1)
    const file = join(this.#directory, `${name}.json`)
    const connect = { sidecar_service: { port, proxy: { upstreams } } }
    writeFileSync(file, JSON.stringify({ service: { name, port: (this.#app.address() as AddressInfo).port, connect } }))
    await this.#proxy(name, 'sidecar', '--service', file, '--address', '127.0.0.1')
  }

  /** Starts a mesh gateway. Returns its port. */
  async gateway(...flags: string[]): Promise<number> {
    const [port] = (await freePorts(1)) as [number]
    await this.#proxy('gateway', 'gateway', '--address', `127.0.0.1:${port}`, '--node', 'gateway', ...flags)
    return port
  }

  async metricsOf(proxy: string): Promise<string> {
    return (await call(this.#adminPorts.get(proxy)!, '/metrics')).text
  }

  async stop(): Promise<void> {
    await Promise.all([...this.proxies.values()].map(each => each.stop('SIGKILL')))
    this.#app.close().closeAllConnections()
  }

  async #proxy(name: string, ...args: string[]): Promise<void> {
    const [admin] = (await freePorts(1)) as [number]
    const { host = '127.0.0.1', port } = this.server
    const place = ['--http-addr', `http://${host}:${port}`, '--partition', this.partition, '--admin', `127.0.0.1:${admin}`]
    const running = start(process.execPath, [cliPath, ...args, ...place], { XDG_CACHE_HOME: this.#directory })
    this.proxies.set(name, running)
    this.#adminPorts.set(name, admin)
    const hasEnded = () => running.child.exitCode !== null
    const isReady = await until('ready', async () => hasEnded() || (await call(admin, '/ready')).status === 200).catch(() => false)
    if (!isReady || hasEnded()) throw new Error(`${name} of ${this.partition} did not start: ${running.log().slice(-2000)}`)
  }
}

/** A side of a peering, with its name for the other side. */
type Side = readonly [cluster: WithApi, peer: string]

export async function peer(acceptor: Side, dialer: Side): Promise<void> {
  const { json } = await acceptor[0].api('POST', '/v1/peering/token', { PeerName: acceptor[1] })
  await dialer[0].api('POST', '/v1/peering/establish', { PeerName: dialer[1], ...(json as { PeeringToken: string }) })
  for (const [cluster, name] of [acceptor, dialer]) await reachesState(cluster, name, 'ACTIVE')
}

export function reachesState(cluster: WithApi, name: string, state: string): Promise<true> {
  return until(`the peering ${name} is ${state}`, async () => {
    const { State } = (await cluster.api('GET', `/v1/peering/${name}`)).json as { State: string }
    if (State !== state) throw new Error(`it is ${State}`)
    return true
  })
}

/** What a request through an upstream gives: the app's text, another status than 200, or `closed`. */
export function outcome(port: number): Promise<string> {
  return call(port, '/', { timeoutMs: 2000 }).then(
    ({ status, text }) => (status === 200 ? text : String(status)),
    () => 'closed',
  )
}

/** Waits until the upstreams give these outcomes, all in one round of requests. */
export function reach(ports: readonly number[], expected: readonly string[]): Promise<true> {
  const probe = async () => {
    const found = await Promise.all(ports.map(outcome))
    if (found.join() !== expected.join()) throw new Error(`they give ${found.join()}`)
    return true as const
  }
  return until(`the calls give ${expected.join()}`, probe, undefined, 50)
}

export function upstreamsTo(destination_peer: string, [api, db]: readonly number[]): object[] {
  return Object.entries({ api, db }).flatMap(([destination_name, local_bind_port]) =>
    local_bind_port === undefined ? [] : [{ destination_name, destination_peer, local_bind_port }],
  )
}

/** Allows `web` of these peers to call `api` and `db`, and denies all other callers. */
export async function admit(cluster: WithApi, ...peers: string[]): Promise<void> {
  const Sources = [...peers.map(Peer => ({ Name: 'web', Peer, Action: 'allow' })), { Name: '*', Action: 'deny' }]
  for (const Name of ['api', 'db']) await cluster.api('PUT', '/v1/config', { Kind: 'service-intentions', Name, Sources })
}
