// Runs real isthmus processes for end-to-end tests: agents, sidecars and gateways, started by the CLI on loopback. Their logs are kept for error
// messages, and each is ended by its own process id.
import { spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { request, type Agent as HttpAgent } from 'node:http'
import { dirname, join } from 'node:path'
import { text as readText } from 'node:stream/consumers'
import { fileURLToPath } from 'node:url'
import type { Outcome } from '../cli/harness.ts'
import { freePorts } from './free-ports.ts'
import { needsProc } from './needs.ts'
import { temporaryDirectory } from './temporary-directory.ts'
import { until, within } from './until.ts'

export { until, within } from './until.ts'

/** The published program: dist/bin/isthmus.js, next to this compiled file. */
export const cliPath = join(dirname(dirname(dirname(fileURLToPath(import.meta.url)))), 'bin', 'isthmus.js')

export interface Running {
  child: ChildProcess
  log(): string
  /** Sends a signal and waits until the process has ended. */
  stop(signal?: NodeJS.Signals): Promise<void>
}

/** Starts a program and collects its output. */
export function start(command: string, args: string[], env: Record<string, string> = {}): Running {
  const child = spawn(command, args, { env: { ...process.env, ...env }, stdio: ['ignore', 'pipe', 'pipe'] })
  let log = ''
  const collect = (chunk: Buffer) => {
    log = (log + chunk.toString()).slice(-200_000)
  }
  child.stdout.on('data', collect)
  child.stderr.on('data', collect)
  const ended = new Promise<void>(resolve => child.once('exit', () => resolve()))
  return {
    child,
    log: () => log,
    async stop(signal = 'SIGTERM') {
      if (child.exitCode !== null || child.signalCode !== null) return
      child.kill(signal)
      const force = setTimeout(() => child.kill('SIGKILL'), 10_000)
      await ended
      clearTimeout(force)
    },
  }
}

export interface Answer {
  status: number
  headers: Record<string, string | string[] | undefined>
  text: string
  json: unknown
}

export interface Call {
  /** 127.0.0.1 unless set. */
  host?: string
  method?: string
  body?: unknown
  headers?: Record<string, string>
  agent?: HttpAgent
  timeoutMs?: number
  /** Called when the request has a connection. */
  onSocket?: () => void
}

/** Sends a request with node:http, so that a test controls the connections. */
export function call(port: number, path: string, options: Call = {}): Promise<Answer> {
  return new Promise((resolve, reject) => {
    const payload = options.body === undefined ? undefined : typeof options.body === 'string' ? options.body : JSON.stringify(options.body)
    const outgoing = request(
      {
        host: options.host ?? '127.0.0.1',
        port,
        path,
        method: options.method ?? 'GET',
        headers: options.headers ?? {},
        agent: options.agent ?? false,
        timeout: options.timeoutMs ?? 60_000,
      },
      incoming => {
        const chunks: Buffer[] = []
        incoming.on('data', (chunk: Buffer) => chunks.push(chunk))
        incoming.on('error', reject)
        incoming.on('end', () => {
          const text = Buffer.concat(chunks).toString()
          let json: unknown
          try {
            json = JSON.parse(text)
          } catch {
            json = undefined
          }
          resolve({ status: incoming.statusCode ?? 0, headers: incoming.headers, text, json })
        })
      },
    )
    if (options.onSocket) outgoing.once('socket', options.onSocket)
    outgoing.on('timeout', () => outgoing.destroy(new Error(`no answer from ${path} in time`)))
    outgoing.on('error', reject)
    outgoing.end(payload)
  })
}

/** Maximum time for a process to become ready, also on a busy machine. */
const startMs = 60_000

/** Waits until a process is ready; fails if it ends. */
async function serves(what: string, running: Running, probe: () => Promise<boolean>): Promise<void> {
  const { child } = running
  const hasEnded = () => child.exitCode !== null || child.signalCode !== null
  await until(`${what} is ready`, async () => hasEnded() || (await probe()), startMs)
  if (hasEnded()) throw new Error(`${what} ended: ${running.log().slice(-2000)}`)
}

/** These commands may start programs, or run until a signal. */
const needsProcess = /^(?:agent|connect(?! ca )|dev|down|gateway|load|lock|run|sidecar|tap|up|watch)(?: |$)/

/** Runs a command to its end. Most commands of this build run in the test's process, which saves a start of Node for each. */
export async function runCommand(args: string[], variables: Record<string, string>, program = cliPath): Promise<Outcome> {
  const [line, env] = [args.join(' '), { ...process.env, ...variables } as Record<string, string>]
  if (program === cliPath && !needsProcess.test(line)) {
    // Other tests need not load the commands.
    const { isthmus } = await import('../cli/harness.ts')
    return within(`isthmus ${line} ends`, isthmus(args, { env }), startMs)
  }
  const child = spawn(process.execPath, [program, ...args], { env, stdio: ['ignore', 'pipe', 'pipe'] })
  const ended = Promise.all([readText(child.stdout), readText(child.stderr), once(child, 'close')])
  const [stdout, stderr] = await within(`isthmus ${line} ends`, ended, startMs).finally(() => child.kill('SIGKILL'))
  return { code: child.exitCode ?? -1, stdout, stderr }
}

/** Like `runCommand`, for a test that does not tell the two streams apart. `more` are arguments that contain spaces. */
export async function runWords(words: string, variables: Record<string, string>, ...more: string[]) {
  const { code, stdout, stderr } = await runCommand([...words.split(' '), ...more], variables)
  return { code, output: stdout + stderr }
}

/** Number of sidecar ports of each agent. */
export const sidecarPorts = 40

/** A cluster of real processes: an agent with fixed ports and a data directory, and its proxies. */
export class ClusterProcess {
  readonly datacenter: string
  readonly directory: string
  readonly ports: { http: number; dns: number; grpcTls: number; server: number }
  agent: Running
  readonly proxies = new Map<string, Running>()
  readonly #adminPorts = new Map<string, number>()
  /** Successors of restarted processes, which are not our children. */
  readonly #successors = new Set<number>()
  readonly #configPath: string
  readonly #program: string

  private constructor(datacenter: string, directory: string, ports: ClusterProcess['ports'], program: string) {
    this.#program = program
    this.datacenter = datacenter
    this.directory = directory
    this.ports = ports
    this.#configPath = join(directory, 'agent.json')
    this.agent = this.#spawnAgent()
  }

  /** Starts an agent with `secure = false`: plain HTTP, and no ACLs unless `config` has them. scenes/default-agent.ts has the defaults. */
  static async startInsecure(
    datacenter: string,
    config: Record<string, unknown> = {},
    morePorts: object = {},
    program = cliPath,
  ): Promise<ClusterProcess> {
    const directory = temporaryDirectory(datacenter)
    const [http, dns, grpcTls, server, ...sidecars] = (await freePorts(4 + sidecarPorts)) as [number, number, number, number, ...number[]]
    await writeFile(
      join(directory, 'agent.json'),
      JSON.stringify({
        secure: false,
        datacenter,
        node_name: `${datacenter}-1`,
        data_dir: join(directory, 'data'),
        bind_addr: '127.0.0.1',
        ports: { http, dns, grpc_tls: grpcTls, server, sidecar_min_port: sidecars[0], sidecar_max_port: sidecars.at(-1), ...morePorts },
        ...config,
      }),
    )
    const cluster = new ClusterProcess(datacenter, directory, { http, dns, grpcTls, server }, program)
    await cluster.ready()
    return cluster
  }

  #spawnAgent(): Running {
    return start(process.execPath, [this.#program, 'agent', '--config-file', this.#configPath])
  }

  async ready(): Promise<void> {
    const roots = () => call(this.ports.http, '/v1/agent/connect/ca/roots')
    await serves(`agent of ${this.datacenter}`, this.agent, async () => (await roots()).status === 200)
  }

  /** Kills the agent with SIGKILL. */
  async killAgent(): Promise<void> {
    await this.agent.stop('SIGKILL')
  }

  async restartAgent(): Promise<void> {
    await this.agent.stop()
    this.agent = this.#spawnAgent()
    await this.ready()
  }

  /** Calls the agent's API. Fails for an unexpected status, unless `any` is set. */
  async api(method: string, path: string, body?: unknown, any = false): Promise<Answer> {
    const answer = await call(this.ports.http, path, { method, body })
    if (!any && answer.status >= 300) throw new Error(`${this.datacenter}: ${method} ${path} -> ${answer.status} ${answer.text}`)
    return answer
  }

  /** Runs a command for this cluster. */
  cli(...args: string[]): Promise<Outcome> {
    return runCommand(args, { ISTHMUS_HTTP_ADDR: `127.0.0.1:${this.ports.http}` }, this.#program)
  }

  /** Starts `isthmus sidecar` or `gateway`; resolves when its admin server reports ready. */
  async proxy(name: string, command: 'sidecar' | 'gateway', ...args: string[]): Promise<Running> {
    const [admin] = (await freePorts(1)) as [number]
    const own = ['--admin', `127.0.0.1:${admin}`, '--pid-file', this.#pidFile(name)]
    const running = start(process.execPath, [this.#program, command, ...own, ...args], {
      ISTHMUS_HTTP_ADDR: `127.0.0.1:${this.ports.http}`,
      // Proxies keep their certificate there if the agent is not a server.
      XDG_CACHE_HOME: join(this.directory, 'cache'),
    })
    this.proxies.set(name, running)
    this.#adminPorts.set(name, admin)
    await serves(`${command} ${name}`, running, async () => (await call(admin, '/ready')).status === 200)
    return running
  }

  /** The admin port of a proxy started by `proxy`. */
  adminPort(name: string): number {
    return this.#adminPorts.get(name)!
  }

  /** The process that currently serves as this proxy. */
  pid(name: string): number {
    return Number(readFileSync(this.#pidFile(name), 'utf8'))
  }

  /** Restarts a proxy with SIGUSR2. Resolves when its successor is ready, with the time that took. */
  async restartProxy(name: string): Promise<number> {
    const before = this.pid(name)
    const beganMs = performance.now()
    process.kill(before, 'SIGUSR2')
    await until(`${name} has a successor`, () => Promise.resolve(this.pid(name) !== before), startMs, 5).catch((error: Error) => {
      throw new Error(`${error.message}: ${this.proxies.get(name)!.log().slice(-2000)}`)
    })
    this.#successors.add(this.pid(name))
    return performance.now() - beganMs
  }

  #pidFile(name: string): string {
    return join(this.directory, `${name}.pid`)
  }

  async stop(): Promise<void> {
    await Promise.all([...this.proxies.values(), this.agent].map(each => each.stop()))
    await Promise.all([...this.#successors].map(endProcess))
  }
}

/** Also false for a zombie. */
export function isAlive(pid: number): boolean {
  try {
    process.kill(pid, 0)
    return !/^\d+ \(.*\) Z/.test(readFileSync(`/proc/${pid}/stat`, 'utf8'))
  } catch (error) {
    // Without /proc, the result of the signal decides.
    return (error as NodeJS.ErrnoException).code === 'ENOENT' && needsProc() !== false
  }
}

/** Ends a process that is not our child: with SIGTERM, then SIGKILL. */
async function endProcess(pid: number): Promise<void> {
  for (const [signal, waitMs] of [
    ['SIGTERM', 1000],
    ['SIGTERM', 1000],
    ['SIGKILL', 5000],
  ] as const) {
    if (!isAlive(pid)) return
    process.kill(pid, signal)
    await until(`${pid} ended`, () => Promise.resolve(!isAlive(pid)), waitMs, 10).catch(() => undefined)
  }
}
