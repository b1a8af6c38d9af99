/**
 * A datacenter of a real Consul with ACLs that deny by default: a server, and five hosts with a client, service files, apps and Envoys. Each host is a network
 * namespace with the usual ports. ISTHMUS_LOGS names a directory that keeps the logs.
 */
import { randomBytes, randomUUID } from 'node:crypto'
import { createWriteStream, mkdirSync, writeFileSync } from 'node:fs'
import { once } from 'node:events'
import { join } from 'node:path'
import type { Network, NetworkHost } from '../../servers/network.ts'
import { call, cliPath, until, type Running } from '../../support/processes.ts'
import { consulBin } from '../consul-process.ts'
import { appsPath, ports } from './apps.ts'

type App = 'web' | 'api' | 'db'

/** In this order, callers of each side need instances of the other side. */
const layout: App[][] = [['web'], ['api', 'db'], ['web'], ['api'], ['web', 'db']]

export class Machine {
  readonly name: string
  readonly address: string
  /** Stands for /etc/consul.d. */
  readonly files: string
  /** By name; a program that is started again replaces its entry. */
  readonly programs = new Map<string, Running>()
  readonly #host: NetworkHost
  readonly #directory: string

  constructor(name: string, host: NetworkHost, directory: string) {
    this.name = name
    this.address = host.address
    this.#host = host
    this.#directory = directory
    this.files = join(directory, name, 'consul.d')
    mkdirSync(this.files, { recursive: true })
  }

  write(name: string, config: object): void {
    writeFileSync(join(this.files, `${name}.json`), JSON.stringify(config))
  }

