/**
 * Runs a CommonJS bundle with V8's code cache, and writes that cache after the first run. A cache is executable code, and V8 checks little
 * more than its version. So a cache is loaded only if it belongs to this user or to the bundle's owner, no other user may write it, and its
 * checksum matches the bundle.
 */
import {
  closeSync,
  constants,
  existsSync,
  fstatSync,
  lstatSync,
  mkdirSync,
  openSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
  type Stats,
} from 'node:fs'
import { createRequire } from 'node:module'
import { dirname, join } from 'node:path'
import { Script } from 'node:vm'
import { crc32 } from 'node:zlib'
import { readyChannel } from '../lib/ready-channel.ts'

/** A long-running process writes its cache after this time, when it has run the functions for start-up and the first requests. */
export const startedMs = 3000
const checksumBytes = 4

/** A bundle consists of one function. Running the file as a script returns that function, and loading it as a module exports it. */
type Bundle = (require: NodeJS.Require, filename: string) => void

/** A folder for caches. The folder and its files must belong to the user ID `owner`. */
interface Folder {
  path: string
  owner: number
  mode: number
}

/**
 * Runs the bundle in `file`, which must contain only ASCII. `use` names the cache, usually after the command: each command needs its own,
 * because a cache holds only the functions that have run.
 */
export function runCached(file: string, use: string): void {
  const require = createRequire(file)
  const user = process.geteuid?.()
  // Skip the cache if source maps are on, because only Node's own loader reads them. Also skip it on Windows, which has no user IDs to
  // compare.
  const isUncached = process.sourceMapsEnabled || process.env['NODE_DISABLE_COMPILE_CACHE'] || user === undefined
  const run = (isUncached ? require(file) : compile(file, use, user).runInThisContext()) as Bundle
  run(require, file)
}

/**
 * Compiles the bundle without running it. This is a separate function so that the source and cache buffers can be garbage-collected while
 * the bundle runs.
 */
function compile(file: string, use: string, user: number): Script {
  const source = readFileSync(file)
  const sourceSum = crc32(source)
  const folders = foldersFor(file, user)
  // The cache's name depends on these settings, because V8 rejects a cache made by another version or with other flags, and because a cache
  // contains the path of its bundle.
  const setting = [file, process.execPath, process.arch, process.env['NODE_OPTIONS'], ...process.execArgv].join('\n')
  const name = `${use}-${process.version}-${crc32(setting).toString(16)}`
  let cachedData: Buffer | undefined
  for (const folder of folders) cachedData ??= readCache(folder, name, sourceSum)
  const script = new Script(source.toString('latin1'), { filename: file, cachedData })
  if (cachedData !== undefined && !script.cachedDataRejected) return script
  const own = folders.filter(({ owner }) => owner === user)
  const wasMissing = cachedData === undefined
  // Another process may have written the cache meanwhile. A supervisor runs less code than its workers, and must not replace theirs.
  const isWritten = (folder: Folder) => wasMissing && readCache(folder, name, sourceSum) !== undefined
  afterStart(isReady => own.some(folder => (!isReady && isWritten(folder)) || writeCache(folder, name, sourceSum, script)))
  return script
}

/** Returns the cache folders in the order in which they are read. A new cache goes to the first one that this user owns and can write. */
function foldersFor(file: string, user: number): Folder[] {
  const { CACHE_DIRECTORY: ofSystemd, TMPDIR: temporary } = process.env
  const beside = { path: join(dirname(file), 'cache'), owner: statSync(file).uid, mode: 0o755 }
  const ofUser = { path: join(ofSystemd?.split(':')[0] || temporary || '/tmp', `isthmus-code-cache-${user}`), owner: user, mode: 0o700 }
  return beside.owner === user ? [beside, ofUser] : [ofUser, beside]
}

function isWrittenOnlyBy(owner: number, stats: Stats): boolean {
  return stats.uid === owner && (stats.mode & 0o022) === 0
}

function isSafe({ path, owner }: Folder): boolean {
  const stats = lstatSync(path, { throwIfNoEntry: false })
  return stats !== undefined && stats.isDirectory() && isWrittenOnlyBy(owner, stats)
}

/** Returns undefined if the cache is missing, unsafe or damaged, or was made for another bundle. */
function readCache(folder: Folder, name: string, sourceSum: number): Buffer | undefined {
  let fd: number | undefined
  try {
    if (!isSafe(folder)) return undefined
    // Check the owner of the open file too, because the folder may have been replaced since its check. O_NONBLOCK keeps a FIFO from blocking
    // the open.
    fd = openSync(join(folder.path, name), constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK)
    if (!isWrittenOnlyBy(folder.owner, fstatSync(fd))) return undefined
    const bytes = readFileSync(fd)
    const data = bytes.subarray(0, -checksumBytes)
    return bytes.readUInt32BE(data.length) === crc32(data, sourceSum) ? data : undefined
  } catch {
    return undefined
  } finally {
    if (fd !== undefined) closeSync(fd)
  }
}

/**
 * Returns false if the folder is unsafe, read-only or full. The file is renamed into place, because other processes may read or write it at
 * the same time.
 */
function writeCache(folder: Folder, name: string, sourceSum: number, script: Script): boolean {
  const partial = join(folder.path, `${name}.${Math.random().toString(36).slice(2)}`)
  let fd: number | undefined
  try {
    // `recursive` keeps an existing folder from being an error. It would also create a missing parent, which the condition prevents.
    if (existsSync(dirname(folder.path))) mkdirSync(folder.path, { mode: folder.mode, recursive: true })
    if (!isSafe(folder)) return false
    fd = openSync(partial, 'wx', folder.mode & 0o666)
    const data = script.createCachedData()
    const checksum = Buffer.alloc(checksumBytes)
    checksum.writeUInt32BE(crc32(data, sourceSum))
    for (const part of [data, checksum]) writeFileSync(fd, part)
    renameSync(partial, join(folder.path, name))
    return true
  } catch {
    if (fd !== undefined) rmSync(partial, { force: true })
    return false
  } finally {
    if (fd !== undefined) closeSync(fd)
  }
}

/**
 * Calls `write` once: after `startedMs`, or earlier if the process exits with code 0. A command that failed has run too little of its code
 * to be worth caching. A proxy writes before it reports that it is ready, because its requests would wait about 100 ms.
 */
function afterStart(write: (isReady: boolean) => void): void {
  let pending: typeof write | undefined = write
  const once = (isReady: boolean) => {
    pending?.(isReady)
    pending = undefined
  }
  process.once('exit', code => code === 0 && once(false))
  readyChannel.subscribe(() => once(true))
  setTimeout(() => once(false), startedMs).unref()
}
