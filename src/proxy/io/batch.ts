/**
 * A buffer for frames that are written together, as one TLS record where they fit. Buffers are pooled and released once the connection
 * has taken their bytes, so an idle session holds none. While no large buffer is free, a batch begins in a small one: thousands of browsers
 * may each get a short response in the same turn.
 */
import { view } from '../../lib/node-internals/read-buffer.ts'

/** Buffer sizes. `large` is the largest `flushBytes` of any protocol, plus room for the frames that exceed it in one turn. */
const sizes = { small: 4 * 1024, large: 272 * 1024 } as const
/** Most free buffers kept for reuse. */
const maxFree = { small: 512, large: 32 } as const

const freeSmall: Batch[] = []
const freeLarge: Batch[] = []

export class Batch {
  /** Bytes filled. */
  length = 0
  readonly bytes: Buffer
  private readonly memory: ArrayBufferLike

  private constructor(size: number) {
    this.bytes = Buffer.allocUnsafeSlow(size)
    this.memory = this.bytes.buffer
  }

  static take(): Batch {
    return freeLarge.pop() ?? freeSmall.pop() ?? new Batch(sizes.small)
  }

  get room(): number {
    return this.bytes.length - this.length
  }

  get content(): Buffer {
    return view(this.memory, 0, this.length)
  }

  /** Returns a large batch with the same content, which replaces this one. */
  enlarged(): Batch {
    if (this.bytes.length === sizes.large) return this
    const large = freeLarge.pop() ?? new Batch(sizes.large)
    large.length = this.bytes.copy(large.bytes, 0, 0, this.length)
    this.giveBack()
    return large
  }

  /** Returns the batch to the pool. Call it only once nothing reads from the batch any more. */
  giveBack(): void {
    this.length = 0
    if (this.bytes.length === sizes.large) {
      if (freeLarge.length < maxFree.large) freeLarge.push(this)
    } else if (freeSmall.length < maxFree.small) freeSmall.push(this)
  }
}
