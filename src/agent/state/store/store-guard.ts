/**
 * Checks the files of the embedded engine around each access. LMDB may use its memory map only while the file is as this process left it,
 * and a write may be acknowledged only if a restart would find it. The guard detects other writers by the size and modification time of the
 * file, and then verifies the file again.
 */
import { runAtOnce } from '../../../lib/time/slices.ts'
import { accessSync, closeSync, constants, existsSync, fstatSync, openSync, statSync, type Stats } from 'node:fs'
import { join } from 'node:path'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import { CommitCount } from './commit-count.ts'
import { Damage } from './damage.ts'
import { isFull } from './data-dir.ts'
import { verifyStoreFile } from './store-file.ts'

const serverRecovery =
  'put back a copy of the data directory, or stop the server and run it once with --restore-snapshot FILE (docs/backup.md#recover-a-damaged-store)'

/** Minimum interval between checks of LMDB's lock file. It holds no data, so it is not worth a system call for each write. */
const lockEveryMs = 50

export class StoreGuard {
  readonly #dir: string
  readonly #path: string
  readonly #lockPath: string
  readonly #recovery: string
  readonly #count: CommitCount
  #file: number | undefined
  #commits = 0
  /** The file as this process left it, or as it was last verified. */
  #known!: Stats
  #knownLock!: Stats
  /** The damage that the last verification found. It is reported until the file changes again. */
  #damage: MeshError | undefined
  #isSuspect = false
  #isDisplaced = false
  /** Monotonic ms at which the lock file was last found intact. */
  #lockSeenMs = -Infinity
  /** True during a commit, when this process itself changes the modification time of the file. */
  #isWriting = false

  /** `recovery` is the advice in error messages about damage. */
  constructor(dir: string, recovery = serverRecovery) {
    this.#dir = dir
    this.#path = join(dir, 'store', 'data.mdb')
    this.#lockPath = join(dir, 'store', 'lock.mdb')
    this.#recovery = recovery
    this.#count = new CommitCount(dir)
  }

