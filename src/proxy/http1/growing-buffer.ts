/**
 * Collects bytes until a message part is complete: a head, trailers or a pipelined request. Doubles in size when full, so that single
 * bytes cost no more than larger pieces. `clear` releases the memory instead of reusing it, because the result of `bytes` may still be in
 * use.
 */

const empty = Buffer.alloc(0)

export class GrowingBuffer {
  length = 0
  private buffer: Buffer = empty

  append(source: Buffer, from: number, to: number): void {
    const needed = this.length + to - from
    if (needed > this.buffer.length) {
      const grown = Buffer.allocUnsafeSlow(Math.max(needed, this.buffer.length * 2, 512))
      this.buffer.copy(grown, 0, 0, this.length)
      this.buffer = grown
    }
    source.copy(this.buffer, this.length, from, to)
    this.length = needed
  }

  /** Returns the collected bytes without copying them. */
  bytes(): Buffer {
    return this.buffer.subarray(0, this.length)
  }

  clear(): void {
    this.length = 0
    this.buffer = empty
  }
}
