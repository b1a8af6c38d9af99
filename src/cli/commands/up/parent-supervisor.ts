/** The runner in the child that runs the steps of `isthmus up --foreground`. It passes each request to its parent (supervisor-main.ts). */
import { once } from 'node:events'
import { UserError } from '../../../lib/user-error.ts'
import { untilSignal } from '../../process/running.ts'
import { announceSupervisor } from './foreground.ts'
import type { Host, Role } from './host.ts'
import type { Runner } from './runner.ts'
import { type StepsReply, type StepsRequest, stepsVariable } from './steps-channel.ts'
import { demandStopped } from './supervised.ts'
import { UserRunner } from './user-runner.ts'

/** Returns true if this process is the child of a supervisor, and then makes it exit with that supervisor. */
export function followSupervisor(): boolean {
  if (process.env[stepsVariable] === undefined || !process.send) return false
  if (!process.connected) process.exit(1)
  process.once('disconnect', () => process.exit(1))
  process.channel?.unref()
  return true
}

export class ParentSupervisor extends UserRunner implements Runner {
  readonly isSupervisor = true
  readonly hasRoot = process.getuid?.() === 0
  readonly #host: Host
  #running: Role[] = []

  constructor(host: Host) {
    super()
    this.#host = host
  }

  demandSoleControl(): Promise<void> {
    return demandStopped(this.#host)
  }

  async claim(): Promise<void> {
    await this.#ask({ action: 'claim', directory: this.#host.directory })
    this.#host.load()
  }

  /** The parent continues after this process has exited with 0. */
  run(start: (stopped: AbortSignal) => Promise<void>): Promise<void> {
    return untilSignal(stopped => start(stopped).then(() => ({ stop: () => Promise.resolve(), left: Promise.resolve() })))
  }

  install(): void {
    announceSupervisor(this.#host, process.ppid)
  }

  isRunning(role: Role): boolean {
    return this.#running.includes(role)
  }

  restart(role: Role): Promise<void> {
    return this.#ask({ action: 'restart', role })
  }

  beginHotRestart(role: Role): Promise<void> {
    return this.#ask({ action: 'beginHotRestart', role })
  }

  keepNames(isWanted: boolean): Promise<void> {
    return this.#ask({ action: 'keepNames', isWanted })
  }

  stop(): Promise<void> {
    return this.#ask({ action: 'stop' })
  }

  async #ask(request: StepsRequest): Promise<void> {
    process.send!(request)
    const [{ running, error }] = (await once(process, 'message')) as [StepsReply]
    this.#running = running
    if (error !== undefined) throw new UserError(error)
  }
}