  /** Throws `Damage` unless the store is intact and complete, or has never existed. Call it before LMDB opens the file. */
  verifyAtStart(): void {
    const expected = this.#count.read()
    const found = statSync(this.#path, { throwIfNoEntry: false })
    if (!found?.size) {
      // A store may have no commit count, so any existing file shows that there was a store.
      const hasExisted = expected === undefined ? found !== undefined || existsSync(this.#lockPath) : expected > 0
      if (hasExisted) throw new Damage(`data.mdb is ${found ? 'empty' : 'missing'}, although this directory had a store`)
      if (expected === undefined) this.#count.create(0)
      return
    }
    const file = openSync(this.#path, 'r')
    try {
      const commits = runAtOnce(verifyStoreFile(file, { withValues: false }))?.commits ?? 0
      if (commits >= (expected ?? 0)) return
      throw new Damage(
        `data.mdb is an earlier state, with ${commits} of ${expected} commits (to accept the loss of the later ones, remove ${this.#count.path})`,
      )
    } finally {
      closeSync(file)
    }
  }

  /** Call this each time that LMDB has opened the file. */
  opened(commits: number): void {
    this.#file ??= openSync(this.#path, 'r')
    this.#known = fstatSync(this.#file)
    this.#knownLock = statSync(this.#lockPath)
    this.#commits = commits
    this.#keepCount()
  }

  /** Throws unless LMDB may read. A file that was deleted or moved can still be read, so that a backup can save its data. */
  beforeRead(): void {
    this.#explained(() => this.#checkContents(fstatSync(this.#file!)))
  }

  /** Throws unless a commit would survive a restart. If it returns, the caller must call `afterWrite` later. */
  beforeWrite(): void {
    this.#explained(() => {
      // Use the descriptor: a lookup by path costs three times as much. `afterWrite` does that lookup, and detects a moved directory.
      const now = fstatSync(this.#file!)
      this.#checkContents(this.#isDisplaced || now.nlink === 0 ? this.#inPlace() : now)
    })
    this.#isWriting = true
  }

  /** `commits` is undefined if nothing was committed. Returns an error if the commit must not be acknowledged. */
  afterWrite(commits: number | undefined): MeshError | undefined {
    this.#commits = commits ?? this.#commits
    try {
      const now = statSync(this.#path, { throwIfNoEntry: false })
      const isInPlace = now !== undefined && isSameFile(now, this.#known)
      this.#checkContents(isInPlace ? now : fstatSync(this.#file!))
      if (!isInPlace) return this.#displaced(now)
      this.#known = now
    } catch (error) {
      return this.explain(error)
    } finally {
      this.#isWriting = false
    }
    try {
      if (commits !== undefined) this.#count.write(commits)
    } catch {
      // Ignore the failure: the count in the file is still a valid lower bound, and `problem()` repairs it.
    }
    return undefined
  }

  /**
   * Throws if reopening the file would fail, or would create a new store. The caller must then leave the file open, so that reads continue.
   */
  beforeReopen(): void {
    this.#explained(() => {
      this.#checkContents(this.#inPlace())
      accessSync(this.#path, constants.W_OK)
      // Only a write reveals a file system that has shut down after an error.
      if (this.#keepCount()) this.#count.write(this.#commits)
    })
  }

  /** Returns why a write would fail now, or undefined. */
  problem(): string | undefined {
    try {
      this.beforeReopen()
    } catch (error) {
      return messageOf(error)
    }
    if (isFull(this.#dir)) return this.cannotWrite('No space left on device').message
    return undefined
  }

  /** Verifies the whole file, to find damage that leaves the modification time unchanged. The caller must hold a read transaction open. */
  *scrub(): Generator<void, void> {
    try {
      yield* verifyStoreFile(this.#file!, { withValues: true })
    } catch {
      // A commit may have written a meta page while it was read, so verify again between two commits before reporting damage.
      this.#isSuspect = true
    }
  }

  /** Whether LMDB can be closed safely. Closing writes to the memory map of its lock file, which must not be truncated. */
  get mayClose(): boolean {
    try {
      return !this.#isLockTruncated()
    } catch {
      return true
    }
  }

  /** Turns a failure into an error for operators. Damage also stops all reads and writes, until the file has changed and passed a verification. */
  explain(error: unknown): MeshError {
    if (error instanceof MeshError) return error
    if (!(error instanceof Damage)) return this.cannotWrite(messageOf(error), error)
    const text = `the store in ${this.#dir} is damaged: ${error.message}; ${this.#recovery}`
    return (this.#damage = new MeshError('unavailable', text, { cause: error }))
  }

  cannotWrite(reason: string, cause?: unknown): MeshError {
    const next = /read-only file system/i.test(reason)
      ? 'check its disk and mount it for writing, and writes resume'
      : isFull(this.#dir)
        ? 'its disk is full: free some space, and writes resume'
        : 'check its disk'
    return new MeshError('unavailable', `the store in ${this.#dir} cannot write: ${reason}; ${next}`, { cause })
  }

  close(): void {
    this.#count.close()
    if (this.#file !== undefined) closeSync(this.#file)
    this.#file = undefined
  }

  #explained(check: () => void): void {
    try {
      check()
    } catch (error) {
      throw this.explain(error)
    }
  }

  #inPlace(): Stats {
    const now = statSync(this.#path, { throwIfNoEntry: false })
    if (!now || !isSameFile(now, this.#known)) throw this.#displaced(now)
    this.#isDisplaced = false
    return now
  }

  #displaced(now: Stats | undefined): MeshError {
    this.#isDisplaced = true
    return new MeshError(
      'unavailable',
      `the store in ${this.#dir} cannot write: data.mdb was ${now ? 'replaced' : 'deleted or moved'} while the agent runs, so a restart would lose what is written; move the original back, or, on a server, save its data before you stop it: isthmus snapshot save FILE`,
    )
  }

  #checkContents(now: Stats): void {
    if (performance.now() - this.#lockSeenMs >= lockEveryMs) {
      if (this.#isLockTruncated())
        throw new MeshError('unavailable', `${this.#lockPath} was truncated while the agent runs; restart the agent`)
      this.#lockSeenMs = performance.now()
    }
    const known = this.#known
    if (this.#isWriting) {
      if (now.size < known.size) throw new Damage(`data.mdb was truncated to ${now.size} of ${known.size} bytes while the agent runs`)
    } else if (this.#isSuspect || now.size !== known.size || now.mtimeMs !== known.mtimeMs) {
      this.#known = now
      this.#isSuspect = false
      this.#damage = undefined
      this.#verifyAgain(now)
    }
    if (this.#damage) throw this.#damage
  }

  #verifyAgain({ size }: Stats): void {
    if (size === 0) throw new Damage('data.mdb was emptied while the agent runs')
    try {
      const commits = runAtOnce(verifyStoreFile(this.#file!, { withValues: true }))?.commits
      if (commits !== this.#commits) throw new Damage('data.mdb was overwritten with other data while the agent runs')
    } catch (error) {
      if (error instanceof Damage) throw error
      // The read error may be transient, so verify again at the next access.
      this.#isSuspect = true
      throw new MeshError('unavailable', `the store in ${this.#dir} cannot be read: ${messageOf(error)}; check its disk`, { cause: error })
    }
  }

  #isLockTruncated(): boolean {
    const now = statSync(this.#lockPath, { throwIfNoEntry: false })
    return now !== undefined && isSameFile(now, this.#knownLock) && now.size < this.#knownLock.size
  }

  /** Returns false if the count cannot be written. The store works without it, and its own writes report a failing disk. */
  #keepCount(): boolean {
    try {
      this.#count.repair(this.#commits)
      return true
    } catch {
      return false
    }
  }
}

/** Whether an error of opening or reading a store reports damage. */
export function isDamage(error: unknown): boolean {
  return error instanceof MeshError && error.cause instanceof Damage
}

function isSameFile(a: Stats, b: Stats): boolean {
  return a.ino === b.ino && a.dev === b.dev
}
