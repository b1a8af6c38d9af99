/** Controls a host whose `isthmus up --foreground` runs in another process, and verifies that a host has stopped. */
import { spawnSync } from 'node:child_process'
import { existsSync, readFileSync, realpathSync, statSync } from 'node:fs'
import { holderOfDataDir, pidOfHolder } from '../../../agent/state/store/data-dir-lock.ts'
import { pidRealm, processIdentity } from '../../../lib/host/process-identity.ts'
import { UserError } from '../../../lib/user-error.ts'
import { connectError, poll } from '../../poll.ts'
import { interruptible } from '../../process/interruption.ts'
import { type ControlReply, type ControlRequest, askControl } from './control-socket.ts'
import { type HostDirectory, type Role, roles } from './host-directory.ts'
import { programDigest, programPath } from './installation.ts'
import type { Runner } from './runner.ts'
import { UserRunner } from './user-runner.ts'

/** The processes of a killed supervisor end within this time. */
const orphansMs = 8000

export abstract class Supervised extends UserRunner implements Runner {
  readonly isSupervisor = false
  readonly run = interruptible
  protected readonly host: HostDirectory
  readonly #keptNames: boolean
  /** True if the supervisor runs in another container, where this process may not reach the agent. */
  isElsewhere = false
  /** Undefined if the supervisor cannot be asked to keep the names. */
  protected supervisorHasRoot: boolean | undefined

  constructor(host: HostDirectory) {
    super()
    this.host = host
    this.#keptNames = host.settings.dns?.isHostWide === true
  }

  get hasRoot(): boolean {
    return this.supervisorHasRoot ?? statSync(this.host.path(this.host.read('supervisor') ? 'supervisor' : 'control')).uid === 0
  }

  /** A supervisor that cannot be asked applies `--dns` only at its start. */
  async keepNames(isWanted: boolean): Promise<void> {
    if (this.supervisorHasRoot !== undefined) await askControl(this.host, { action: 'names', isWanted })
    else if (this.hasRoot && isWanted !== this.#keptNames)
      throw new UserError('The running supervisor cannot change --dns. Run "isthmus down", and then "isthmus up --foreground".')
  }

  async demandSoleControl(): Promise<void> {}

  async claim(): Promise<void> {}

  /** A supervisor starts the program at its own path, so it cannot apply a release that is installed elsewhere. */
  demandSameRelease(): void {
    const path = /.* (\/.*) agent --config-dir /.exec(commandLineOf(verifiedPid(this.host, 'agent') ?? 0))?.[1]
    if (path && (!existsSync(path) || programDigest(realpathSync(path)) !== programDigest(programPath())))
      throw new UserError(
        `This host runs the release at ${path}. To change to this one, run "isthmus down", and then "isthmus up --foreground".`,
      )
  }

  install(): void {}

  abstract isRunning(role: Role): boolean
  abstract restart(role: Role): Promise<void>
  abstract beginHotRestart(role: Role): Promise<void>
  abstract stop(purges?: boolean): Promise<void>
}

/** Returns the supervisor of the host, after waiting for the end of its start. */
export async function supervisorOf(host: HostDirectory): Promise<Supervised | undefined> {
  const state = await askControl(host, { action: 'state' })
  if (state) return state.hasStopped ? undefined : new BySocket(host, state)
  return supervisorPid(host) ? new BySignals(host) : undefined
}

class BySocket extends Supervised {
  #running: Role[]

  constructor(host: HostDirectory, { running, realm, hasRoot }: ControlReply) {
    super(host)
    this.#running = running
    this.supervisorHasRoot = hasRoot
    this.isElsewhere = realm !== pidRealm()
  }

  isRunning(role: Role): boolean {
    return this.#running.includes(role)
  }

  restart(role: Role): Promise<void> {
    return this.#ask({ action: 'restart', role })
  }

  beginHotRestart(role: Role): Promise<void> {
    return this.#ask({ action: 'hot-restart', role })
  }

