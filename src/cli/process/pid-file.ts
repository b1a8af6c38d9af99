/**
 * Writes and removes the pid file of a service. The file is replaced atomically, and a process removes it only if it contains that
 * process's own ID. Only a regular file is replaced, never a device or a directory; a symbolic link to a file stays a link.
 */
import { existsSync, readFileSync, rmSync, realpathSync, statSync } from 'node:fs'
import { messageOf } from '../../lib/errors.ts'
import { replaceFile } from '../../lib/host/replace-file.ts'
import { UserError } from '../../lib/user-error.ts'

const fileMode = 0o644

export class PidFile {
  readonly #path: string | undefined
  /** The file's content before this process wrote it. */
  #former: string | undefined

  constructor(path: string | undefined) {
    this.#path = path
  }

  write(): void {
    if (this.#path === undefined) return
    const target = targetOf(this.#path)
    const own = `${process.pid}\n`
    try {
      const there = existsSync(target) ? readFileSync(target, 'utf8') : undefined
      if (there !== own) this.#former = there
      replaceFile(target, own, fileMode)
    } catch (error) {
      const isFull = ['ENOSPC', 'EDQUOT'].includes((error as NodeJS.ErrnoException).code ?? '')
      const advice = isFull ? 'free some space on that disk' : 'make its directory writable, or choose another --pid-file'
      throw new UserError(`cannot write the pid file: ${messageOf(error)}; ${advice}`)
    }
  }

  remove(): void {
    this.#ifOwn(target => rmSync(target))
  }

  /** Restores the file's former content. Call this after a failed start, because the process with the former ID may still be running. */
  restore(): void {
    this.#ifOwn(target => (this.#former === undefined ? rmSync(target) : replaceFile(target, this.#former, fileMode)))
  }

  #ifOwn(work: (target: string) => void): void {
    if (this.#path === undefined) return
    try {
      if (readFileSync(this.#path, 'utf8').trim() === String(process.pid)) work(targetOf(this.#path))
    } catch {
      // Another process has already removed the file.
    }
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
