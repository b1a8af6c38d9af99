/**
 * Opens the destination of an access log. The path and the format come from the cluster's configuration, so together they could append any
 * text to any file of this user, such as authorized_keys. The proxy's host therefore decides which directories may hold access logs.
 */
import { constants, write, writeSync } from 'node:fs'
import { open, realpath, type FileHandle } from 'node:fs/promises'
import { basename, dirname, isAbsolute, join, sep } from 'node:path'
import { promisify } from 'node:util'
import { accessLogDirectories, accessLogVariable } from '../../lib/output/access-log-directories.ts'
import { MeshError } from '../../lib/errors.ts'
import { standardStream } from '../../lib/output/standard-streams.ts'

export interface LogDestination {
  /** Writes of up to this size are not mixed with those of other processes. */
  atomicBytes: number
  /** True for a regular file, which log rotation may replace. */
  isRotated: boolean
  /** Returns the number of bytes written. Never blocks the event loop; fails with EAGAIN while a reader is behind. */
  write(bytes: Buffer): number | Promise<number>
  close(): Promise<void>
}

const atomicBytes = { pipe: 4096, socket: 32_768, file: Infinity } as const
const { O_WRONLY, O_APPEND, O_CREAT, O_NOFOLLOW, O_NONBLOCK, O_NOCTTY } = constants
const writeLater = promisify(write)

export async function openDestination(path: string, env: NodeJS.ProcessEnv = process.env): Promise<LogDestination> {
  if (path === '/dev/stdout' || path === '/dev/stderr') return standardDestination(path === '/dev/stdout' ? 1 : 2)
  if (path === '/dev/null') return { atomicBytes: Infinity, isRotated: false, write: bytes => bytes.length, close: async () => {} }
  const flags = O_WRONLY | O_APPEND | O_CREAT | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY
  const linked = () => new MeshError('permission-denied', 'it is a link or a device; name the file itself, or /dev/stdout')
  const file = await open(await allowedPath(path, env), flags, 0o640).catch((error: unknown) => {
    throw (error as NodeJS.ErrnoException).code === 'ELOOP' ? linked() : error
  })
  try {
    const stats = await file.stat()
    if (stats.isFIFO()) return pipe(file)
    if (!stats.isFile() || stats.nlink > 1) throw linked()
  } catch (error) {
    await file.close()
    throw error
  }
  return {
    atomicBytes: atomicBytes.file,
    isRotated: true,
    write: async bytes => (await file.write(bytes)).bytesWritten,
    close: () => file.close(),
  }
}

async function allowedPath(path: string, env: NodeJS.ProcessEnv): Promise<string> {
  if (!isAbsolute(path)) throw new MeshError('invalid', 'write an absolute Path')
  const allowed = await Promise.all(accessLogDirectories(env).map(each => realpath(each).catch(() => each)))
  const real = join(await realpath(dirname(path)), basename(path))
  if (allowed.some(each => real.startsWith(join(each, sep)))) return real
  const places = allowed.join(', ') || 'no directory'
  throw new MeshError(
    'permission-denied',
    `this host allows access logs in ${places}; change Path, or start the proxy with ${accessLogVariable}=DIRECTORY`,
  )
}

function pipe(file: FileHandle): LogDestination {
  return { atomicBytes: atomicBytes.pipe, isRotated: false, write: bytes => writeSync(file.fd, bytes), close: () => file.close() }
}

/** Uses the thread pool only if the stream is a file. A pool write that blocks on a slow reader would keep the process from exiting. */
function standardDestination(descriptor: 1 | 2): LogDestination {
  const stream = standardStream(descriptor)
  return {
    atomicBytes: atomicBytes[stream.kind],
    isRotated: false,
    write: stream.kind === 'file' ? async bytes => (await writeLater(descriptor, bytes)).bytesWritten : bytes => stream.write(bytes),
    close: async () => {},
  }
}
