/**
 * Runs a program for a command, optionally through a shell. By default the program gets its own process group and shares this process's
 * standard output. To stop it, the whole group gets SIGTERM, and SIGKILL after 5 s.
 */
import { spawn, type ChildProcess } from 'node:child_process'
import { closeSync, openSync, readdirSync, readFileSync, readSync } from 'node:fs'
import { constants } from 'node:os'
import { delimiter, join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import type { CliContext } from '../context.ts'

export interface ChildOptions {
  /** Whether to run the arguments as a shell command. If false, the first argument is the program and the others are its arguments. */
  shell: boolean
  /** Variables that the program gets in addition to the environment of this process. */
  env: Record<string, string>
  /** The program's standard input: none, the standard input of this process, or the given text. */
  stdin: 'ignore' | 'inherit' | { text: string }
  /** Whether the program gets its own process group (default: true). If false, it stays in this process's group and can read the terminal. */
  ownGroup?: boolean
  /** A file descriptor for the program's standard output and error. By default, the program shares both with this process. */
  output?: number
  /**
   * Additional file descriptors that the program inherits under the same numbers. This process closes its copies, so that a reader sees
   * when the program closes them.
   */
  descriptors?: readonly number[] | undefined
}

/** How the program ended. */
export interface ChildEnd {
  /** The exit code as a shell reports it: 128 plus the signal number after a signal, or 127 if the program could not be started. */
  code: number
  /** Undefined on success, otherwise a description in Go's wording, such as "exit status 1". */
  problem: string | undefined
}

const graceMs = 5000
const groupPollMs = 50
/** How long to wait for zombies in the process group to be reaped. Some init processes reap them every 2 s, and some never do. */
const collectedMs = 3000
/** Windows has no process groups, so only the program itself is stopped there. */
const hasGroups = process.platform !== 'win32'

export class Child {
  readonly #process: ChildProcess
  readonly #hasGroup: boolean
  readonly #isInShell: boolean
  /** Resolves when the program has ended. Processes that it started may still run. */
  readonly exited: Promise<ChildEnd>
  /** Resolves when all processes of the group have ended. */
  readonly ended: Promise<ChildEnd>

  constructor(
    args: readonly string[],
    { shell, env, stdin, ownGroup = true, output, descriptors = [] }: ChildOptions,
    context: CliContext,
  ) {
    const [program, ...rest] = shell ? inShell(args.join(' '), context) : (args as [string, ...string[]])
    const further = Array.from({ length: Math.max(2, ...descriptors) - 2 }, (_, i) => (descriptors.includes(i + 3) ? i + 3 : 'ignore'))
    const child = spawn(program, rest, {
      env: { ...context.env, ...env },
      stdio: [typeof stdin === 'string' ? stdin : 'pipe', output ?? 'inherit', output ?? 'inherit', ...further],
      detached: hasGroups && ownGroup,
    })
    for (const fd of descriptors) closeSync(fd)
    this.#hasGroup = hasGroups && ownGroup
    this.#isInShell = shell
    this.#process = child
    this.exited = new Promise(resolve => {
      child.once('error', error => resolve({ code: 127, problem: startProblem(program, error, context.env['PATH']) }))
      child.once('exit', (code, signal) => resolve(endOf(code, signal)))
    })
    this.ended = this.exited.then(async end => {
      if (ownGroup) await groupEnded(child.pid)
      return end
    })
    if (typeof stdin === 'string') return
    // Ignore write errors, because the program may not read its input. If this process is out of file descriptors, `child.stdin` is
    // missing, and the child's `error` event reports the failure.
    child.stdin?.on('error', () => undefined)
    child.stdin?.end(stdin.text)
  }

  /** The program's process ID, or undefined if it could not be started. */
  get pid(): number | undefined {
    return this.#process.pid
  }

  /** Whether processes remain in the program's group. Read this after the program has exited. Always false without a separate group. */
  get hasLeftProcesses(): boolean {
    return this.#hasGroup && groupRuns(this.pid)
  }

  /**
   * Makes sure that the program, and its group if it has one, gets SIGTERM if this process is killed. A helper shell reads from a pipe that
   * only this process can write, and sends the signal when the pipe closes.
   */
  guard(): void {
    const { pid } = this.#process
    if (!hasGroups || pid === undefined) return
    const script = 'read -r _; kill -TERM "$1"'
    const watcher = spawn('/bin/sh', ['-c', script, 'sh', String(this.#hasGroup ? -pid : pid)], {
      stdio: ['pipe', 'ignore', 'ignore'],
      detached: true,
    })
    watcher.on('error', () => undefined)
    watcher.stdin.on('error', () => undefined)
    watcher.unref()
    void this.exited.then(() => watcher.kill('SIGKILL'))
  }

  /**
   * Forwards a signal to the program only, and lets the program decide whether to signal its own children. SIGINT and SIGQUIT go to the
   * whole process group, as they would from a terminal, because a shell ignores them while it waits for a command. With the `shell` option,
   * all signals go to the whole group.
   */
  forward(signal: NodeJS.Signals): void {
    if (this.#isInShell || signal === 'SIGINT' || signal === 'SIGQUIT') this.kill(signal)
    else this.#process.kill(signal)
  }

  /** Sends the signal to all processes of the group. */
  kill(signal: NodeJS.Signals): void {
    const { pid, exitCode, signalCode } = this.#process
    // Check the child's own state first, because /proc may belong to another PID namespace and not show the program.
    const runs = pid !== undefined && exitCode === null && signalCode === null
    if (!this.#hasGroup) this.#process.kill(signal)
    else if (runs || groupRuns(pid)) signalGroup(pid!, signal)
  }

  async stop(): Promise<void> {
    this.kill('SIGTERM')
    const force = setTimeout(() => this.kill('SIGKILL'), graceMs)
    await this.ended
    clearTimeout(force)
  }
}

function endOf(code: number | null, signal: NodeJS.Signals | null): ChildEnd {
  if (signal !== null) return { code: 128 + constants.signals[signal], problem: `signal: ${signal}` }
  return { code: code ?? 1, problem: code === 0 ? undefined : `exit status ${code}` }
}

function signalGroup(leader: number, signal: NodeJS.Signals | 0): boolean {
  try {
    return process.kill(-leader, signal)
  } catch (error) {
    // The group exists, but belongs to another user.
    return (error as NodeJS.ErrnoException).code === 'EPERM'
  }
}

/** Resolves when the process group is empty, or has contained only zombies for 3 s. */
async function groupEnded(leader: number | undefined): Promise<void> {
  if (!hasGroups || leader === undefined) return
  let endedAtMs: number | undefined
  while (signalGroup(leader, 0)) {
    if (groupRuns(leader)) endedAtMs = undefined
    else if (performance.now() - (endedAtMs ??= performance.now()) > collectedMs) return
    await delay(groupPollMs)
  }
}

/** True if the group has a process that is not a zombie. */
function groupRuns(leader: number | undefined): boolean {
  if (!hasGroups || leader === undefined || !signalGroup(leader, 0)) return false
  if (process.platform !== 'linux') return true
  return readdirSync('/proc').some(name => /^\d+$/.test(name) && runsInGroup(name, leader))
}

function runsInGroup(pid: string, leader: number): boolean {
  try {
    // Fields: `pid (name) state parent group ...`. The name may contain any character.
    const stat = readFileSync(`/proc/${pid}/stat`, 'latin1')
    const [state, , group] = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
    return Number(group) === leader && state !== 'Z' && state !== 'X'
  } catch {
    return false
  }
}

function inShell(script: string, { env }: CliContext): [string, ...string[]] {
  if (process.platform === 'win32') return [env['COMSPEC'] ?? 'cmd', '/C', script]
  return [env['SHELL'] || '/bin/sh', '-c', script]
}

/** Describes why the program could not start. The system also reports ENOENT for an existing script whose interpreter is missing. */
function startProblem(program: string, error: NodeJS.ErrnoException, path = ''): string {
  if (error.code !== 'ENOENT') return error.message
  const isPath = program.includes('/')
  const files = isPath ? [program] : path.split(delimiter).map(directory => join(directory, program))
  const head = files.map(headOf).find(each => each !== undefined)
  const exec = `exec: ${JSON.stringify(program)}`
  if (head === undefined) return `${exec}: ${isPath ? 'no such file or directory' : 'executable file not found in $PATH'}`
  const interpreter = /^#![ \t]*([^ \t\n]+)/.exec(head)?.[1]
  if (interpreter === undefined) return `${exec}: the file exists, but not the loader that it needs; it may be built for another system`
  const advice = interpreter.endsWith('\r') ? '; change the line endings of the file from CRLF to LF' : ''
  return `${exec}: its interpreter ${JSON.stringify(interpreter)} was not found${advice}`
}

/** The first bytes of a file; undefined if it cannot be read. */
function headOf(file: string): string | undefined {
  let descriptor: number | undefined
  try {
    descriptor = openSync(file, 'r')
    const bytes = Buffer.alloc(256)
    return bytes.toString('utf8', 0, readSync(descriptor, bytes))
  } catch {
    return undefined
  } finally {
    if (descriptor !== undefined) closeSync(descriptor)
  }
}
