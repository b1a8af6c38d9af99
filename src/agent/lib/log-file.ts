/** A log file that is rotated by size or age: `isthmus.log` becomes `isthmus-<milliseconds since 1970>.log`. */
import { closeSync, fstatSync, mkdirSync, openSync, readdirSync, renameSync, rmSync } from 'node:fs'
import { basename, dirname, extname, join } from 'node:path'
import { LogOutput, type LogSink } from '../../lib/output/log-output.ts'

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
    // Reopening the same file does not reset its age.
    if (ino !== this.#inode || size === 0) this.#openedMs = this.#now()
    this.#bytes = size
    this.#inode = ino
    return this.#descriptor
  }

  #tryOpen(): void {
    try {
      this.#open()
    } catch {
      // Ignore the error: the write that follows fails, too, and counts its line as lost.
    }
  }

  /** Rotates the file. If that fails, logging continues in the current file. */
  #rotate(): void {
    const ending = extname(this.path)
    const stem = this.path.slice(0, -ending.length)
    try {
      // Keep the timestamps increasing even if the clock was set back, or the newest files would be removed first.
      const times = this.#rotatedTimes(basename(stem), ending)
      const time = Math.max(this.#now(), (times.at(-1) ?? 0) + 1)
      renameSync(this.path, `${stem}-${time}${ending}`)
      this.close()
      const { keep } = this.#options
      const old = keep === 0 ? [] : [...times, time].slice(0, Math.max(0, times.length + 1 - Math.max(0, keep)))
      for (const each of old) rmSync(`${stem}-${each}${ending}`, { force: true })
    } catch {
      this.#openedMs = this.#now()
    }
  }

  /** Returns the timestamps in the names of the rotated files, oldest first. */
  #rotatedTimes(stem: string, ending: string): number[] {
    const names = readdirSync(dirname(this.path)).filter(name => name.startsWith(`${stem}-`) && name.endsWith(ending))
    const times = names.map(name => name.slice(stem.length + 1, -ending.length)).filter(text => /^\d+$/.test(text))
    return times.map(Number).sort((a, b) => a - b)
  }

  #now(): number {
    return (this.#options.now ?? Date.now)()
  }
}
