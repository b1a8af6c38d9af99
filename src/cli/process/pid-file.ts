/**
 * Writes and removes the pid file of a service. The file is replaced atomically, and a process removes it only if it contains that
 * process's own ID. Only a regular file is replaced, never a device or a directory; a symbolic link to a file stays a link. On a full disk
 * the service runs without the file, until there is space.
 */
import { existsSync, readFileSync, rmSync, realpathSync, statSync } from 'node:fs'
import { messageOf } from '../../lib/errors.ts'
import { isDiskFull } from '../../lib/host/full-disk.ts'
import type { Logger } from '../../lib/log.ts'
import { overwriteFile, replaceFile } from '../../lib/host/replace-file.ts'
import { UserError } from '../../lib/user-error.ts'

const fileMode = 0o644
const retryMs = 2000

export class PidFile {
  readonly #path: string | undefined
  readonly #logger: Logger
  /** The file's content before this process wrote it. */
  #former: string | undefined
  #retry: NodeJS.Timeout | undefined

  constructor(path: string | undefined, logger: Logger) {
    this.#path = path
    this.#logger = logger
  }

  write(): void {
    if (this.#path === undefined) return
    const target = targetOf(this.#path)
    const own = `${process.pid}\n`
    try {
      const there = existsSync(target) ? readFileSync(target, 'utf8') : undefined
      if (there !== own) this.#former = there
      put(target, own)
      clearInterval(this.#retry)
    } catch (error) {
      if (isDiskFull(error)) return void (this.#retry ??= this.#writeLater(error))
      throw new UserError(`cannot write the pid file: ${messageOf(error)}; make its directory writable, or choose another --pid-file`)
    }
  }

  remove(): void {
    this.#ifOwn(target => rmSync(target))
  }

  /** Restores the file's former content. Call this after a failed start, because the process with the former ID may still be running. */
  restore(): void {
    this.#ifOwn(target => (this.#former === undefined ? rmSync(target) : put(target, this.#former)))
  }

  #writeLater(error: unknown): NodeJS.Timeout {
    this.#logger.warn({ error: messageOf(error) }, 'the disk is full; the pid file is written once you free some space')
    return setInterval(() => {
      try {
        this.write()
      } catch {
        // A service that runs does not stop for its pid file.
      }
    }, retryMs).unref()
  }

  #ifOwn(work: (target: string) => void): void {
    clearInterval(this.#retry)
    if (this.#path === undefined) return
    try {
      if (readFileSync(this.#path, 'utf8').trim() === String(process.pid)) work(targetOf(this.#path))
    } catch {
      // Another process has already removed the file.
    }
  }
}

/** On a full disk, overwrites an existing file in place, because its ID may soon belong to another process. */
function put(target: string, text: string): void {
  try {
    replaceFile(target, text, fileMode)
  } catch (error) {
    if (!isDiskFull(error) || !existsSync(target)) throw error
    overwriteFile(target, text)
  }
}

/** Resolves links, so that a link to a regular file stays a link. */
function targetOf(path: string): string {
  const there = statSync(path, { throwIfNoEntry: false })
  if (there === undefined) return path
  if (!there.isFile())
    throw new UserError(`the pid file ${path} is not a regular file and was not changed; choose another --pid-file, or none`)
  return realpathSync(path)
}
