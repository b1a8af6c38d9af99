/**
 * Runs the processes of a host as children of `isthmus up --foreground`, and restarts any that exits. Each has its own process group, which
 * includes the successors of hot restarts, and ends with the supervisor even if that is killed.
 */
import { spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { rmSync } from 'node:fs'
import { resolve } from 'node:path'
import { lockDataDir, type DataDirLock } from '../../../agent/state/store/data-dir-lock.ts'
import { createInterface } from 'node:readline'
import { isatty } from 'node:tty'
import { MeshError } from '../../../lib/errors.ts'
import { isDiskFull } from '../../../lib/host/full-disk.ts'
import { pidRealm, processIdentity } from '../../../lib/host/process-identity.ts'
import { UserError } from '../../../lib/user-error.ts'
import type { CliContext } from '../../context.ts'
import { poll } from '../../poll.ts'
import { untilSignal, type RunningCommand } from '../../process/running.ts'
import { type ControlReply, type ControlRequest, serveControl } from './control-socket.ts'
import { HostDirectory, roles, type Role } from './host-directory.ts'
import { nodePath } from './installation.ts'
import { mallocSettings } from './malloc-settings.ts'
import type { NamesKeeper } from './names/keeper.ts'
import type { Runner } from './runner.ts'
import { demandStopped, inUseElsewhere, signal } from './supervised.ts'
import { UserRunner } from './user-runner.ts'

/** The sidecars stop first, then the gateway, then the agent. Both drains together stay within the 10 s that container engines allow. */
const stopMs = { drain: 4000, gateway: 6000, sidecars: 6000, agent: 3000 }
/** Variables that would lead a child to another agent, or let it speak to the supervisor's service manager. */
const foreignVariable = /^(?:(?:ISTHMUS|CONSUL)_(?:HTTP_|CAPATH|CLIENT_|TLS_|PARTITION)|NOTIFY_SOCKET|LISTEN_)/

/** The names are loaded on demand, because most hosts have none. */
const loadNames = () => import('./names/keeper.ts')
const programOfChildren = () => resolve(process.argv[1]!)

/** Node does not inherit the ignored SIGHUP of nohup, but nohup also takes the output off the terminal. */
export const isDetached = () => !isatty(1) && !isatty(2)

/** Writes the files by which other commands find the supervisor with this pid, and the program that it starts. */
export function announceSupervisor(host: HostDirectory, pid: number): void {
  try {
    host.write('supervisor', processIdentity(pid), 0o644)
    host.write('supervisor.paths', `${nodePath()}\n${programOfChildren()}\n`, 0o644)
  } catch (error) {
    // The lock names that process, too.
    if (!isDiskFull(error)) throw error
  }
}

export class Foreground extends UserRunner implements Runner {
  readonly isSupervisor = true
  readonly hasRoot = process.getuid?.() === 0
  /** Resolves once the children have ended. */
  readonly #left: Promise<void>
  readonly #host: HostDirectory
  readonly #context: CliContext
  readonly #children = new Map<Role, ChildProcess>()
  /** The processes that were asked to exit. */
  readonly #ended = new WeakSet<ChildProcess>()
  readonly #ready = new Set<Role>()
  readonly #node = nodePath()
  readonly #program = programOfChildren()
  #onLeft = () => {}
  #lock: DataDirLock | undefined
  #socket: { close(): void } | undefined
  #names: NamesKeeper | undefined
  #stopping: Promise<void> | undefined
  #purges = false
  /** Other commands wait while this is true. */
  #isStarting = true

  constructor(host: HostDirectory, context: CliContext) {
    super()
    this.#host = host
    this.#context = context
    this.#left = new Promise(onLeft => (this.#onLeft = onLeft))
  }

  demandSoleControl(): Promise<void> {
    return demandStopped(this.#host)
  }

  /** Locks the data directory, and opens the control socket. `stop` releases both. */
  async claim(): Promise<void> {
    const host = this.#host
    host.makeDirectory('control', 0o700)
    this.#lock = await lockDataDir(host.path('control')).catch((error: unknown) => {
      throw error instanceof MeshError && error.code === 'conflict' ? inUseElsewhere(host) : error
    })
    await demandStopped(host)
    host.load()
    for (const role of roles) rmSync(host.path(role, 'pid'), { force: true })
    this.#socket = await serveControl(host, request => this.#answer(request))
  }

  async run(start: (stopped: AbortSignal) => Promise<void>): Promise<void> {
    const supervise = async (stopped: AbortSignal) => {
      stopped.addEventListener('abort', () => void this.stop())
      await start(stopped)
      return this.started()
    }
    await untilSignal(supervise, { isService: isDetached() }).finally(() => this.stop())
  }

  /** Call this after the steps of `up`. Other commands are answered from then on. */
  started(): RunningCommand {
    this.#isStarting = false
    return { stop: () => this.stop(), left: this.#left }
  }

  install(): void {
    announceSupervisor(this.#host, process.pid)
  }

  isRunning(role: Role): boolean {
    return this.#ready.has(role)
  }

  async restart(role: Role): Promise<void> {
    await this.#end(role)
    this.#spawn(role)
    await poll(() => this.isRunning(role) || !this.#children.has(role), 90_000)
    if (!this.isRunning(role)) throw new UserError(`The ${role} did not start. The output of "isthmus up --foreground" has the cause.`)
  }

  beginHotRestart(role: Role): Promise<void> {
    if (this.isRunning(role)) signal(this.#host.pid(role), 'SIGUSR2')
    return Promise.resolve()
  }

  async keepNames(isWanted: boolean): Promise<void> {
    if (isWanted) {
      const { NamesKeeper } = await loadNames()
      if (!this.#stopping) this.#names ??= new NamesKeeper(this.#host.directory, text => this.#context.stderr.write(`${text}\n`))
    } else {
      this.#names?.stop()
      this.#names = undefined
    }
  }

  stop(): Promise<void> {
    return (this.#stopping ??= this.#stop().finally(this.#onLeft))
  }

  async #stop(): Promise<void> {
    const host = this.#host
    // While a connection delays the exit of the sidecars, they still need the gateway for new calls.
    for (const role of roles.toReversed()) await this.#end(role)
    const purges = this.#purges || host.read('purge') === processIdentity(process.pid)
    if (this.#names) {
      this.#names.stop()
      const { endNames } = await loadNames()
      endNames(host.directory, purges ? 'remove' : 'close', text => this.#context.stderr.write(`Warning: ${text}\n`))
    }
    this.#socket?.close()
    if (purges) host.remove()
    if (host.read('supervisor') === processIdentity(process.pid)) rmSync(host.path('supervisor'))
    if (this.#lock && !host.exists) host.remove()
    this.#lock?.release()
  }

  async #answer(request: ControlRequest): Promise<ControlReply> {
    await poll(() => !this.#isStarting || this.#stopping !== undefined, Infinity)
    if (request.action === 'stop') {
      this.#purges ||= request.purges
      await this.stop()
    } else if (request.action === 'restart') await this.restart(request.role)
    else if (request.action === 'hot-restart') await this.beginHotRestart(request.role)
    else if (request.action === 'names') await this.keepNames(request.isWanted)
    await this.#stopping
    return { realm: pidRealm(), running: [...this.#ready], hasStopped: this.#stopping !== undefined, hasRoot: this.hasRoot }
  }

  #spawn(role: Role): void {
    if (this.#stopping || this.#children.has(role)) return
    // Another `isthmus up` may have changed the settings.
    const host = new HostDirectory(this.#host.directory)
    const inherited = Object.entries(this.#context.env).filter(([name]) => !foreignVariable.test(name))
    const env = { ...mallocSettings, ...Object.fromEntries(inherited), ISTHMUS_HTTP_ADDR: host.agentUrl, ISTHMUS_CACERT: host.caFile }
    const args = [...host.arguments(role), '--log-level', 'warn', ...(role === 'agent' ? [] : ['--drain-time', `${stopMs.drain}ms`])]
    const child = spawn(this.#node, [this.#program, ...args], { env, detached: true, stdio: ['ignore', 'pipe', 'pipe', 'ipc'] })
    // The shell's input ends when this process does.
    const guard = spawn('/bin/sh', ['-c', `read -r _; kill -TERM -${child.pid}`], { detached: true, stdio: ['pipe', 'ignore', 'ignore'] })
    for (const each of [child, guard]) each.on('error', error => this.#context.stderr.write(`${error.message}\n`))
    this.#children.set(role, child)
    // The first agent warns that it creates a new cluster with ACLs, which is what `up` is for. Its errors are still shown.
    let isQuiet = role === 'agent' && host.settings.applied === undefined
    createInterface(child.stderr!).on('line', line => {
      if (!(isQuiet && line.startsWith('{"level":"warn"'))) this.#context.stderr.write(`${line}\n`)
    })
    createInterface(child.stdout!).on('line', line => {
      if (role !== 'agent' && !line.startsWith('==> ')) this.#context.stdout.write(`${line}\n`)
    })
    child.on('message', message => {
      if (message !== 'ready') return
      isQuiet = false
      this.#ready.add(role)
    })
    // A successor inherits the output, so `close` follows the exit of the last one.
    child.on('close', () => {
      guard.kill()
      this.#children.delete(role)
      this.#ready.delete(role)
      rmSync(host.path(role, 'pid'), { force: true })
      if (this.#stopping) return
      if (!this.#ended.has(child)) this.#context.stderr.write(`The process of the ${role} has exited.\n`)
      setTimeout(() => this.#spawn(role), 1000).unref()
    })
  }

  async #end(role: Role): Promise<void> {
    const child = this.#children.get(role)
    if (!child?.pid) return
    this.#ended.add(child)
    const group = -child.pid
    signal(group, 'SIGTERM')
    const timer = setTimeout(() => signal(group, 'SIGKILL'), stopMs[role])
    await once(child, 'close')
    clearTimeout(timer)
  }
}
