/**
 * Notifies the service manager (systemd, or podman for a container) about the state of the process, as in sd_notify(3). Node cannot open
 * the required unix datagram socket, so another program sends the message: systemd-notify, or perl if systemd-notify is not installed. The
 * unit therefore needs NotifyAccess=all.
 */
import { execFile } from 'node:child_process'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'

type Environment = Record<string, string | undefined>

/** Perl script that sends its argument to `$NOTIFY_SOCKET`. A name that begins with @ is an abstract socket. */
const perlSends =
  'my $to = $ENV{NOTIFY_SOCKET}; $to =~ s/^@/\\0/; socket(my $s, AF_UNIX, SOCK_DGRAM, 0) || die "$!\\n"; send($s, $ARGV[0], 0, sockaddr_un($to)) || die "$!\\n"'

const senders: [program: string, args: (lines: string[]) => string[]][] = [
  ['systemd-notify', lines => lines],
  ['perl', lines => ['-MSocket', '-e', perlSends, lines.join('\n')]],
]
const sendTimeoutMs = 10_000

export class ServiceManager {
  readonly #env: Environment
  readonly #logger: Logger | undefined
  readonly #isSuccessor: boolean
  readonly #watchdogMs: number
  #watchdog: NodeJS.Timeout | undefined
  #sending: Promise<void> = Promise.resolve()
  #disabled: boolean

  /** Set `isSuccessor` if this process was started by a hot restart, and not by the service manager. */
  constructor(env: Environment, options: { logger?: Logger; isSuccessor?: boolean } = {}) {
    this.#env = env
    this.#logger = options.logger
    this.#isSuccessor = options.isSuccessor === true
    this.#disabled = !env['NOTIFY_SOCKET'] || process.platform === 'win32'
    const { WATCHDOG_USEC: every = '', WATCHDOG_PID: meant } = env
    const isMeant = meant === undefined || meant === String(process.pid) || this.#isSuccessor
    this.#watchdogMs = isMeant && /^[1-9]\d{0,15}$/.test(every) ? Number(every) / 1000 : 0
  }

  /** True if there is a service manager to notify. */
  get isNotified(): boolean {
    return !this.#disabled
  }

  /** Reports that the process is ready. A successor also reports itself as the main process. Resolves when the message is sent. */
  ready(status: string): Promise<void> {
    if (this.#watchdogMs > 0 && !this.#disabled && this.#watchdog === undefined) {
      // Notify the watchdog twice per interval, as sd_watchdog_enabled(3) recommends. If the event loop is blocked, no message is sent.
      this.#watchdog = setInterval(() => void this.#notify(['WATCHDOG=1']), this.#watchdogMs / 2)
      this.#watchdog.unref()
    }
    const isMain = this.#isSuccessor ? [`MAINPID=${process.pid}`] : []
    return this.#notify([...isMain, 'READY=1', `STATUS=${status.replace(/\s+/g, ' ')}`])
  }

  /** Reports that a reload or hot restart has begun. Call `ready` when it is done. */
  reloading(): Promise<void> {
    return this.#notify(['RELOADING=1', `MONOTONIC_USEC=${process.hrtime.bigint() / 1000n}`])
  }

  /** Reports that the process is shutting down, and extends the manager's timeout to `withinMs`. */
  stopping(withinMs: number): Promise<void> {
    return this.#notify(['STOPPING=1', `EXTEND_TIMEOUT_USEC=${Math.round(withinMs * 1000)}`])
  }

  /** Stops all notifications. Call this after a hot restart, when the successor sends them. */
  leave(): void {
    this.#disabled = true
    clearInterval(this.#watchdog)
  }

  /** Sends messages one after another. */
  #notify(lines: string[]): Promise<void> {
    if (!this.#disabled) this.#sending = this.#sending.then(() => this.#send(lines))
    return this.#sending
  }

  async #send(lines: string[]): Promise<void> {
    if (this.#disabled) return
    let problem = ''
    for (const [program, args] of senders) {
      const failed = await run(program, args(lines), this.#env)
      if (failed === undefined) return
      problem = `${program}: ${messageOf(failed)}`
      if (failed.code !== 'ENOENT') break
    }
    this.#logger?.warn({ told: lines[0], problem }, 'cannot notify the service manager; install systemd-notify or perl')
  }
}

type Failure = Error & { code?: unknown }

/**
 * Runs a program and resolves with its error, if any. Never rejects, although Node throws some spawn errors instead of passing them to the
 * callback.
 */
function run(program: string, args: string[], env: Environment): Promise<Failure | undefined> {
  const ended = new Promise<Failure | undefined>(resolve => {
    execFile(program, args, { env, timeout: sendTimeoutMs }, error => resolve(error ?? undefined))
  })
  return ended.catch((error: Failure) => error)
}
