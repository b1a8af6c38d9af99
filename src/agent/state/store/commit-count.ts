/**
 * The file `store-commits` beside the store holds a lower bound of the store's number of commits. It reveals that the store was deleted,
 * emptied, or replaced by an older copy, which the store itself cannot show. The file is written after each commit without a sync, so a
 * power failure can only leave the count too low.
 */
import { closeSync, fstatSync, openSync, readFileSync, writeSync } from 'node:fs'
import { join } from 'node:path'
import { crc32 } from 'node:zlib'
import { replaceFile } from '../../../lib/host/replace-file.ts'

export function commitCountFileOf(dataDir: string): string {
  return join(dataDir, 'store-commits')
}

export class CommitCount {
  readonly path: string
  #file: number | undefined

  constructor(dataDir: string) {
    this.path = commitCountFileOf(dataDir)
  }

  /**
   * Returns undefined without the file, and 0 while the store is being created. A damaged file counts as 1: it still shows that there was a
   * store.
   */
  read(): number | undefined {
    try {
      const text = readFileSync(this.path, 'latin1')
      const commits = Number.parseInt(text, 10)
      return text === textOf(commits) ? commits : 1
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined
      throw error
    }
  }

  /** Replaces the file durably. */
  create(commits: number): void {
    this.close()
    replaceFile(this.path, textOf(commits), 0o600)
  }

  write(commits: number): void {
    writeSync((this.#file ??= openSync(this.path, 'r+')), textOf(commits), 0, 'latin1')
  }

  /** Recreates the file if it is missing or has a different count. Throws if the write fails. */
  repair(commits: number): void {
    if (this.#file !== undefined && fstatSync(this.#file).nlink === 0) this.close()
    if (this.read() !== commits) this.create(commits)
  }

  close(): void {
    if (this.#file !== undefined) closeSync(this.#file)
    this.#file = undefined
  }
}

/** The length is fixed, so that the file can be overwritten in place, also on a full disk. */
function textOf(commits: number): string {
  const digits = String(commits).padStart(15, '0')
  return `${digits} ${crc32(digits).toString(16).padStart(8, '0')}\n`
}
