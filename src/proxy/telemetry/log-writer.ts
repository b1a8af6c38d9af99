/**
 * Writes the lines of an access log in batches, without ever making a request wait. Each write ends at the end of a line, so several workers
 * can share a destination. Lines that cannot be written are dropped and counted. A file is reopened every second to follow log rotation.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { messageOf } from '../../lib/errors.ts'
import type { FailureLog } from './failure-log.ts'
import type { Tally } from './metrics.ts'
import { openDestination, type LogDestination } from './log-destination.ts'

export const logWriterLimits = { flushMs: 500, retryMs: 50, reopenMs: 1000, batchBytes: 512 * 1024, queueBytes: 4 * 1024 * 1024 } as const

/** Where a writer or an exporter reports what it drops. */
export interface Losses {
  dropped: Tally
  /** Called for each batch that is dropped. */
  onDrop?: () => void
  failures: Pick<FailureLog, 'report'>
}

const LF = 10
const firstBatchBytes = 8 * 1024

export class LogWriter {
  readonly #path: string
  readonly #losses: Losses
  readonly #collect: () => void
  /** The batch that collects new lines. Finished batches wait in `#queue`. */
  #batch: Buffer | undefined
  #length = 0
  /** The batch size starts small and doubles whenever a batch fills, because a shared process has hundreds of logs with little traffic. */
  #batchBytes = firstBatchBytes
  readonly #queue: Buffer[] = []
  /** A batch that was written, for reuse. */
  #spare: Buffer | undefined
  #flushTimer: NodeJS.Timeout | undefined
  #reopenTimer: NodeJS.Timeout | undefined
  #destination: LogDestination | undefined
  #writing: Promise<void> | undefined
  /** True if the last write stopped in the middle of a line. */
  #isCut = false
  #closed = false

  /**
   * `collect` is called before each flush. An owner that holds lines back must call `scheduleFlush`, and `write` the lines in `collect`.
   */
  constructor(path: string, losses: Losses, collect = () => {}) {
    this.#collect = collect
    this.#path = path
    this.#losses = losses
    // Opens the destination now, so that a wrong path is reported before the first request.
    this.#enqueue(Buffer.alloc(0))
  }

  /** Queues a copy of the line, so the caller may reuse its buffer. */
  write(line: Uint8Array): void {
    if (this.#length + line.length > this.#batchBytes) {
      this.#endBatch()
      this.#batchBytes = Math.min(2 * this.#batchBytes, logWriterLimits.batchBytes)
    }
    const batchBytes = this.#batchBytes
    if (line.length > batchBytes) return this.#enqueue(Buffer.from(new Uint8Array(line).buffer))
    if (this.#batch === undefined) {
      this.#batch = this.#spare?.length === batchBytes ? this.#spare : Buffer.allocUnsafeSlow(batchBytes)
      this.#spare = undefined
    }
    this.#batch.set(line, this.#length)
    this.#length += line.length
    this.scheduleFlush()
  }

  scheduleFlush(): void {
    this.#flushTimer ??= this.#flushLater()
  }

  /** Writes the queued lines, and waits at most `limitMs` for that. */
  async flush(limitMs: number): Promise<void> {
    this.#collect()
    clearTimeout(this.#flushTimer)
    this.#flushTimer = undefined
    this.#endBatch()
    const waited = new AbortController()
    await Promise.race([this.#writing, delay(limitMs, undefined, waited)])
    waited.abort()
  }

  async close(limitMs: number): Promise<void> {
    await this.flush(limitMs)
    this.#closed = true
    this.#release()
  }

  #flushLater(): NodeJS.Timeout {
    return setTimeout(() => {
      this.#collect()
      // While a write is in progress, keep filling the current batch.
      this.#flushTimer = this.#writing && this.#flushLater()
      if (this.#writing === undefined) this.#endBatch()
    }, logWriterLimits.flushMs).unref()
  }

  #endBatch(): void {
    if (this.#length === 0) return
    this.#enqueue(this.#batch!.subarray(0, this.#length))
    this.#batch = undefined
    this.#length = 0
  }

  #enqueue(bytes: Buffer): void {
    if (this.#queue.reduce((sum, each) => sum + each.length, bytes.length) > logWriterLimits.queueBytes)
      return this.#drop(bytes, 'its reader or disk is too slow')
    this.#queue.push(bytes)
    this.#writing ??= this.#writeQueue()
  }

  async #writeQueue(): Promise<void> {
    for (let bytes = this.#queue.shift(); bytes !== undefined; bytes = this.#queue.shift()) {
      await this.#writeBatch(bytes)
      if (bytes.buffer.byteLength === this.#batchBytes) this.#spare = Buffer.from(bytes.buffer)
    }
    this.#writing = undefined
    if (this.#closed) this.#release()
  }

  async #writeBatch(bytes: Buffer): Promise<void> {
    let at = 0
    let waitMs = 0
    do {
      if (this.#closed) return this.#drop(bytes.subarray(at), 'it was closed before they were flushed')
      try {
        const destination = this.#destination ?? (await this.#open())
        if (this.#isCut) this.#isCut = (await destination.write(Buffer.of(LF))) === 0
        else if (at < bytes.length) at += await destination.write(bytes.subarray(at, pieceEnd(bytes, at, destination.atomicBytes)))
        waitMs = 0
      } catch (error) {
        if ((error as NodeJS.ErrnoException).code !== 'EAGAIN') {
          this.#isCut ||= at > 0 && bytes[at - 1] !== LF
          this.#release()
          return this.#drop(bytes.subarray(at), messageOf(error))
        }
        waitMs = Math.min(2 * waitMs + 1, logWriterLimits.retryMs)
        await delay(waitMs, undefined, { ref: false })
      }
    } while (at < bytes.length)
  }

  async #open(): Promise<LogDestination> {
    const destination = (this.#destination = await openDestination(this.#path))
    if (destination.isRotated) this.#reopenTimer = setTimeout(() => this.#release(), logWriterLimits.reopenMs).unref()
    return destination
  }

  /** Closes the destination. A write in progress finishes first. */
  #release(): void {
    clearTimeout(this.#reopenTimer)
    this.#destination?.close().catch(() => {})
    this.#destination = undefined
  }

  #drop(bytes: Buffer, why: string): void {
    const { dropped, failures, onDrop } = this.#losses
    onDrop?.()
    for (let at = bytes.indexOf(LF); at >= 0; at = bytes.indexOf(LF, at + 1)) dropped.count += 1
    failures.report('warn', '', `dropping lines of the access log ${this.#path}: ${why}`)
  }
}

/** The end of the last whole line within `maxBytes`, or of the first line if that is longer. */
function pieceEnd(bytes: Buffer, at: number, maxBytes: number): number {
  if (bytes.length - at <= maxBytes) return bytes.length
  const end = bytes.lastIndexOf(LF, at + maxBytes - 1) + 1
  return end > at ? end : bytes.indexOf(LF, at) + 1 || bytes.length
}
