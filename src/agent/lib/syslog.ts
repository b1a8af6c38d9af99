/**
 * Writes to syslog through the program `logger`, because Node cannot open unix datagram sockets. Each line has its severity. If syslog
 * fails, lines are lost, but the process continues.
 */
import { spawn, spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import type { Socket } from 'node:net'
import type { LogSink } from '../../lib/output/log-output.ts'

/** Severities of RFC 5424. */
const severities = { crit: 2, err: 3, warning: 4, info: 6, debug: 7 } as const
type Severity = keyof typeof severities
const severityOf: Record<string, Severity> = { trace: 'debug', debug: 'debug', warn: 'warning', error: 'err', fatal: 'crit' }
const maxWaitingBytes = 1024 * 1024

export class Syslog implements LogSink {
  readonly #facility: string
  readonly #program: string
  /** Whether `logger` reads the severity from each line, as util-linux's does. The BusyBox and BSD versions need one process per severity. */
  readonly #readsPrefix: boolean
  readonly #inputs = new Map<Severity, Socket>()

  /** Returns undefined if this system has no syslog. `program` is run instead of `logger`. */
  static open(facility: string, program?: string): Syslog | undefined {
    if (program === undefined && !existsSync('/dev/log') && !existsSync('/var/run/syslog')) return undefined
    return new Syslog(facility, program ?? 'logger')
  }

  private constructor(facility: string, program: string) {
    this.#facility = facility.toLowerCase()
    this.#program = program
    this.#readsPrefix = spawnSync(program, ['--prio-prefix'], { stdio: 'ignore', timeout: 2000 }).status === 0
  }

  write(line: string): void {
    const level = /^\{"level":"(\w+)"/.exec(line)?.[1] ?? /\[(\w+)\]/.exec(line)?.[1]?.toLowerCase() ?? 'info'
    const severity = severityOf[level] ?? 'info'
    const input = this.#inputFor(this.#readsPrefix ? 'info' : severity)
    if (input?.writable && input.writableLength <= maxWaitingBytes)
      input.write(this.#readsPrefix ? `<${severities[severity]}>${line}` : line)
  }

  close(): void {
    for (const input of this.#inputs.values()) input.end()
  }

  #inputFor(severity: Severity): Socket | undefined {
    if (!this.#inputs.has(severity)) {
      const args = ['-t', 'isthmus', '-p', `${this.#facility}.${severity}`, ...(this.#readsPrefix ? ['--prio-prefix'] : [])]
      const child = spawn(this.#program, args, { stdio: ['pipe', 'ignore', 'ignore'] }).on('error', () => {})
      // The child exits when its input closes, at the latest with this process, so it must not keep this process alive.
      child.unref()
      // There is no pipe if this process has run out of file descriptors.
      const input = child.stdin as Socket | undefined
      if (input) this.#inputs.set(severity, input.on('error', () => {}).unref())
    }
    return this.#inputs.get(severity)
  }
}
