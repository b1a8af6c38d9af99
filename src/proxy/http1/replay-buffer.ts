/**
 * Buffers the body of a request until its response begins, so that the request can be repeated at another endpoint if no app was reached.
 * Holds either everything that was sent or nothing, and at most `replayBytes` unless `keepsLargeBody` asks for more. It holds
 * less while the buffer budget is short.
 */
import type { RequestAttempts } from '../../mesh/balance/request-attempts.ts'
import type { BufferAccount } from '../io/buffer-budget.ts'
import type { ByteStream } from '../io/byte-stream.ts'
import { RetryCopy } from '../io/retry-copy.ts'
import type { Http1Limits } from './limits.ts'
import { GrowingBuffer } from './growing-buffer.ts'

export class ReplayBuffer {
  /** The buffer contains everything that was sent. */
  isWhole = true
  /** The first piece, which usually is the whole body. Later ones are merged, so that a body in single bytes needs no more memory. */
  private first: Buffer | undefined
  private readonly rest = new GrowingBuffer()
  private bytes = 0
  private readonly copy = new RetryCopy()
  private readonly limits: Http1Limits

  constructor(limits: Http1Limits) {
    this.limits = limits
  }

  /** Must be called before each request. */
  begin(): void {
    this.isWhole = true
  }

  get isEmpty(): boolean {
    return this.first === undefined
  }

  /** Buffers a copy of the bytes [from, to), so they may be in the shared read buffer. `length` is the Content-Length, or -1. */
  append(buffer: Buffer, from: number, to: number, length: number, attempts?: RequestAttempts, account?: BufferAccount): void {
    if (!this.isWhole || to === from) return
    this.bytes += to - from
    const fits = this.copy.growTo(this.bytes, account) && Math.max(this.bytes, length) <= this.limits.replayBytes
    if (!fits && attempts?.keepsLargeBody() !== true) this.forget()
    else if (this.first === undefined) this.first = Buffer.from(buffer.subarray(from, to))
    else this.rest.append(buffer, from, to)
  }

  /** Discards the buffer. The request can no longer be repeated. */
  forget(): void {
    this.isWhole = false
    this.bytes = 0
    this.copy.release()
    this.first = undefined
    if (this.rest.length > 0) this.rest.clear()
  }

  /** Writes the buffered body to `stream`. If it returns false, the caller must wait for `drain`. */
  send(stream: ByteStream): boolean {
    const more = this.first === undefined || stream.write(this.first)
    return this.rest.length > 0 ? stream.write(this.rest.bytes()) : more
  }
}
