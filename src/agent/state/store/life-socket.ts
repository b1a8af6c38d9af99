/**
 * A liveness socket shows processes in other containers whether the holder of a data directory is alive. The holder listens on a unix
 * socket in the directory, and the kernel refuses connections as soon as the holder has exited. This works across pid and network
 * namespaces, but only within one kernel.
 */
import { closeSync, openSync, readdirSync, rmSync, statSync } from 'node:fs'
import { connect, createServer } from 'node:net'
import { join } from 'node:path'

export interface LifeSocket {
  /** Device and inode of the socket file. A process that finds a different file at the path must not conclude anything from it. */
  file: string
  close(): void
}

const namePattern = /^isthmus\.life\.[0-9a-f]{16}$/

function nameOf(nonce: string): string {
  return `isthmus.life.${nonce}`
}

/** Listens on a new liveness socket. Returns undefined if the file system does not support sockets, or without /proc. */
export function openLifeSocket(dir: string, nonce: string): LifeSocket | undefined {
  let fd: number | undefined
  const server = createServer(socket => socket.destroy())
  const close = () => {
    server.close()
    rmSync(join(dir, nameOf(nonce)), { force: true })
    if (fd !== undefined) closeSync(fd)
    fd = undefined
  }
  // Node emits a failed bind only after `listen` has returned. Ignore the event: the check for the socket file below detects the failure
  // synchronously.
  server.on('error', () => {})
  try {
    fd = openSync(dir, 'r')
    server.listen(shortPath(fd, nonce))
    server.unref()
    const file = fileAt(join(dir, nameOf(nonce)))
    if (file !== undefined) return { file, close }
  } catch {
    // Without a socket, other processes rely on the heartbeat of the lock.
  }
  close()
  return undefined
}

/** Returns whether the holder is alive, or undefined if the probe is inconclusive. */
export async function probeLifeSocket(dir: string, nonce: string, file: string): Promise<boolean | undefined> {
  if (fileAt(join(dir, nameOf(nonce))) !== file) return undefined
  const fd = openSync(dir, 'r')
  try {
    return await new Promise(resolve => {
      const probe = connect(shortPath(fd, nonce))
      probe.once('connect', () => {
        probe.destroy()
        resolve(true)
      })
      // Any other error (no permission, a full queue) does not tell whether a process listens.
      probe.once('error', ({ code }: NodeJS.ErrnoException) => resolve(code === 'ECONNREFUSED' ? false : undefined))
    })
  } finally {
    closeSync(fd)
  }
}

/** Removes the sockets of killed processes. The caller must hold the lock of the directory. */
export function removeDeadLifeSockets(dir: string, own: string): void {
  for (const name of readdirSync(dir)) if (namePattern.test(name) && name !== nameOf(own)) rmSync(join(dir, name), { force: true })
}

/** Reaches the socket through the directory's descriptor, because the path of a unix socket has at most 107 bytes. */
function shortPath(fd: number, nonce: string): string {
  return `/proc/self/fd/${fd}/${nameOf(nonce)}`
}

function fileAt(path: string): string | undefined {
  const found = statSync(path, { throwIfNoEntry: false, bigint: true })
  return found?.isSocket() ? `${found.dev}:${found.ino}` : undefined
}
