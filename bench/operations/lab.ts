/** Two peered clusters of isthmus or of Consul, of which `west` shares all its services with `east`. */
import { writeFileSync } from 'node:fs'
import { Agent } from 'node:http'
import { join } from 'node:path'
import { consulBin, ConsulProcess } from '../../test/interop/consul-process.ts'
import { call, ClusterProcess, until } from '../../test/support/processes.ts'
import { forEachOf } from '../agent-under-test.ts'
import { commandMs } from '../machine/command-cpu.ts'
import { endsWithUs } from '../machine/scratch.ts'

export type Side = 'west' | 'east'
type Cluster = ClusterProcess | ConsulProcess

const timeoutMs = 600_000

export const intentionsOf = (Name: string, caller: string, Action = 'allow') => ({
  Kind: 'service-intentions',
  Name,
  Sources: [{ Name: caller, Peer: 'east', Action }],
})

export const exportsOf = (names: readonly string[]) => ({
  Kind: 'exported-services',
  Name: 'default',
  Services: names.map(Name => ({ Name, Consumers: [{ Peer: 'east' }] })),
})

export class Lab {
  readonly clusters: Record<Side, Cluster>
  readonly names: readonly string[]
  /** The CPU time of all commands so far. */
  commandsMs = 0
  readonly #program: string[]
  readonly #connections = new Agent({ keepAlive: true })

  private constructor(clusters: Record<Side, Cluster>, program: string[], services: number) {
    this.clusters = clusters
    this.#program = program
    this.names = Array.from({ length: services }, (_, at) => `s${at}`)
  }

  /** `main` is the program of isthmus. Without it, the clusters are Consul's. */
  static async start(services: number, main?: string): Promise<Lab> {
    const start = async (side: Side) => {
      const cluster = await (main ? ClusterProcess.startInsecure(side, {}, {}, main) : ConsulProcess.start(side))
      endsWithUs(cluster.agent)
      return cluster
    }
    const lab = new Lab({ west: await start('west'), east: await start('east') }, main ? [process.execPath, main] : [consulBin!], services)
    await lab.#fill()
    return lab
  }

  /** Fails unless the request succeeds. */
  async ask(side: Side, method: string, path: string, body?: object): Promise<unknown> {
    const answer = await call(this.clusters[side].ports.http, `/v1/${path}`, { method, body, agent: this.#connections, timeoutMs })
    if (answer.status >= 300) throw new Error(`${side}: ${method} ${path} -> ${answer.status} ${answer.text}`)
    return answer.json
  }

  write(entry: object): Promise<unknown> {
    return this.ask('west', 'PUT', 'config', entry)
  }

  register(Service: object): Promise<unknown> {
    return this.ask('west', 'PUT', 'catalog/register', { Node: 'apps', Address: '127.0.0.9', Service })
  }

  /** Runs a command, which must exit with `maxCode` or less. */
  async run(side: Side, words: string, maxCode = 0): Promise<void> {
    const address = `127.0.0.1:${this.clusters[side].ports.http}`
    const env = { CONSUL_HTTP_ADDR: address, ISTHMUS_HTTP_ADDR: address, NODE_EXTRA_CA_CERTS: '' }
    this.commandsMs += await commandMs([...this.#program, ...words.split(' ')], env, maxCode)
  }

  /** Returns the path of a new file with that entry. */
  file(entry: object): string {
    const path = join(this.clusters.west.directory, 'entry.json')
    writeFileSync(path, JSON.stringify(entry))
    return path
  }

  async stop(): Promise<void> {
    this.#connections.destroy()
    await Promise.all(Object.values(this.clusters).map(each => each.stop()))
  }

  /** A quarter of the services have a sidecar's registration, and a twentieth a resolver. No proxy runs. */
  async #fill(): Promise<void> {
    const { names } = this
    const token = (await this.ask('west', 'POST', 'peering/token', { PeerName: 'east' })) as object
    await this.ask('east', 'POST', 'peering/establish', { PeerName: 'west', ...token })
    const isActive = async () => ((await this.ask('east', 'GET', 'peering/west')) as { State: string }).State === 'ACTIVE'
    await until('the peering is active', isActive)
    await this.register({ Kind: 'mesh-gateway', Service: 'mesh-gateway', Port: 8443 })
    await forEachOf(names.length, async at => {
      const name = names[at]!
      const proxy = { DestinationServiceName: name, DestinationServiceID: name, LocalServicePort: 1000 + at }
      await this.register({ Service: name, Port: 1000 + at })
      if (at % 4 === 0) await this.register({ Kind: 'connect-proxy', Service: `${name}-sidecar-proxy`, Port: 30_000 + at, Proxy: proxy })
      if (at % 20 === 0) await this.write({ Kind: 'service-resolver', Name: name, ConnectTimeout: '3s' })
      await this.write(intentionsOf(name, 'web'))
    })
    await this.write(exportsOf(names))
    const isImported = (name: string) => async () => ((await this.ask('east', 'GET', `health/service/${name}?peer=west`)) as []).length > 0
    await forEachOf(names.length, at => until(`east has imported ${names[at]}`, isImported(names[at]!), timeoutMs, 500))
  }
}
