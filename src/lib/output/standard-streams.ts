/**
 * Writes to standard output and error without blocking the process. Their descriptors are shared with other processes, so they can become
 * blocking at any time: Node makes them blocking when it starts a child process, and when a child process that runs Node exits.
 */
import { constants, fstatSync, openSync, readFileSync, writeSync } from 'node:fs'
import { isatty } from 'node:tty'
import { setBlocking } from '../node-internals/handles.ts'
import { unsharedStats } from '../net/socket-file.ts'

export interface StandardStream {
  /** `pipe` includes terminals, and `file` includes other devices. */
  kind: 'file' | 'socket' | 'pipe'
  /** Returns the number of bytes written. Throws EAGAIN while the reader is behind. */
  write(bytes: Buffer): number
}

const { O_WRONLY, O_NONBLOCK, O_NOCTTY } = constants
const streams = new Map<number, StandardStream>()
let restoresBlocking = true

/**
 * Stops restoring the blocking mode after a write. Call it in processes that share their streams with other processes of one proxy: one of
 * them could restore the mode just before another one writes.
 */
export function leaveStreamsNonBlocking(): void {
  restoresBlocking = false
}

/** Returns the writer for standard output (1) or standard error (2). Throws if the descriptor is closed. */
export function standardStream(descriptor: 1 | 2): StandardStream {
  let stream = streams.get(descriptor)
  if (stream === undefined) streams.set(descriptor, (stream = openStream(descriptor)))
  return stream
}

function openStream(descriptor: 1 | 2): StandardStream {
  const stats = fstatSync(descriptor, unsharedStats)
  const isTerminal = isatty(descriptor)
  const kind = stats.isSocket() ? 'socket' : stats.isFIFO() || isTerminal ? 'pipe' : 'file'
  const own = kind === 'pipe' ? reopen(descriptor) : undefined
  if (own === undefined && kind !== 'file' && !isTerminal && process.platform !== 'win32')
    return { kind, write: bytes => writeShared(descriptor, bytes) }
  return { kind, write: bytes => writeSync(own ?? descriptor, bytes) }
}

/**
 * Opens the stream again, so that its blocking mode is not shared with other processes. Undefined without /proc, and for the pipe or
 * terminal of another user.
 */
function reopen(descriptor: number): number | undefined {
  try {
    return openSync(`/proc/self/fd/${descriptor}`, O_WRONLY | O_NONBLOCK | O_NOCTTY)
  } catch {
    return undefined
  }
}

/** Sets the shared descriptor to non-blocking for this write. Most programs that are not Node fail if it stays so. */
function writeShared(descriptor: 1 | 2, bytes: Buffer): number {
  const restores = restoresBlocking && isBlocking(descriptor)
  const stream = descriptor === 1 ? process.stdout : process.stderr
  setBlocking(stream, false)
  try {
    return writeSync(descriptor, bytes)
  } finally {
    if (restores) setBlocking(stream, true)
  }
}

/** True if the descriptor is in blocking mode, or if the system does not report the mode. */
function isBlocking(descriptor: number): boolean {
  try {
    const flags = /^flags:\s*([0-7]+)/m.exec(readFileSync(`/proc/self/fdinfo/${descriptor}`, 'latin1'))?.[1] ?? '0'
    return (Number.parseInt(flags, 8) & O_NONBLOCK) === 0
  } catch {
    return true
  }
}