  /** The last command of the script becomes the process. */
  start(name: string, script: string, env: Record<string, string> = {}): Running {
    const text = `cd ${this.#directory}\n${script.trim().replace(/.*$/, 'exec $&')}`.replaceAll('/etc/consul.d', this.files)
    const running = this.#host.start('bash', ['-ec', text], { PATH: `${this.#directory}/bin:${process.env['PATH']}`, ...env })
    const log = createWriteStream(join(process.env['ISTHMUS_LOGS'] ?? this.#directory, `${this.name}-${name}.log`), { flags: 'a' })
    for (const output of [running.child.stdout!, running.child.stderr!]) output.pipe(log, { end: false })
    this.programs.set(name, running)
    return running
  }

  async run(script: string, env: Record<string, string> = {}): Promise<string> {
    const running = this.start('shell', `${script}\ntrue`, env)
    const [code] = (await once(running.child, 'close')) as [number]
    if (code !== 0) throw new Error(`${this.name}: ${script} ended with ${code}: ${running.log()}`)
    return running.log()
  }
}

export const consulUnit = 'consul agent -config-dir /etc/consul.d'

export class ConsulDatacenter {
  readonly token = randomUUID()
  readonly #encrypt = randomBytes(32).toString('base64')
  readonly #network: Network
  readonly #directory: string

  constructor(network: Network, directory: string) {
    this.#network = network
    this.#directory = directory
    mkdirSync(join(directory, 'bin'))
    this.command('consul', `exec "${consulBin}" "$@"`)
    this.command('isthmus', `exec "${process.execPath}" "${cliPath}" "$@"`)
    this.command('envoy', `exec "${process.env['ENVOY_BIN']}" "$@"`)
  }

  /** Puts a program on the PATH of all hosts. */
  command(name: string, script: string): void {
    writeFileSync(join(this.#directory, 'bin', name), `#!/bin/sh\n${script}\n`, { mode: 0o755 })
  }

  async api<T>(server: Machine, method: string, path: string, body?: unknown): Promise<T> {
    const answer = await call(8500, `/v1/${path}`, { host: server.address, method, body, headers: { 'X-Consul-Token': this.token } })
    if (answer.status !== 200) throw new Error(`${server.name}: ${method} ${path}: ${answer.status} ${answer.text}`)
    return answer.json as T
  }

  /** A host with the files of a server, which is not started. */
  async server(name: string): Promise<Machine> {
    const server = await this.#machine(name, { initial_management: this.token, agent: this.token })
    const addresses = { http: `127.0.0.1 ${server.address}`, grpc_tls: server.address }
    server.write('server', { server: true, bootstrap_expect: 1, addresses, ports: { grpc_tls: 8503 }, performance: { raft_multiplier: 1 } })
    return server
  }

  async #machine(name: string, tokens: object): Promise<Machine> {
    const machine = new Machine(name, await this.#network.host(), this.#directory)
    machine.write('agent', {
      node_name: name,
      data_dir: join(this.#directory, name, 'data'),
      bind_addr: machine.address,
      addresses: { http: '127.0.0.1', dns: '127.0.0.1', grpc: '127.0.0.1' },
      ports: { grpc: 8502 },
      encrypt: this.#encrypt,
      connect: { enabled: true },
      disable_update_check: true,
      acl: { enabled: true, default_policy: 'deny', tokens },
    })
    return machine
  }

  async newToken(server: Machine, grants: object): Promise<string> {
    return (await this.api<{ SecretID: string }>(server, 'PUT', 'acl/token', grants)).SecretID
  }

  /** Resolves when each `web` reaches both upstreams. */
  async start(): Promise<{ server: Machine; hosts: Machine[] }> {
    const server = await this.server('consul-server')
    server.start('consul', consulUnit)
    const write = (entry: object) => this.api(server, 'PUT', 'config', entry)
    await until('Consul takes writes', () => write({ Kind: 'service-defaults', Name: 'api', Protocol: 'http' }))
    const Permissions = [
      { Action: 'deny', HTTP: { PathPrefix: '/admin' } },
      { Action: 'allow', HTTP: { Methods: ['GET'] } },
    ]
    // A new leader refuses intentions for a moment longer than other entries.
    await until('Consul takes intentions', () =>
      write({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Permissions }] }),
    )
    await write({ Kind: 'service-intentions', Name: '*', Sources: [{ Name: '*', Action: 'deny' }] })
    await write({ Kind: 'service-resolver', Name: 'db', ConnectTimeout: '7s' })
    await server.run('consul intention create web db', { CONSUL_HTTP_TOKEN: this.token })
    const hosts: Machine[] = []
    for (const [i, apps] of layout.entries()) hosts.push(await this.#client(server, `host-${i + 1}`, apps))
    await Promise.all(hosts.map((host, i) => this.#sidecars(host, layout[i]!)))
    for (const app of ['api', 'db'])
      await until(`${app} is healthy`, async () => (await this.api<unknown[]>(server, 'GET', `health/connect/${app}?passing`)).length === 2)
    const reach = `curl -sf 127.0.0.1:${ports.toApi}\nexec 3<> /dev/tcp/127.0.0.1/${ports.toDb}; echo >&3; read -t 2 <&3`
    for (const host of hosts) if (host.programs.has('envoy-web')) await until(`${host.name} calls`, () => host.run(reach), 60_000, 300)
    return { server, hosts }
  }

  readonly #serviceTokens = new Map<App, string>()

  async #client(server: Machine, name: string, apps: App[]): Promise<Machine> {
    const host = await this.#machine(name, {
      agent: await this.newToken(server, { NodeIdentities: [{ NodeName: name, Datacenter: 'dc1' }] }),
    })
    host.write('client', { server: false, retry_join: [server.address] })
    const upstreams = [
      { destination_name: 'api', local_bind_port: ports.toApi },
      { destination_name: 'db', local_bind_port: ports.toDb },
    ]
    for (const app of apps) {
      const token = this.#serviceTokens.get(app) ?? (await this.newToken(server, { ServiceIdentities: [{ ServiceName: app }] }))
      this.#serviceTokens.set(app, token)
      const check = { tcp: `127.0.0.1:${ports[app]}`, interval: '2s' }
      const sidecar_service = app === 'web' ? { proxy: { upstreams } } : {}
      host.write(app, { service: { name: app, port: ports[app], token, check, connect: { sidecar_service } } })
    }
    host.start('apps', `"${process.execPath}" "${appsPath}" ${apps.join(' ')}`)
    host.start('consul', consulUnit)
    return host
  }

  async #sidecars(host: Machine, apps: App[]): Promise<void> {
    await until(`${host.name} has joined`, () => host.run('curl -sf 127.0.0.1:8500/v1/agent/connect/ca/roots'), 60_000, 300)
    for (const [i, app] of apps.entries()) {
      const flags = `-sidecar-for ${app} -admin-bind 127.0.0.1:${19_000 + i} ${envoyFlags}`
      host.start(`envoy-${app}`, `consul connect envoy ${flags}`, { CONSUL_HTTP_TOKEN: this.#serviceTokens.get(app)! })
    }
  }
}

/** Consul 1.16 does not know this version of Envoy. */
export const envoyFlags = '-ignore-envoy-compatibility -- --concurrency 1'
