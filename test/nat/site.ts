/** A cluster in a network of its own: an agent, gateways, apps of every protocol with their sidecars, and `web`, which calls the same apps of the peer. */
import { execFileSync, spawn, type ChildProcess } from 'node:child_process'
import { readFileSync, readlinkSync } from 'node:fs'
import { join } from 'node:path'
import { cliPath, start, until, type Running } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import type { onSite } from './on-site.ts'

type OnSite = typeof onSite

const protocols = { api: 'http', wide: 'http2', greeter: 'grpc', db: 'tcp', flood: 'http' } as const
type Name = keyof typeof protocols
const names = Object.keys(protocols) as Name[]
/** Local ports of `web`: for the peer's services, and for `own`, which fails over between the two clusters. */
export const upstreams = { api: 7001, wide: 7002, greeter: 7003, db: 7004, flood: 7005, own: 7006 }

export class Namespace {
  readonly pid: string

  private constructor(pid: string) {
    this.pid = pid
  }

  static async make(): Promise<Namespace> {
    const made = new Namespace(String(spawn('unshare', ['--net', 'sleep', 'infinity'], { stdio: 'ignore' }).pid))
    await until('it has a network', async () => readlinkSync(`/proc/${made.pid}/ns/net`) !== readlinkSync('/proc/self/ns/net'))
    made.sh('ip link set lo up')
    return made
  }

  sh(script: string): void {
    execFileSync('nsenter', ['-t', this.pid, '-n', 'sh', '-ec', script])
  }
}

export class Site {
  readonly name: string
  readonly peer: string
  readonly processes = new Map<string, Running>()
  readonly #network: Namespace
  readonly #address: string
  readonly #directory = temporaryDirectory('site')
  readonly #worker: ChildProcess
  readonly #asked = new Map<number, (answer: [unknown, string?]) => void>()
  readonly #admins = new Map<string, number>()
  #count = 0

  constructor(name: string, peer: string, network: Namespace, address: string) {
    this.name = name
    this.peer = peer
    this.#network = network
    this.#address = address
    const program = join(import.meta.dirname, 'on-site.js')
    this.#worker = spawn('nsenter', ['-t', network.pid, '-n', process.execPath, program], {
      stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
    })
    this.#worker.on('message', ([id, ...answer]: [number, unknown, string?]) => this.#asked.get(id)!(answer))
  }

  /** Runs a function of on-site.ts in this network. */
  ask<K extends keyof OnSite>(name: K, ...args: Parameters<OnSite[K]>): Promise<Awaited<ReturnType<OnSite[K]>>> {
    return new Promise((resolve, reject) => {
      this.#asked.set(++this.#count, ([value, error]) => (error ? reject(new Error(error)) : resolve(value as never)))
      this.#worker.send([this.#count, name, args])
    })
  }

  async api(method: string, path: string, body?: unknown): Promise<unknown> {
    const { status, text, json } = await this.ask('call', 8500, path, { method, body })
    if (status >= 300) throw new Error(`${this.name}: ${method} ${path}: ${status} ${text}`)
    return json
  }

  /** A command to its end: what it has printed. */
  async cli(...args: string[]): Promise<string> {
    const running = this.#start(args)
    await new Promise(resolve => running.child.once('close', resolve))
    return running.log()
  }

  async start(): Promise<void> {
    const config = `secure = false datacenter = "${this.name}" bind_addr = "${this.#address}" data_dir = "${join(this.#directory, 'data')}"`
    this.processes.set('agent', this.#start(['agent', '--hcl', config]))
    await until(`the agent of ${this.name}`, () => this.api('GET', '/v1/agent/connect/ca/roots'))
    const apps = await this.ask('startApps', this.name)
    const ports = { api: apps.http, wide: apps.http2, greeter: apps.http2, db: apps.tcp, flood: apps.flood, own: apps.http }
    for (const [Name, Protocol] of Object.entries({ ...protocols, own: 'http' })) {
      await this.api('PUT', '/v1/config', { Kind: 'service-defaults', Name, Protocol })
      await this.api('PUT', '/v1/agent/service/register', { Name, Port: ports[Name as Name], Connect: { SidecarService: {} } })
    }
    const Upstreams = names.map(each => ({ DestinationName: each, DestinationPeer: this.peer, LocalBindPort: upstreams[each] }))
    const Proxy = { Upstreams: [...Upstreams, { DestinationName: 'own', LocalBindPort: upstreams.own }] }
    await this.api('PUT', '/v1/agent/service/register', { Name: 'web', Connect: { SidecarService: { Proxy } } })
    await this.api('PUT', '/v1/config', {
      Kind: 'exported-services',
      Name: 'default',
      Services: [{ Name: '*', Consumers: [{ Peer: this.peer }] }],
    })
    await this.intention('*', 'allow')
    for (const name of [...Object.keys(ports), 'web']) await this.proxy(name, 'sidecar', '--for', name)
  }

  async intention(Name: string, Action: string): Promise<void> {
    await this.api('PUT', '/v1/config', { Kind: 'service-intentions', Name, Sources: [{ Name: 'web', Peer: this.peer, Action }] })
  }

  async proxy(name: string, ...args: string[]): Promise<void> {
    const admin = 19_000 + ++this.#count
    this.#admins.set(name, admin)
    this.processes.set(name, this.#start([...args, '--admin', `127.0.0.1:${admin}`, '--pid-file', join(this.#directory, name)]))
    await until(`${name} of ${this.name} is ready`, async () => (await this.ask('call', admin, '/ready', {})).status === 200)
  }

  /** Replaces the process of a proxy by SIGUSR2. */
  async restart(name: string): Promise<void> {
    const pid = () => Number(readFileSync(join(this.#directory, name), 'utf8'))
    const before = pid()
    process.kill(before, 'SIGUSR2')
    await until(`${name} has a successor`, async () => pid() !== before)
  }

  /** The sum of the series whose lines begin so. */
  async metric(proxy: string, series: string): Promise<number> {
    const { text } = await this.ask('call', this.#admins.get(proxy)!, '/metrics', {})
    return text.split('\n').reduce((sum, line) => sum + (line.startsWith(series) ? Number(line.split(' ').at(-1)) : 0), 0)
  }

  #start(args: string[]): Running {
    return start('nsenter', ['-t', this.#network.pid, '-n', process.execPath, cliPath, ...args], { HOME: this.#directory })
  }
}
