/** A cluster of isthmus or of Consul as it is run in production: three servers, ACLs that deny by default, and client agents with tokens of their own. */
import { randomUUID } from 'node:crypto'
import { mkdtempSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { consulBin } from '../../test/interop/consul-process.ts'
import { ask, startConsul, startIsthmus, stopCluster, type Cluster } from '../../test/servers/clusters.ts'
import { HostedProcess, type Host, type Program } from '../../test/servers/hosts.ts'
import { freePorts } from '../../test/support/free-ports.ts'
import { call, cliPath, start, until } from '../../test/support/processes.ts'
import { startOn, type Core } from '../machine/programs.ts'
import { endsWithUs } from '../machine/scratch.ts'

export interface ProductionOptions {
  product: Cluster['name']
  directory: string
  datacenter: string
  /** Without it, nothing is pinned. */
  core?: Core
  /** The Node and the program that run isthmus, if not this build. */
  program?: { node: string; main: string }
}

/** The same on each host. */
interface ClientPorts {
  http: number
  dns: number
  grpc: number
  serfLan: number
}

const root = randomUUID()
const reading = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'
const rules = {
  /** Of requests without a token. */
  programs: `${reading} service "changing" { policy = "write" } key_prefix "bench/" { policy = "write" }`,
  gateways: `${reading} service_prefix "mesh-gateway" { policy = "write" } service "api-gateway" { policy = "write" } mesh = "write"`,
}
let lastAddress = 100

export class ProductionCluster {
  readonly servers: Cluster
  readonly clients: HostedProcess[] = []
  readonly ports: ClientPorts
  readonly #options: ProductionOptions

  private constructor(options: ProductionOptions, servers: Cluster, ports: ClientPorts) {
    this.#options = options
    this.servers = servers
    this.ports = ports
  }

  static async start(given: ProductionOptions): Promise<ProductionCluster> {
    const options = { ...given, directory: mkdtempSync(join(given.directory, `${given.product}-`)) }
    const { product, directory, datacenter } = options
    const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: root, agent: root } }
    const hosts = [1, 2, 3].map(() => hostOf(`127.0.0.${++lastAddress}`, options.core))
    const common = { hosts, directory, token: root, settings: { datacenter, acl, log_level: 'warn' } }
    const servers =
      product === 'consul'
        ? await startConsul(consulBin!, common)
        : await startIsthmus({
            ...common,
            settings: { ...common.settings, allow_unauthenticated_clients: false },
            alter: each => ofBuild(each, 'server', options),
          })
    const [http, dns, grpc, serfLan] = (await freePorts(4)) as [number, number, number, number]
    const cluster = new ProductionCluster(options, servers, { http, dns, grpc, serfLan })
    for (const [Name, Rules] of Object.entries(rules)) await cluster.api('PUT', '/v1/acl/policy', { Name, Rules })
    return cluster
  }

  get processes(): HostedProcess[] {
    return [...this.clients, ...this.servers.servers, ...this.servers.etcd]
  }

  /** Asks with the management token: the first client agent, or a server before there is one. */
  async api(method: string, path: string, body?: unknown): Promise<unknown> {
    const { status, text, json } =
      this.clients.length > 0
        ? await call(this.ports.http, path, { method, body, headers: { 'X-Consul-Token': root } })
        : await ask(this.servers, this.servers.servers[0]!, path, { method, body })
    if (status >= 300) throw new Error(`${this.servers.name}: ${method} ${path} -> ${status} ${text}`)
    return json
  }

  /** The secret of a new token for the proxy of a service, or for a gateway. */
  tokenOf(service: string | undefined): Promise<string> {
    return this.#token(service === undefined ? { Policies: [{ Name: 'gateways' }] } : { ServiceIdentities: [{ ServiceName: service }] })
  }

  /** The first has the address 127.0.0.1, the next 127.0.0.2. */
  async addClient(): Promise<HostedProcess> {
    const { product, directory, datacenter, core } = this.#options
    const { http, dns, grpc, serfLan } = this.ports
    const number = this.clients.length + 1
    const [name, address] = [`client-${number}`, `127.0.0.${number}`]
    const tokens = {
      agent: await this.#token({ NodeIdentities: [{ NodeName: name, Datacenter: datacenter }] }),
      default: await this.#token({ Policies: [{ Name: 'programs' }] }),
    }
    const config = {
      datacenter,
      node_name: name,
      data_dir: join(directory, name),
      bind_addr: address,
      addresses: { http: address, dns: address, grpc: address },
      retry_join: this.servers.servers.map(({ host }) => `${host.address}:${this.servers.nodePort}`),
      acl: { enabled: true, default_policy: 'deny', tokens },
      log_level: 'warn',
      ...(product === 'consul'
        ? { serf_lan: address, ports: { http, dns, grpc, serf_lan: serfLan }, dns_config: { use_cache: true }, disable_update_check: true }
        : { encrypt: this.servers.encrypt, ports: { http, dns } }),
    }
    const path = join(directory, `${name}.json`)
    writeFileSync(path, JSON.stringify(config))
    const args = ['agent', '-config-file', path]
    const program = { name, kind: 'server', host: hostOf(address, core) } as const
    const client = new HostedProcess(
      product === 'consul'
        ? { ...program, command: consulBin!, args }
        : ofBuild({ ...program, command: process.execPath, args: [cliPath, ...args] }, 'client', this.#options),
    )
    await this.answers(client)
    this.clients.push(client)
    return client
  }

  /** Waits until a client agent or a server answers from the catalog. */
  async answers(agent: HostedProcess): Promise<void> {
    const port = this.servers.servers.includes(agent) ? this.servers.http : this.ports.http
    const options = { host: agent.host.address, headers: { 'X-Consul-Token': root } }
    const probe = async () => agent.hasEnded || (await call(port, '/v1/catalog/nodes', options)).status === 200
    await until(`${this.servers.name}: ${agent.name} answers`, probe, undefined, 10)
    if (agent.hasEnded) throw new Error(`${this.servers.name}: ${agent.end}`)
  }

  async stop(): Promise<void> {
    await Promise.all(this.clients.map(each => each.stop()))
    await stopCluster(this.servers)
  }

  async #token(rights: object): Promise<string> {
    return ((await this.api('PUT', '/v1/acl/token', rights)) as { SecretID: string }).SecretID
  }
}

function hostOf(address: string, core: Core | undefined): Host {
  return { address, start: (command, args, env) => (core ? startOn(core, command, args, env) : endsWithUs(start(command, args, env))) }
}

/** Each set of Node's flags has a code cache. So with the title, servers and client agents each write their own, as on hosts of their own. */
function ofBuild(each: Program, role: string, { program }: ProductionOptions): Program {
  if (each.kind !== 'server') return each
  const { node = each.command, main = cliPath } = program ?? {}
  return { ...each, command: node, args: [`--title=isthmus-${role}`, main, ...each.args.slice(1)] }
}
