/**
 * A buffer for frames that are written together, as one TLS record where they fit. Buffers are pooled and released once the connection
 * has taken their bytes, so an idle session holds none. While no large buffer is free, a batch begins in a small one: thousands of browsers
 * may each get a short response in the same turn.
 */
import { view } from '../../lib/node-internals/read-buffer.ts'

interface Pool {
  readonly bytes: number
  /** Most free buffers kept for reuse. */
  readonly maxFree: number
  readonly free: Batch[]
}

const small: Pool = { bytes: 4 * 1024, maxFree: 512, free: [] }
/** Holds one read of a socket, and is used instead of `large` while memory is scarce. */
const medium: Pool = { bytes: 80 * 1024, maxFree: 32, free: [] }
/** Holds the largest `flushBytes` of any protocol, plus the frames that exceed it in one turn. */
const large: Pool = { bytes: 272 * 1024, maxFree: 32, free: [] }

export class Batch {
  /** Bytes filled. */
  length = 0
  readonly bytes: Buffer
  private readonly memory: ArrayBufferLike
  private readonly pool: Pool

  private constructor(pool: Pool) {
    this.pool = pool
    this.bytes = Buffer.allocUnsafeSlow(pool.bytes)
    this.memory = this.bytes.buffer
  }

  static take(isScarce = false): Batch {
    return (isScarce ? undefined : large.free.pop()) ?? small.free.pop() ?? new Batch(small)
  }

  get room(): number {
    return this.bytes.length - this.length
  }

  get content(): Buffer {
    return view(this.memory, 0, this.length)
  }

  /** Returns a larger batch with the same content, which replaces this one. Returns this one if it may not grow. */
  enlarged(isScarce = false): Batch {
    const pool = isScarce ? medium : large
    if (this.bytes.length >= pool.bytes) return this
    const larger = pool.free.pop() ?? new Batch(pool)
    larger.length = this.bytes.copy(larger.bytes, 0, 0, this.length)
    this.giveBack()
    return larger
  }

  /** Returns the batch to the pool. Call it only once nothing reads from the batch any more. */
  giveBack(): void {
    this.length = 0
    if (this.pool.free.length < this.pool.maxFree) this.pool.free.push(this)
  }
}