  async stop(purges = false): Promise<void> {
    await askControl(this.host, { action: 'stop', purges })
  }

  async #ask(request: ControlRequest): Promise<void> {
    const reply = await askControl(this.host, request)
    if (!reply || reply.hasStopped) throw new UserError('"isthmus up --foreground" has stopped meanwhile. Start it again.')
    this.#running = reply.running
  }
}

/** For a supervisor without a control socket, on a file system that has no sockets. */
class BySignals extends Supervised {
  isRunning(role: Role): boolean {
    return verifiedPid(this.host, role) !== undefined
  }

  async restart(role: Role): Promise<void> {
    const former = this.host.pid(role)
    signal(verifiedPid(this.host, role), 'SIGTERM')
    const listens = async () => (await Promise.all(this.host.listeners(role).map(connectError))).every(code => code === undefined)
    if (!(await poll(() => ![0, former].includes(this.host.pid(role)) && listens(), 60_000)))
      throw new UserError(`The ${role} did not start. The output of "isthmus up --foreground" has the cause.`)
  }

  beginHotRestart(role: Role): Promise<void> {
    return Promise.resolve(signal(verifiedPid(this.host, role), 'SIGUSR2'))
  }

  async stop(purges = false): Promise<void> {
    const { host } = this
    const pid = supervisorPid(host)
    if (purges && pid) host.write('purge', processIdentity(pid), 0o600)
    signal(pid, 'SIGTERM')
    if (!(await poll(() => supervisorPid(host) === undefined))) throw new UserError(`Process ${pid} has not stopped. Kill it.`)
  }
}

function supervisorPid(host: HostDirectory): number | undefined {
  const text = host.read('supervisor')
  const named = Number.parseInt(text)
  // A supervisor that has started on a full disk has only its lock.
  const pid = text === processIdentity(named) ? named : pidOfHolder(host.path('control'))
  return pid && / up .*-foreground\b/.test(commandLineOf(pid)) ? pid : undefined
}

/** Compares the directory that the process names, because a copy of a running host's directory has the original's pid files. */
function verifiedPid(host: HostDirectory, role: Role): number | undefined {
  const pid = host.pid(role)
  const named = / --pid-file (.*)\/pid\b/.exec(commandLineOf(pid))?.[1] ?? ''
  return existsSync(named) && realpathSync(named) === realpathSync(host.path(role)) ? pid : undefined
}

/** Returns the empty string if it is unknown, so that a process which has only inherited a pid gets no signal. */
function commandLineOf(pid: number): string {
  if (!(pid > 0)) return ''
  if (pidRealm() === '') return spawnSync('ps', ['-ww', '-o', 'args=', '-p', String(pid)], { encoding: 'utf8' }).stdout ?? ''
  try {
    return readFileSync(`/proc/${pid}/cmdline`, 'utf8').replaceAll('\0', ' ')
  } catch {
    return ''
  }
}

export function inUseElsewhere({ directory }: HostDirectory, holder = 'another "isthmus up"'): UserError {
  return new UserError(
    `${directory} is in use by ${holder}, so calls may pass. Run this command as its user and in its container, or stop it first.`,
  )
}

/** Throws if a process of the host runs, also in another container or on another machine. It writes nothing, so it works on a full disk. */
export async function demandStopped(host: HostDirectory): Promise<void> {
  let holder: string | undefined
  const hasEnded = async () => {
    const pid = roles.map(role => verifiedPid(host, role)).find(Boolean)
    holder = pid ? `process ${pid}` : ((await holderOfDataDir(host.path('agent'))) ?? (await holderOfDataDir(host.path('control'))))
    return holder === undefined
  }
  if (!(await poll(hasEnded, orphansMs))) throw inUseElsewhere(host, holder)
}

export function signal(pid: number | undefined, name: NodeJS.Signals): void {
  try {
    if (pid) process.kill(pid, name)
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error
  }
}
