/**
 * Runs the processes of a host as children of `isthmus up --foreground`, and restarts any that exits. Each has its own process group, which
 * includes the successors of hot restarts, and ends with the supervisor even if that is killed.
 */
import { spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { rmSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { pidRealm, processExists, startOfProcess } from '../../../lib/host/process-identity.ts'
import { UserError } from '../../../lib/user-error.ts'
import type { CliContext } from '../../context.ts'
import { connectError, poll } from '../../poll.ts'
import { programPath } from './converge.ts'
import { Host, roles, type Role, type Runner } from './host.ts'

/** The proxies stop first, then the agent. Together they stay within the 10 s that container engines allow. */
const stopMs = { drain: 4000, gateway: 6000, sidecars: 6000, agent: 3000 }
/** Variables that would lead a child to another agent, or let it speak to the supervisor's service manager. */
const foreignVariable = /^(?:(?:ISTHMUS|CONSUL)_(?:HTTP_|CAPATH|CLIENT_|TLS_|PARTITION)|NOTIFY_SOCKET|LISTEN_)/

const identityOf = (pid: number) => `${pid} ${startOfProcess(pid)} ${pidRealm()}`

/** Returns the pid of the `up --foreground` that runs the host, if there is one. */
export function supervisorOf(host: Host): number | undefined {
  const text = host.read('supervisor')
  const pid = Number.parseInt(text)
  return pid > 0 && text === identityOf(pid) && processExists(pid) ? pid : undefined
}

/** Controls the children of a supervisor in another process. */
export class Supervised implements Runner {
  protected readonly host: Host

  constructor(host: Host) {
    this.host = host
  }

  definition(): string {
    return ''
  }

  install(): void {}

  uninstall(): void {}

  isRunning(role: Role): boolean {
    return supervisorOf(this.host) !== undefined && this.host.pid(role) > 0
  }

  async restart(role: Role): Promise<void> {
    const former = this.host.pid(role)
    signal(former, 'SIGTERM')
    const listens = async () => (await Promise.all(this.host.listeners(role).map(connectError))).every(code => code === undefined)
    if (!(await poll(() => ![0, former].includes(this.host.pid(role)) && listens(), 60_000)))
      throw new UserError(`The ${role} did not start. The output of "isthmus up --foreground" has the cause.`)
  }

  beginHotRestart(role: Role): void {
    signal(this.host.pid(role), 'SIGUSR2')
  }

  async stop(): Promise<void> {
    const pid = supervisorOf(this.host)
    signal(pid, 'SIGTERM')
    if (!(await poll(() => supervisorOf(this.host) === undefined))) throw new UserError(`Process ${pid} has not stopped. Kill it.`)
  }
}

export class Foreground extends Supervised {
  readonly #context: CliContext
  readonly #children = new Map<Role, ChildProcess>()
  #stopping: Promise<void> | undefined

  constructor(host: Host, context: CliContext) {
    super(host)
    this.#context = context
  }

  override install(): void {
    for (const role of roles) rmSync(this.host.path(role, 'pid'), { force: true })
    this.host.write('supervisor', identityOf(process.pid), 0o644)
  }

  override isRunning(role: Role): boolean {
    return this.#children.has(role)
  }

  override async restart(role: Role): Promise<void> {
    let isReady = false
    this.#spawn(role, () => (isReady = true))
    await poll(() => isReady || !this.isRunning(role), 90_000)
    if (!isReady) throw new UserError(`The ${role} did not start. The lines above have the cause.`)
  }

  override stop(): Promise<void> {
    return (this.#stopping ??= Promise.all([this.#end('gateway'), this.#end('sidecars')])
      .then(() => this.#end('agent'))
      .then(() => {
        if (this.host.read('purge') === identityOf(process.pid)) this.host.remove()
        rmSync(this.host.path('supervisor'), { force: true })
      }))
  }

  #spawn(role: Role, onReady = () => {}): void {
    if (this.#stopping) return
    // Another `isthmus up` may have changed the settings.
    const host = new Host(this.host.directory)
    const inherited = Object.entries(this.#context.env).filter(([name]) => !foreignVariable.test(name))
    const env = { ...Object.fromEntries(inherited), ISTHMUS_HTTP_ADDR: host.agentUrl, ISTHMUS_CACERT: host.caFile }
    const args = [...host.arguments(role), '--log-level', 'warn', ...(role === 'agent' ? [] : ['--drain-time', `${stopMs.drain}ms`])]
    const child = spawn(process.execPath, [programPath(), ...args], { env, detached: true, stdio: ['ignore', 'pipe', 'pipe'] })
    // The shell's input ends when this process does.
    const guard = spawn('/bin/sh', ['-c', `read -r _; kill -TERM -${child.pid}`], { detached: true, stdio: ['pipe', 'ignore', 'ignore'] })
    for (const each of [child, guard]) each.on('error', error => this.#context.stderr.write(`${error.message}\n`))
    this.#children.set(role, child)
    // The first agent warns that it creates a new cluster with ACLs, which is what `up` is for. Its errors are still shown.
    let isQuiet = role === 'agent' && host.settings.applied === undefined
    createInterface(child.stderr).on('line', line => {
      if (!(isQuiet && line.startsWith('{"level":"warn"'))) this.#context.stderr.write(`${line}\n`)
    })
    createInterface(child.stdout).on('line', line => {
      if (line.startsWith('==> ')) {
        isQuiet = false
        onReady()
      } else if (role !== 'agent') this.#context.stdout.write(`${line}\n`)
    })
    // A successor inherits the output, so `close` follows the exit of the last one.
    child.on('close', () => {
      guard.kill()
      this.#children.delete(role)
      rmSync(host.path(role, 'pid'), { force: true })
      if (this.#stopping) return
      this.#context.stderr.write(`The process of the ${role} has exited.\n`)
      setTimeout(() => this.#spawn(role), 1000).unref()
    })
  }

  async #end(role: Role): Promise<void> {
    const child = this.#children.get(role)
    if (!child?.pid) return
    const group = -child.pid
    signal(group, 'SIGTERM')
    const timer = setTimeout(() => signal(group, 'SIGKILL'), stopMs[role])
    await once(child, 'close')
    clearTimeout(timer)
  }
}

function signal(pid: number | undefined, name: NodeJS.Signals): void {
  try {
    if (pid) process.kill(pid, name)
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error
  }
}
