/**
 * Starts this program again as a child process that gets the listening sockets: as the successor in a hot restart, or as a worker. The
 * child learns its role from an environment variable, which is valid only together with an IPC channel. This process keeps serving until
 * the successor reports that it is ready; a successor that fails or takes too long is killed.
 */
import { spawn, type ChildProcess } from 'node:child_process'
import { readFileSync } from 'node:fs'
import type { Socket } from 'node:net'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { environmentFor } from '../../proxy/sockets/inherited.ts'
import type { UsageReport } from '../../proxy/sockets/siblings.ts'
import { stopPipeName } from './predecessors.ts'

export type Role = 'first' | 'successor' | 'worker' | 'orphan'

export const successorLimits = {
  readyMs: 30_000,
  /**
   * Time that a successor may take to become ready, per listening socket. For a process with many sidecars, the total exceeds `readyMs` and
   * replaces it.
   */
  readyPerSocketMs: 500,
  /** Time between SIGTERM and SIGKILL for a failed successor. */
  endMs: 5000,
} as const

const roleVariable = 'ISTHMUS_PROCESS'

/**
 * Reads the role of this process and removes it from the environment. An `orphan` is a worker whose supervisor exited while the worker was
 * starting. An orphan must exit: if it ran in the role `first`, it would start workers of its own.
 */
export function takeRole(env: Record<string, string | undefined>, hasParent: boolean): Role {
  const role = env[roleVariable]
  delete env[roleVariable]
  if (role === 'worker') return hasParent ? role : 'orphan'
  return hasParent && role === 'successor' ? role : 'first'
}

/**
 * Runs the same command line again, with the program that is now on disk. With `orphaned`, a shell starts the new process and exits, so
 * that init becomes its parent; the IPC channel stays open.
 */
export function spawnSelf(
  role: 'successor' | 'worker',
  sockets: ReadonlyMap<string, number | 'pipe'>,
  orphaned = false,
  variables: Record<string, string> = {},
): ChildProcess {
  const env = { ...process.env, ...variables, ...environmentFor([...sockets.keys()]), [roleVariable]: role }
  const command = [process.execPath, ...process.execArgv, ...process.argv.slice(1)] as const
  const [program, ...args] = orphaned ? (['/bin/sh', '-c', '"$@" &', 'sh', ...command] as const) : command
  return spawn(program, args, { env, stdio: ['inherit', 'inherit', 'inherit', ...sockets.values(), 'ipc'] })
}

export interface Successor {
  /** Resolves with true once the successor is ready, or with false if it failed. */
  ready: Promise<boolean>
  /** Kills the successor unless it is ready. */
  cancel(): void
  /** Sends quota counters, unless the successor is behind with reading them. */
  sendUsage?: (report: UsageReport) => void
}

/** Init programs of containers, which exit when the program that they started exits. */
const inits = new Set(['tini', 'docker-init', 'dumb-init', 'catatonit'])

/** Returns true if this is the main process of a container. Its exit would stop the container, and so kill a successor. */
export function endsWithContainer(
  pid = process.pid,
  parent = process.ppid,
  readName = () => readFileSync('/proc/1/comm', 'utf8'),
): boolean {
  if (pid === 1) return true
  try {
    return parent === 1 && inits.has(readName().trim())
  } catch {
    return false
  }
}

/**
 * Starts the successor of a hot restart. Set `isManaged` under systemd: the successor is then orphaned, so that it becomes systemd's own
 * child. Only then does systemd wait for the old main process to exit, instead of killing it. `onStop` is called when the successor, or the
 * successor of a later hot restart, is stopped.
 */
export function startSuccessor(
  sockets: ReadonlyMap<string, number>,
  logger: Logger,
  {
    readyMs = Math.max(successorLimits.readyMs, sockets.size * successorLimits.readyPerSocketMs),
    isManaged = false,
    onStop = () => {},
  }: { readyMs?: number; isManaged?: boolean; onStop?: () => void } = {},
): Successor {
  const beganMs = performance.now()
  let child: ChildProcess
  try {
    child = spawnSelf('successor', new Map<string, number | 'pipe'>([[stopPipeName(), 'pipe'], ...sockets]), isManaged)
  } catch (error) {
    // Node throws some spawn errors synchronously, for example if the program file is being written.
    logger.error({ problem: messageOf(error) }, 'hot restart could not start a new process; this process continues')
    return { ready: Promise.resolve(false), cancel: () => undefined }
  }
  // `child.stdio` is missing if this process has run out of file descriptors.
  const stopPipe = child.stdio?.[3] as Socket | undefined
  stopPipe?.on('error', () => {}).unref()
  let pid = isManaged ? undefined : child.pid
  let settle: (problem: string) => void = () => {}
  const ready = new Promise<boolean>(resolve => {
    let over = false
    const timer = setTimeout(() => settle(`it was not ready within ${readyMs} ms`), readyMs)
    settle = problem => {
      if (over) return
      over = true
      clearTimeout(timer)
      const fields = { pid, afterMs: Math.round(performance.now() - beganMs) }
      if (problem === '') logger.info(fields, 'hot restart complete; this process exits once its connections have drained')
      else {
        logger.error({ ...fields, problem }, 'hot restart failed; this process continues')
        if (pid !== undefined) end(pid)
      }
      if (child.connected) child.disconnect()
      if (problem === '') stopPipe?.once('data', onStop)
      else stopPipe?.destroy()
      child.unref()
      resolve(problem === '')
    }
    child.on('message', message => {
      if (typeof message !== 'object' || message === null) return
      if ('started' in message) pid = Number(message.started)
      if ('ready' in message) settle('')
    })
    child.on('error', error => settle(error.message))
    if (isManaged) child.on('disconnect', () => settle('it exited; see its log'))
    else child.on('exit', (code, signal) => settle(`it ended with ${signal ?? `exit code ${code}`}`))
  })
  const sendUsage = (report: UsageReport) => {
    if (stopPipe?.writable && !stopPipe.writableNeedDrain) stopPipe.write(`${JSON.stringify(report)}\n`)
  }
  return { ready, cancel: () => settle('it was cancelled'), sendUsage }
}

/** Sends the process id of a successor to the process that started it. */
export function reportStarted(): void {
  if (process.connected) process.send!({ started: process.pid }, () => undefined)
}

/**
 * Tells the predecessor that this process is ready, so that the predecessor can drain and exit. If this process is not a successor, its
 * parent gets the message that pm2's `wait_ready` expects, and the IPC channel stays open.
 */
export function reportReady(isSuccessor: boolean): void {
  if (!process.connected) return
  if (!isSuccessor) return void process.send!('ready', () => undefined)
  process.send!({ ready: true }, () => {
    if (process.connected) process.disconnect?.()
  })
}

/** Sends SIGTERM, and SIGKILL after 5 s. Polls, because the process may not be our child. */
function end(pid: number): void {
  if (!signal(pid, 'SIGTERM')) return
  const endsMs = performance.now() + successorLimits.endMs
  const look = setInterval(() => {
    const isOver = performance.now() > endsMs
    if (isOver) signal(pid, 'SIGKILL')
    if (isOver || !signal(pid, 0)) clearInterval(look)
  }, 100)
  look.unref()
}

/** Returns false if the process no longer exists. */
function signal(pid: number, name: NodeJS.Signals | 0): boolean {
  try {
    return process.kill(pid, name)
  } catch {
    return false
  }
}
