/**
 * A buffer for frames that are written together, as one TLS record where they fit. Buffers are pooled and released once the connection
 * has taken their bytes, so an idle session holds none. While no large buffer is free, a batch begins in a small one: thousands of browsers
 * may each get a short response in the same turn.
 */

/** `large`: the largest `flushBytes` of any protocol, plus room for the frames that exceed it in one turn. */
const sizes = { small: 4 * 1024, large: 272 * 1024 } as const
/** Most free buffers kept for reuse. */
const maxFree = { small: 512, large: 32 } as const

const freeSmall: Buffer[] = []
const freeLarge: Buffer[] = []

export class Batch {
  /** Bytes filled. */
  length = 0
  bytes = freeLarge.pop() ?? freeSmall.pop() ?? Buffer.allocUnsafeSlow(sizes.small)

  get room(): number {
    return this.bytes.length - this.length
  }

  /** Moves to a large buffer if so many more bytes do not fit. Returns false if they do not fit there, either. */
  reserve(bytes: number): boolean {
    if (this.room < bytes && this.bytes.length === sizes.small) {
      const large = freeLarge.pop() ?? Buffer.allocUnsafeSlow(sizes.large)
      this.bytes.copy(large, 0, 0, this.length)
      this.giveBack()
      this.bytes = large
    }
    return this.room >= bytes
  }

  /** Returns the buffer to the pool once nothing reads from it. */
  giveBack(): void {
    const { bytes } = this
    if (bytes.length === sizes.large) {
      if (freeLarge.length < maxFree.large) freeLarge.push(bytes)
    } else if (freeSmall.length < maxFree.small) freeSmall.push(bytes)
  }
}
