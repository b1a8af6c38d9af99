/** A log file that is rotated by size or age: `isthmus.log` becomes `isthmus-<milliseconds since 1970>.log`. */
import { closeSync, fstatSync, mkdirSync, openSync, readdirSync, renameSync, rmSync } from 'node:fs'
import { basename, dirname, extname, join } from 'node:path'
import { LogOutput, type LogSink } from './log-output.ts'

export interface LogFileOptions {
  /** A file, or a directory with a trailing separator. */
  path: string
  /** 0 for no limit. */
  maxBytes: number
  maxAgeMs: number
  /** Number of rotated files to keep: 0 for all, -1 for none. */
  keep: number
  now?: () => number
}

export class LogFile implements LogSink {
  readonly path: string
  readonly #options: LogFileOptions
  readonly #output = new LogOutput(() => this.#open())
  #descriptor: number | undefined
  #bytes = 0
  #openedMs = 0
  #inode: number | undefined

  constructor(options: LogFileOptions) {
    this.#options = options
    const { path } = options
    const file = /[/\\]$/.test(path) ? join(path, 'isthmus.log') : path
    this.path = extname(file) === '' ? `${file}.log` : file
  }

  /** Opens the file. Throws on failure, so that a program can report it when it starts. */
  open(): void {
    this.#open()
  }

  write(line: string): void {
    const { maxBytes, maxAgeMs } = this.#options
    if (this.#descriptor === undefined) this.#tryOpen()
    const size = Buffer.byteLength(line)
    const isFull = maxBytes > 0 && this.#bytes > 0 && this.#bytes + size > maxBytes
    if (this.#descriptor !== undefined && (isFull || this.#now() - this.#openedMs >= maxAgeMs)) this.#rotate()
    this.#output.write(line)
    this.#bytes += size
  }

  /** Closes the file. The next line opens it again, or a new one if it was moved. */
  close(): void {
    if (this.#descriptor !== undefined) closeSync(this.#descriptor)
    this.#descriptor = undefined
  }

  #open(): number {
    if (this.#descriptor !== undefined) return this.#descriptor
    mkdirSync(dirname(this.path), { recursive: true })
    this.#descriptor = openSync(this.path, 'a', 0o640)
    const { size, ino } = fstatSync(this.#descriptor)
    // The age of a file goes on when it is opened again.
    if (ino !== this.#inode || size === 0) this.#openedMs = this.#now()
    this.#bytes = size
    this.#inode = ino
    return this.#descriptor
  }

  #tryOpen(): void {
    try {
      this.#open()
    } catch {
      // The write fails, too, and counts its line as lost.
    }
  }

  /** If that fails, continue with the present file. */
  #rotate(): void {
    const ending = extname(this.path)
    const stem = this.path.slice(0, -ending.length)
    try {
      renameSync(this.path, `${stem}-${this.#now()}${ending}`)
      this.close()
      this.#removeOld(basename(stem), ending)
    } catch {
      this.#openedMs = this.#now()
    }
  }

  #removeOld(stem: string, ending: string): void {
    const { keep } = this.#options
    if (keep === 0) return
    const directory = dirname(this.path)
    const isAside = (name: string) =>
      name.startsWith(`${stem}-`) && name.endsWith(ending) && /^\d+$/.test(name.slice(stem.length + 1, -ending.length))
    const aside = readdirSync(directory).filter(isAside).sort()
    for (const name of aside.slice(0, Math.max(0, aside.length - Math.max(0, keep)))) rmSync(join(directory, name), { force: true })
  }

  #now(): number {
    return (this.#options.now ?? Date.now)()
  }
}
