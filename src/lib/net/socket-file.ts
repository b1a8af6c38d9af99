/**
 * Prepares the path of a unix socket for a bind. A file that a killed process left behind would make every bind fail: only sockets are
 * removed, and only if no process answers on them.
 */
import { lstatSync, unlinkSync } from 'node:fs'
import { connect } from 'node:net'

/** The size of `sun_path`, less its final zero. */
export const maxSocketPathBytes = process.platform === 'linux' ? 107 : 103

export function fitsSocketPath(path: string): boolean {
  return Buffer.byteLength(path) <= maxSocketPathBytes
}

/**
 * Options for a synchronous `stat` of what may be a socket or a pipe. Without `bigint`, Node keeps the result of the last `stat` in a
 * shared array, and `realpathSync` stops following links while that array describes a socket or a pipe. An app in the same process would
 * then not find modules that pnpm has linked.
 */
export const unsharedStats = { bigint: true } as const

/** Removes the file if it exists. `rmSync` is avoided because it calls `stat` without `bigint` (see `unsharedStats`). */
export function removeSocketFile(path: string): void {
  try {
    unlinkSync(path)
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error
  }
}

/** Removes a stale socket file at this path. Returns false if another process listens there, or if that cannot be ruled out. */
export function clearSocketFile(path: string): Promise<boolean> {
  return new Promise(resolve => {
    if (!lstatSync(path, { ...unsharedStats, throwIfNoEntry: false })?.isSocket()) return resolve(true)
    const probe = connect(path)
    probe.once('connect', () => {
      probe.destroy()
      resolve(false)
    })
    probe.once('error', ({ code }: NodeJS.ErrnoException) => {
      // Any other error (no permission, a full queue) does not tell whether a process listens.
      if (code !== 'ECONNREFUSED' && code !== 'ENOENT') return resolve(false)
      removeSocketFile(path)
      resolve(true)
    })
  })
}
