/** A process of isthmus that faults can stop and start again. It appends to one log file across its restarts. */
import { spawn, type ChildProcess } from 'node:child_process'
import { closeSync, openSync } from 'node:fs'
import { join } from 'node:path'
import { cliPath } from '../support/processes.ts'
import { directory, note, violation } from './journal.ts'

const preload = new URL('long-uptime.js', import.meta.url).href

export class Supervised {
  readonly name: string
  /** Set while a fault or an operation controls the process. Faults leave it alone then. */
  isReserved = false
  /** Set while it is right for the process to exit, as after a failed enrolment. */
  mayExit = false
  readonly args: string[]
  readonly #options: { cwd: string; env: NodeJS.ProcessEnv }
  #child: ChildProcess | undefined
  #exited: Promise<void> = Promise.resolve()
  #isStopping = false

  constructor(name: string, args: string[], options: { cwd: string; env: NodeJS.ProcessEnv }) {
    this.name = name
    this.args = args
    this.#options = options
    this.start()
  }

  get pid(): number | undefined {
    return this.#child?.pid
  }

  get isRunning(): boolean {
    return this.#child !== undefined
  }

  /** Does nothing if the process runs. */
  start(): void {
    if (this.#child) return
    const log = openSync(join(directory, `${this.name}.log`), 'a')
    const child = spawn(process.execPath, ['--import', preload, cliPath, ...this.args], { ...this.#options, stdio: ['ignore', log, log] })
    closeSync(log)
    this.#child = child
    this.#isStopping = false
    this.#exited = new Promise(resolve => {
      child.once('exit', (code, signal) => {
        this.#child = undefined
        note(`${this.name} exited with ${code ?? signal}`)
        if (!this.#isStopping && (signal || !this.mayExit)) violation('a process ended by itself', `${this.name} with ${code ?? signal}`)
        resolve()
      })
    })
  }

  signal(signal: 'SIGSTOP' | 'SIGCONT'): void {
    this.#child?.kill(signal)
  }

  stop(signal: 'SIGTERM' | 'SIGKILL'): Promise<void> {
    this.#isStopping = true
    this.#child?.kill(signal)
    return this.#exited
  }
}
