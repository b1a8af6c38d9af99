/**
 * Writes files atomically. The content goes to a temporary file in the same directory, which is then renamed, so that the name always leads to a
 * complete file: the new one, or the former one if writing failed.
 */
import {
  closeSync,
  fchmodSync,
  fchownSync,
  fsyncSync,
  ftruncateSync,
  openSync,
  readFileSync,
  realpathSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { open, rename, rm } from 'node:fs/promises'
import { dirname } from 'node:path'

export interface ReplaceOptions {
  /**
   * If true, the file gets `mode` and belongs to this user, even if an existing one differs. By default, an existing file keeps its mode
   * and owner.
   */
  isSecret?: boolean
  /**
   * Sync the file to disk and read it back before the former one is replaced, so that it survives a crash of the machine. Default: true.
   * Syncing blocks the process, so a proxy turns it off.
   */
  durable?: boolean
  /** Called once the content is written to the file `temporary`. The former file stays unless this calls `replace`. */
  commit?: ((replace: () => void, temporary: string) => void) | undefined
}

/**
 * Replaces or creates a file. A link to a file remains a link. A device or pipe, such as `/dev/stdout`, is written to directly. `mode`
 * applies to a new file.
 */
export function replaceFile(
  path: string,
  content: string | Uint8Array,
  mode: number,
  { isSecret = false, durable = true, commit = replace => replace() }: ReplaceOptions = {},
): void {
  const former = statSync(path, { throwIfNoEntry: false })
  if (former && !former.isFile()) {
    try {
      writeFileSync(path, content)
    } catch (error) {
      throw naming(error, path)
    }
    return
  }
  const target = former ? realpathSync(path) : path
  const temporary = `${target}.${process.pid}.new`
  let isReplaced = false
  try {
    writeTemporary(temporary, content, { mode, former: isSecret ? undefined : former, durable })
    if (durable && !readFileSync(temporary).equals(Buffer.from(content)))
      throw new Error(`${temporary} was not stored as written; check the disk`)
    commit(() => {
      renameSync(temporary, target)
      isReplaced = true
    }, temporary)
  } catch (error) {
    throw naming(error, path)
  } finally {
    if (!isReplaced) rmSync(temporary, { force: true })
  }
  if (durable) syncDirectory(dirname(target))
}

/** Replaces or creates a file that only this user may read. It does not block the process. Calls for one file must not overlap. */
export async function replaceSecretFile(path: string, content: string | Uint8Array): Promise<void> {
  const temporary = `${path}.new`
  try {
    await rm(temporary, { force: true })
    const file = await open(temporary, 'wx', 0o600)
    try {
      await file.writeFile(content)
      await file.sync()
    } finally {
      await file.close()
    }
    await rename(temporary, path)
  } catch (error) {
    await rm(temporary, { force: true })
    throw naming(error, path)
  }
}

/** Writes several new files, or none: what was written is removed if one of them exists or cannot be written. */
export function createFiles(files: readonly { path: string; content: string; mode: number }[]): void {
  const made: string[] = []
  try {
    for (const { path, content, mode } of files) {
      const file = openSync(path, 'wx', mode)
      made.push(path)
      try {
        writeFileSync(file, content)
        fsyncSync(file)
      } finally {
        closeSync(file)
      }
    }
  } catch (error) {
    for (const path of made) rmSync(path, { force: true })
    throw naming(error, made.at(-1))
  }
}

/** Writes an existing file in place. That is not atomic, but needs no free space while the text fits into the file's blocks. */
export function overwriteFile(path: string, content: string | Uint8Array): void {
  const file = openSync(path, 'r+')
  try {
    writeFileSync(file, content)
    ftruncateSync(file, Buffer.byteLength(content))
  } finally {
    closeSync(file)
  }
}

/** Adds the path to an error that lacks one. Errors of a write, such as a full disk, know only the file descriptor. */
function naming(error: unknown, path: string | undefined): unknown {
  const failure = error as NodeJS.ErrnoException
  if (failure.syscall === undefined || failure.path !== undefined || path === undefined) return error
  return Object.assign(failure, { path, message: `${failure.message} '${path}'` })
}

function writeTemporary(
  path: string,
  content: string | Uint8Array,
  { mode, former, durable }: { mode: number; former: { mode: number; uid: number; gid: number } | undefined; durable: boolean },
): void {
  // A killed process with the same pid may have left this file behind.
  rmSync(path, { force: true })
  const file = openSync(path, 'wx', mode)
  try {
    if (former) {
      if (former.uid !== process.getuid?.() || former.gid !== process.getgid?.()) keepOwner(file, former)
      // Set the mode after the owner, because a change of owner can reset it.
      fchmodSync(file, former.mode & 0o777)
    }
    writeFileSync(file, content)
    if (durable) fsyncSync(file)
  } finally {
    closeSync(file)
  }
}

function keepOwner(file: number, { uid, gid }: { uid: number; gid: number }): void {
  try {
    fchownSync(file, uid, gid)
  } catch {
    // Only root may change the owner. The file then belongs to the user of this process.
  }
}

/** Makes the rename durable, if the file system supports that. */
function syncDirectory(path: string): void {
  try {
    const directory = openSync(path, 'r')
    try {
      fsyncSync(directory)
    } finally {
      closeSync(directory)
    }
  } catch {
    // The file is complete either way.
  }
}

/** Codes of platforms and file systems that cannot sync a directory, or a file that is open for reading. */
const unsupportedSync = new Set(['EINVAL', 'ENOTSUP', 'EISDIR', 'EPERM'])

/** Makes the present state of a file survive a power cut, also if it is absent. It does not block the process. */
export async function syncFileState(path: string): Promise<void> {
  await syncPath(path)
  // If the directory has been deleted, too, its parent records that.
  let directory = dirname(path)
  while (!(await syncPath(directory)) && directory !== dirname(directory)) directory = dirname(directory)
}

/** Returns false if the path does not exist. */
async function syncPath(path: string): Promise<boolean> {
  try {
    const file = await open(path, 'r')
    await file.sync().finally(() => file.close())
  } catch (error) {
    const { code = '' } = error as NodeJS.ErrnoException
    if (code === 'ENOENT' || code === 'ENOTDIR') return false
    if (!unsupportedSync.has(code)) throw naming(error, path)
  }
  return true
}
