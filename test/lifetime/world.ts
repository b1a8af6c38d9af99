// Two peered secure clusters on loopback, whose five hosts each have a wall clock of their own (libfaketime). The services call each other:
//
//   east: server and gateway on `east`; client agent and the sidecar of web on `app`
//   west: server on `west`; enrolled gateway on `gate`; enrolled sidecar of api on `box`
import { once } from 'node:events'
import { mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { createServer, type IncomingMessage } from 'node:http'
import { request } from 'node:https'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { fakeClockLibrary } from '../support/fake-clock-library.ts'
import { freePorts } from '../support/free-ports.ts'
import { call, cliPath, start, until, type Running } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

export const needsFaketime = fakeClockLibrary === undefined ? { skip: 'libfaketime is not installed: apt-get install faketime' } : {}

export const minuteMs = 60_000
export const dayMs = 86_400_000
/** Longer than the longest backoff of a dialer and the renewals that follow it. */
const healMs = 240_000

export class Host {
  readonly name: string
  readonly directory: string
  /** The last words of each program that ended by itself. */
  readonly exits: string[] = []
  readonly #env: Record<string, string>
  readonly #programs = new Map<string, { args: string[]; running?: Running | undefined }>()

  constructor(parent: string, name: string, env: Record<string, string> = {}) {
    this.name = name
    this.directory = join(parent, name)
    mkdirSync(this.directory, { mode: 0o700 })
    const clock = { FAKETIME_TIMESTAMP_FILE: this.path('clock'), FAKETIME_CACHE_DURATION: '1', FAKETIME_DONT_FAKE_MONOTONIC: '1' }
    this.#env = { HOME: this.directory, XDG_CACHE_HOME: this.path('cache'), LD_PRELOAD: fakeClockLibrary!, ...clock, ...env }
    this.setClock(0)
  }

  path(name: string): string {
    return join(this.directory, name)
  }

  write(name: string, content: string | object): string {
    writeFileSync(this.path(name), typeof content === 'string' ? content : JSON.stringify(content), { mode: 0o600 })
    return this.path(name)
  }

  /** Relative to the clock of this machine. Running processes follow within two seconds. */
  setClock(aheadMs: number): void {
    renameSync(this.write('next-clock', `${aheadMs < 0 ? '' : '+'}${Math.round(aheadMs / 1000)}`), this.path('clock'))
  }

  /** Starts a program now and at each `boot`. */
  install(name: string, ...args: string[]): void {
    this.#programs.set(name, { args })
    this.boot(name)
  }

  /** Starts the programs that do not run, as an init system would. */
  boot(...only: string[]): void {
    for (const [name, program] of this.#programs) {
      const { running } = program
      if (only.length > 0 && !only.includes(name)) continue
      if (running?.child.exitCode === null && running.child.signalCode === null) continue
      if (running) this.exits.push(`${name} on ${this.name}: ${running.log().trim().split('\n').at(-1)!.slice(0, 120)}`)
      program.running = start(process.execPath, [cliPath, ...program.args], this.#env)
    }
  }

  async powerOff(...only: string[]): Promise<void> {
    for (const [name, program] of this.#programs) {
      if (only.length > 0 && !only.includes(name)) continue
      await program.running?.stop('SIGKILL')
      program.running = undefined
    }
  }

  async cli(...args: string[]): Promise<{ code: number; output: string }> {
    const running = start(process.execPath, [cliPath, ...args], this.#env)
    const [code] = (await once(running.child, 'close')) as [number]
    return { code, output: running.log() }
  }

  /** The last lines of each program. */
  logs(lines = 12): string {
    const tail = (log = 'is off\n') =>
      log
        .split('\n')
        .slice(-lines - 1)
        .join('\n')
    return [...this.#programs].map(([name, { running }]) => `--- ${name} on ${this.name}\n${tail(running?.log())}`).join('')
  }
}

export class Server extends Host {
  readonly #port: number

  constructor(parent: string, name: string, [https, grpc_tls, server]: number[], rootYears: number) {
    super(parent, name, { ISTHMUS_HTTP_ADDR: `https://127.0.0.1:${https}` })
    this.#port = https!
    const config = { secure: true, datacenter: name, node_name: name, bind_addr: '127.0.0.1', data_dir: this.path('data') }
    const connect = { ca_config: { root_cert_ttl: `${Math.round(rootYears * 365 * 24)}h` } }
    const file = this.write('agent.json', { ...config, connect, ports: { https, grpc_tls, server, dns: -1 } })
    this.install('agent', 'agent', '--config-file', file)
  }

  get token(): string {
    return readFileSync(this.path('data/management-token'), 'utf8').trim()
  }

  /** Does not verify the server, because this process has another clock. Throws for any status but 200. */
  async api<T = unknown>(method: string, path: string, body?: object, token = this.token): Promise<T> {
    const options = { host: '127.0.0.1', port: this.#port, agent: false, rejectUnauthorized: false, signal: AbortSignal.timeout(60_000) }
    const sent = request({ ...options, method, path, headers: { 'x-consul-token': token } }).end(body && JSON.stringify(body))
    const [response] = (await once(sent, 'response')) as [IncomingMessage]
    const content = await text(response)
    if (response.statusCode !== 200) throw new Error(`${this.name}: ${method} ${path}: ${response.statusCode} ${content}`)
    return (/^[[{"]/.test(content) ? JSON.parse(content) : content) as T
  }

  root(): Promise<string> {
    return until(
      `${this.name} responds`,
      async () => (await this.api<{ ActiveRootID: string }>('GET', '/v1/connect/ca/roots')).ActiveRootID,
    )
  }

  async joinToken(...Services: string[]): Promise<string> {
    const body = Services.length > 0 ? { Services } : {}
    return (await this.api<{ JoinToken: string }>('POST', '/v1/operator/join-token', body)).JoinToken
  }
}

export type World = Awaited<ReturnType<typeof startWorld>>

export async function startWorld(teardown: (end: () => Promise<void>) => void, rootYears = { west: 10, east: 10 }) {
  const directory = temporaryDirectory('years')
  const ports = await freePorts(13)
  const [appPort, toApi, toWeb, clientPort, webPort, westGateway, eastGateway] = ports.splice(6) as [number, ...number[]]
  const backend = createServer((_, response) => response.end('hello')).listen(appPort, '127.0.0.1')
  const west = new Server(directory, 'west', ports.slice(0, 3), rootYears.west)
  const east = new Server(directory, 'east', ports.slice(3), rootYears.east)
  const [gate, box] = [new Host(directory, 'gate'), new Host(directory, 'box')]
  const app = new Host(directory, 'app', { ISTHMUS_HTTP_ADDR: `127.0.0.1:${clientPort}` })
  const hosts = [west, east, gate, box, app]
  teardown(async () => {
    for (const host of hosts) await host.powerOff()
    backend.close().closeAllConnections()
  })
  const patiently = (what: string, probe: () => Promise<boolean>) =>
    until(what, probe, healMs, 250).catch((error: Error) => {
      // tap shortens long messages.
      process.stderr.write(`${hosts.map(host => host.logs()).join('')}\n`)
      throw error
    })

  for (const server of [west, east]) {
    await server.root()
    await server.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
  }
  const enrol = async (host: Host, server: Server, service: string) => ['--join', host.write('enrol', await server.joinToken(service))]
  gate.install('gateway', 'gateway', ...(await enrol(gate, west, 'mesh-gateway')), '--address', `127.0.0.1:${westGateway}`)
  east.install('gateway', 'gateway', '--address', `127.0.0.1:${eastGateway}`)
  const api = `--as api --port ${appPort} --node api--box --upstream web@east:${toWeb}`
  box.install('sidecar', 'sidecar', ...(await enrol(box, west, 'api')), ...api.split(' '))
  const { SecretID: token } = await east.api<{ SecretID: string }>('PUT', '/v1/acl/token', { ServiceIdentities: [{ ServiceName: 'web' }] })
  const upstreams = [{ destination_name: 'api', destination_peer: 'west', local_bind_port: toApi }]
  const config = app.write('agent.json', {
    node_name: 'app',
    bind_addr: '127.0.0.1',
    data_dir: app.path('data'),
    ports: { http: clientPort, dns: -1 },
    services: [{ name: 'web', port: appPort, token, connect: { sidecar_service: { port: webPort, proxy: { upstreams } } } }],
  })
  app.install('agent', 'agent', '--config-file', config, '--join', `@${app.write('join', await east.joinToken())}`)
  app.install('sidecar', 'sidecar', '--for', 'web', '--token-file', app.write('token', token), '--cache-dir', app.path('sidecar'))
  const peeringToken = await west.api<object>('POST', '/v1/peering/token', { PeerName: 'east' })
  await east.api('POST', '/v1/peering/establish', { PeerName: 'west', ...peeringToken })
  await west.api('PUT', '/v1/isthmus/shares', { Services: ['api'], Callers: ['web@east'] })
  await east.api('PUT', '/v1/isthmus/shares', { Services: ['web'], Callers: ['api@west'] })

  /** The status of a call; 0 without a response. */
  const status = (port: number) =>
    call(port, '/', { timeoutMs: 20_000 }).then(
      response => response.status,
      () => 0,
    )
  const calls = { webToApi: () => status(toApi!), apiToWeb: () => status(toWeb!) }
  const isActive = async (server: Server, peer: string) =>
    (await server.api<{ State: string }>('GET', `/v1/peering/${peer}`)).State === 'ACTIVE'
  const isHealthy = async (server: Server, service: string) =>
    (await server.api<unknown[]>('GET', `/v1/health/connect/${service}?passing`)).length === 1
  /** Waits until the control planes are connected and calls succeed in both directions. Programs that have ended are started again. Returns what took time. */
  const works = async (stage: string) => {
    const conditions: Record<string, () => Promise<boolean>> = {
      'the peering is active': async () => (await isActive(west, 'east')) && isActive(east, 'west'),
      'the client agent reaches its server': async () =>
        (await call(clientPort!, '/v1/catalog/nodes', { headers: { 'x-consul-token': token } })).status === 200,
      'both services are healthy': async () => (await isHealthy(west, 'api')) && isHealthy(east, 'web'),
      'web calls api': async () => (await calls.webToApi()) === 200,
      'api calls web': async () => (await calls.apiToWeb()) === 200,
    }
    const waited: string[] = []
    for (const [what, holds] of Object.entries(conditions)) {
      const beganMs = performance.now()
      await patiently(`${stage}: ${what}`, () => {
        for (const host of hosts) host.boot()
        return holds()
      })
      const seconds = Math.round((performance.now() - beganMs) / 1000)
      if (seconds > 1) waited.push(`${seconds} s until ${what}`)
    }
    return waited
  }
  await works('at the start')
  return { west, east, gate, box, app, hosts, clientPort: clientPort!, calls, works, patiently }
}
