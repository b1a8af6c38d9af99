/**
 * Locks a data directory, so that only one process uses it. The lock is a file that names its holder. It needs no clean exit: a holder that
 * is dead, or whose pid now belongs to a newer process, is ignored.
 *
 * The pid of a holder in another container cannot be checked, so its liveness socket (life-socket.ts) is probed. For a holder on another
 * machine, the heartbeat decides (the file's modification time). Where the start time of a process is unknown (not Linux), a live pid
 * counts as the holder: an operator can resolve a wrong refusal, but not a corrupted store.
 *
 * Locking needs no free space: a lock that ends is renamed to a spare file, which the next holder fills in place and renames back.
 */
import { randomBytes } from 'node:crypto'
import { existsSync, linkSync, readFileSync, renameSync, rmSync, statSync, utimesSync, writeFileSync } from 'node:fs'
import os from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { isDiskFull } from '../../../lib/host/full-disk.ts'
import { overwriteFile } from '../../../lib/host/replace-file.ts'
import { pidRealm, processExists, startOfProcess } from '../../../lib/host/process-identity.ts'
import { openLifeSocket, probeLifeSocket, removeDeadLifeSockets } from './life-socket.ts'

export interface DataDirLock {
  release(): void
}

interface Holder {
  pid: number
  /** Scope in which the pid is valid: boot and pid namespace; '' without /proc. */
  realm: string
  /** Start tick of the process, to detect reused pids; '' without /proc. */
  start: string
  /** When the lock was taken, in wall-clock ms. Locks from before the last boot are ignored. */
  takenAtMs: number
  /** Distinguishes two locks of one process. */
  nonce: string
  /** Identifies the file of the holder's liveness socket. Undefined if it has none. */
  lifeSocket?: string
}

const attempts = 5
const heartbeatMs = 2000
/** A holder from another boot or pid namespace counts as dead when its heartbeat is older than this. */
const silenceMs = 10_000
/** How long a starting agent waits for the lock's holder to exit, if both are in the same pid namespace. */
const endingMs = 1000

/** Locks `dir`, which must exist. Throws `conflict` while a process (including this one) holds it. */
export async function lockDataDir(dir: string, logger?: Logger): Promise<DataDirLock> {
  const path = join(dir, 'isthmus.lock')
  const spare = `${path}.spare`
  const describe = (_path: string, who: string) =>
    `data directory ${dir} is in use by ${who}; stop it or choose another data_dir (if it is not an isthmus agent, remove ${path})`
  const mine = newHolder()
  const life = openLifeSocket(dir, mine.nonce)
  try {
    const text = JSON.stringify({ ...mine, lifeSocket: life?.file } satisfies Holder)
    for (let attempt = 0; attempt < attempts; attempt++) {
      const step = tryLock(path, text, spare)
      if (step.lock) {
        removeDeadLifeSockets(dir, mine.nonce)
        return { release: () => (step.lock.release(), life?.close()) }
      }
      const { found } = step
      if (found === undefined) continue
      const holder = parse(found)
      if (holder && (await isAliveAnywhere(holder, { dir, path, logger }))) throw conflict(describe, path, holder)
      takeAway(path, found, spare)
    }
    throw conflict(describe, path, undefined)
  } catch (error) {
    life?.close()
    throw error
  }
}

/** Names the other process that holds the lock of `dir`, if there is one. */
export async function holderOfDataDir(dir: string): Promise<string | undefined> {
  const path = join(dir, 'isthmus.lock')
  const holder = parse(read(path) ?? '')
  if (!holder || (isOfThisRealm(holder) && holder.pid === process.pid)) return undefined
  return (await isAliveAnywhere(holder, { dir, path })) ? nameOf(holder) : undefined
}

/** Returns the ID of the process that holds the lock of `dir`, if it runs in this pid namespace. */
export function pidOfHolder(dir: string): number | undefined {
  const holder = parse(read(join(dir, 'isthmus.lock')) ?? '')
  return holder && isOfThisRealm(holder) && isAlive(holder) ? holder.pid : undefined
}

type Describe = (path: string, who: string) => string

/** Takes a short-lived lock, without waiting. `describe` builds the message of the error that is thrown if a process holds the lock. */
export function lockFile(path: string, describe: Describe): DataDirLock {
  const text = JSON.stringify(newHolder())
  for (let attempt = 0; attempt < attempts; attempt++) {
    const { lock, found } = tryLock(path, text)
    if (lock) return lock
    if (found === undefined) continue
    const holder = parse(found)
    if (holder && (isOfThisRealm(holder) ? isAlive(holder) : silenceOf(path) < silenceMs)) throw conflict(describe, path, holder)
    takeAway(path, found)
  }
  throw conflict(describe, path, undefined)
}

function newHolder(): Holder {
  return {
    pid: process.pid,
    realm: pidRealm(),
    start: startOfProcess('self'),
    takenAtMs: Date.now(),
    nonce: randomBytes(8).toString('hex'),
  }
}

/** Returns the new lock, or the contents of the existing lock file. */
function tryLock(
  path: string,
  text: string,
  spare?: string,
): { lock: DataDirLock; found?: undefined } | { lock?: undefined; found: string | undefined } {
  try {
    if (!spare || !lockWithSpare(path, text, spare)) writeFileSync(path, text, { flag: 'wx', mode: 0o600 })
    return { lock: keep(path, text, spare) }
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException
    if (isDiskFull(error))
      throw new MeshError('unavailable', `cannot write ${path}: the disk is full (${code}); free some space`, { cause: error })
    if (code !== 'EEXIST') throw error
    return { found: read(path) }
  }
}

