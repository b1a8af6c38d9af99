/** One cluster of isthmus, or of Consul with Envoy, on a site of its own. Both products get the same registrations and config entries. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { until } from '../../test/support/processes.ts'
import { Site } from '../wan/network.ts'
import { api, ports } from '../wan/paths.ts'

/** `build` is a dist directory. */
export type Product = { name: string; build: string } | { name: string; consul: string; envoy: string }

export const startMs = 180_000
const xdsPort = 8502

export interface Instance {
  service: string
  id: string
  appPort: number
  sidecarPort: number
  /** The sidecar's address, if it is not that of the site. */
  address?: string
  weight?: number
  proxy?: object
}

export class Cluster {
  readonly name: string
  readonly site: Site
  readonly #product: Product
  readonly #sidecarPorts = new Map<string, number>()

  constructor(name: string, product: Product, where: 'home' | 'remote') {
    this.name = name
    this.site = new Site(where)
    this.#product = product
  }

  async startAgent(): Promise<void> {
    const { name, site } = this
    const { address } = site
    const own =
      'build' in this.#product
        ? { client_addr: address, allow_unauthenticated_clients: true, ports: { http: ports.api } }
        : {
            server: true,
            bootstrap: true,
            serf_lan: address,
            serf_wan: address,
            addresses: { http: address, dns: address, grpc: address, grpc_tls: address },
            ports: { http: ports.api, grpc: xdsPort, grpc_tls: 8503 },
            performance: { raft_multiplier: 1 },
            disable_update_check: true,
          }
    const config = { datacenter: name, node_name: name, data_dir: 'data', bind_addr: address, ...own }
    writeFileSync(join(site.directory, 'agent.json'), JSON.stringify(config))
    this.#run('agent', 'agent', '-config-file', 'agent.json')
    const hasCa = async () => (await api<{ Roots: unknown[] }>(site, 'GET', '/v1/connect/ca/roots')).Roots.length > 0
    await until(`the agent of ${name} is ready`, hasCa, startMs, 250)
  }

  configure(entry: object): Promise<unknown> {
    return api(this.site, 'PUT', '/v1/config', entry)
  }

  /** The checks have a TTL, so an instance passes them whatever it does. */
  async register({ service, id, appPort, sidecarPort, address = this.site.address, weight = 1, proxy }: Instance): Promise<void> {
    this.#sidecarPorts.set(id, sidecarPort)
    const Proxy = {
      DestinationServiceName: service,
      DestinationServiceID: id,
      LocalServiceAddress: this.site.address,
      LocalServicePort: appPort,
      ...proxy,
    }
    for (const definition of [
      { Name: service, ID: id, Port: appPort },
      { Name: `${service}-sidecar-proxy`, ID: `${id}-sidecar-proxy`, Kind: 'connect-proxy', Port: sidecarPort, Proxy },
    ]) {
      const Check = { CheckID: definition.ID, TTL: '9h', Status: 'passing' }
      await api(this.site, 'PUT', '/v1/agent/service/register', {
        ...definition,
        Address: address,
        Weights: { Passing: weight, Warning: 1 },
        Check,
      })
    }
  }

  /** Sets the checks of an instance and of its sidecar. */
  async mark(id: string, status: 'pass' | 'fail'): Promise<void> {
    await Promise.all([id, `${id}-sidecar-proxy`].map(check => api(this.site, 'PUT', `/v1/agent/check/${status}/${check}`)))
  }

  startSidecar(id: string): Promise<void> {
    return this.#startProxy(id, this.#sidecarPorts.get(id)!, ['sidecar', '--for', id], ['-sidecar-for', id])
  }

  startGateway(): Promise<void> {
    const at = `${this.site.address}:${ports.gateway}`
    const envoyFlags = ['-gateway', 'mesh', '-register', '-address', at, '-wan-address', at]
    return this.#startProxy('gateway', ports.gateway, ['gateway', '--address', at], envoyFlags)
  }

  /** Resolves when the proxy listens at its port. */
  async #startProxy(name: string, port: number, command: string[], envoyFlags: string[]): Promise<void> {
    const { address } = this.site
    const agent = ['-http-addr', `${address}:${ports.api}`]
    if ('build' in this.#product) this.#run(name, ...command, ...agent)
    else {
      const envoy = ['-envoy-binary', this.#product.envoy, '-ignore-envoy-compatibility', '-admin-bind', `${address}:${port + 10_000}`]
      const options = ['--', '--concurrency', '1', '-l', 'warn']
      this.#run(name, 'connect', 'envoy', ...envoyFlags, ...agent, '-grpc-addr', `${address}:${xdsPort}`, ...envoy, ...options)
    }
    const listens = async () => [address, '0.0.0.0'].some(each => this.countSockets(`${procAddress(each, port)} 00000000:0000 0A`) > 0)
    await until(`${name} of ${this.name} listens`, listens, startMs, 100)
  }

  /** Counts the lines with a text in the kernel's table of the site's TCP sockets. */
  countSockets(text: string): number {
    return readFileSync(`/proc/${this.site.pids.get('agent')}/net/tcp`, 'utf8').split(text).length - 1
  }

  #run(name: string, ...words: string[]): void {
    const program = 'build' in this.#product ? [process.execPath, join(this.#product.build, 'bin/isthmus.js')] : [this.#product.consul]
    this.site.start(name, ...program, ...words)
  }
}

/** Each cluster knows the other by its name. */
export async function peer(acceptor: Cluster, dialer: Cluster): Promise<void> {
  const establish = async () => {
    const token = await api<object>(acceptor.site, 'POST', '/v1/peering/token', { PeerName: dialer.name })
    return api(dialer.site, 'POST', '/v1/peering/establish', { PeerName: acceptor.name, ...token })
  }
  await until(`${acceptor.name} and ${dialer.name} are peered`, establish, startMs, 500)
}

/** Formats an IPv4 address and a port as /proc/net/tcp does. */
export function procAddress(address: string, port: number): string {
  const bytes = Buffer.from(address.split('.').map(Number).reverse())
  return `${bytes.toString('hex')}:${port.toString(16).padStart(4, '0')}`.toUpperCase()
}