/** Returns false if the lock exists, or if there is no usable spare file. The first rename gives that file to one process only. */
function lockWithSpare(path: string, text: string, spare: string): boolean {
  const own = privateName(path)
  try {
    renameSync(spare, own)
    overwriteFile(own, text)
    moveUnlessExists(own, path)
    return true
  } catch {
    if (existsSync(own)) renameSync(own, spare)
    return false
  }
}

/** Throws EEXIST if `to` exists. */
function moveUnlessExists(from: string, to: string): void {
  try {
    linkSync(from, to)
  } catch (error) {
    if (!isDiskFull(error)) throw error
    // tmpfs counts a link as an inode. The name is free, and without an inode no other process can create it.
    renameSync(from, to)
  }
  rmSync(from, { force: true })
}

function privateName(path: string): string {
  return `${path}.${process.pid}.${randomBytes(4).toString('hex')}`
}

/** Removes a lock file. It becomes the spare file if it has content, and so a block on the disk. */
function retire(path: string, text: string, spare: string | undefined): void {
  try {
    if (spare && text !== '') renameSync(path, spare)
    else rmSync(path, { force: true })
  } catch {
    rmSync(path, { force: true })
  }
}

function conflict(describe: Describe, path: string, holder: Holder | undefined): MeshError {
  return new MeshError('conflict', describe(path, nameOf(holder)))
}

function keep(path: string, text: string, spare: string | undefined): DataDirLock {
  const heartbeat = setInterval(() => {
    try {
      const now = new Date()
      if (read(path) === text) utimesSync(path, now, now)
    } catch {
      // Ignore a failed heartbeat: only processes of another boot or pid namespace check the modification time.
    }
  }, heartbeatMs)
  heartbeat.unref()
  return {
    release() {
      clearInterval(heartbeat)
      if (read(path) === text) retire(path, text, spare)
    },
  }
}

/**
 * Removes a stale lock. Two starting processes may both have found it stale, and one may already hold a new lock. So this renames the file,
 * reads it again, and puts it back if its contents are not the stale ones (`judged`).
 */
function takeAway(path: string, judged: string, spare?: string): void {
  if (read(path) !== judged) return
  const aside = privateName(path)
  try {
    renameSync(path, aside)
  } catch (error) {
    // Another process was faster. Any other failure, such as a read-only file system, is the cause to report.
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return
    throw error
  }
  try {
    if (read(aside) === judged) retire(aside, judged, spare)
    else moveUnlessExists(aside, path)
  } finally {
    rmSync(aside, { force: true })
  }
}

function read(path: string): string | undefined {
  try {
    return readFileSync(path, 'utf8')
  } catch {
    return undefined
  }
}

/** Undefined for an incomplete file: its writer died between creating and filling it. */
function parse(text: string): Holder | undefined {
  try {
    const holder = JSON.parse(text) as Holder
    return Number.isInteger(holder.pid) && holder.pid > 0 ? holder : undefined
  } catch {
    return undefined
  }
}

function isOfThisRealm({ realm }: Holder): boolean {
  return realm === pidRealm()
}

function isAlive(holder: Holder): boolean {
  const bootedAtMs = Date.now() - os.uptime() * 1000
  if (holder.realm === '' && holder.takenAtMs < bootedAtMs - 60_000) return false
  return processExists(holder.pid) && holder.start === startOfProcess(holder.pid)
}

async function isAliveAnywhere(holder: Holder, { dir, path, logger }: { dir: string; path: string; logger?: Logger }): Promise<boolean> {
  if (isOfThisRealm(holder)) return staysAlive(holder, dir)
  // The probe needs a shared kernel, which knows whether the socket is open, so both processes must be of the same boot.
  const isOfThisBoot = holder.realm.split('/')[0] === pidRealm().split('/')[0]
  const answer = isOfThisBoot && holder.lifeSocket !== undefined ? await probeLifeSocket(dir, holder.nonce, holder.lifeSocket) : undefined
  return answer ?? hasHeartbeat(path, logger)
}

/**
 * Waits up to `endingMs` for the holder to exit. A process that was just killed still exists while it exits, and until its parent reaps it.
 */
async function staysAlive(holder: Holder, dir: string): Promise<boolean> {
  const { pid, nonce, lifeSocket } = holder
  const end = performance.now() + endingMs
  while (isAlive(holder)) {
    if (lifeSocket !== undefined && (await probeLifeSocket(dir, nonce, lifeSocket)) === false) return false
    if (pid === process.pid || performance.now() >= end) return true
    await sleep(50)
  }
  return false
}

/** Returns true at the holder's next heartbeat, or false after `silenceMs` without one. */
async function hasHeartbeat(path: string, logger: Logger | undefined): Promise<boolean> {
  const first = modifiedMs(path)
  if (silenceOf(path) >= silenceMs) return false
  logger?.info(
    { path },
    `the data directory was locked by another container or before a reboot; waiting up to ${silenceMs / 1000} s for its heartbeat`,
  )
  const end = performance.now() + silenceMs
  while (performance.now() < end && silenceOf(path) < silenceMs) {
    await sleep(200)
    if (modifiedMs(path) !== first) return modifiedMs(path) !== 0
  }
  return false
}

function modifiedMs(path: string): number {
  return statSync(path, { throwIfNoEntry: false })?.mtimeMs ?? 0
}

function silenceOf(path: string): number {
  return Date.now() - modifiedMs(path)
}

function nameOf(holder: Holder | undefined): string {
  if (holder === undefined) return 'another process'
  if (!isOfThisRealm(holder)) return `process ${holder.pid} of another container or machine`
  return holder.pid === process.pid ? 'this process' : `process ${holder.pid}`
}
