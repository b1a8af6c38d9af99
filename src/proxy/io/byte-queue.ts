/**
 * A queue of bytes. `push` copies them: a small piece would otherwise keep the whole read buffer it came in, and cost an object of its
 * own. Uses at most twice the memory of its bytes plus two blocks.
 */

const largestBlock = 16 * 1024

export class ByteQueue {
  length = 0
  private readonly blocks: Buffer[] = []
  /** Bytes already removed from the first block, and bytes filled in the last one. */
  private taken = 0
  private filled = 0
  private readonly firstBlock: number

  /** `firstBlock` is the size of the first block. Each further one is twice as large, up to 16 KiB. */
  constructor(firstBlock = 256) {
    this.firstBlock = firstBlock
  }

  push(bytes: Buffer): void {
    let at = 0
    const { length } = bytes
    this.length += length
    while (at < length) {
      let block = this.blocks.at(-1)
      if (block === undefined || this.filled === block.length) {
        const next = block === undefined ? this.firstBlock : Math.min(2 * block.length, largestBlock)
        block = this.allocate(Math.max(next, Math.min(length - at, largestBlock)))
        this.blocks.push(block)
        this.filled = 0
      }
      const size = Math.min(length - at, block.length - this.filled)
      bytes.copy(block, this.filled, at, at + size)
      this.filled += size
      at += size
    }
  }

  /** The first contiguous bytes; empty if there are none. Only a `PooledByteQueue` ever overwrites them. */
  first(): Buffer {
    const block = this.blocks[0]
    return block === undefined ? none : block.subarray(this.taken, this.blocks.length === 1 ? this.filled : block.length)
  }

  /** Removes `length` bytes from the front. `length` must not exceed that of `first()`. */
  drop(length: number): void {
    this.length -= length
    this.taken += length
    const block = this.blocks[0]
    if (block === undefined || (this.taken < block.length && this.length > 0)) return
    this.blocks.shift()
    this.taken = 0
    this.release(block)
  }

  /** All bytes, in contiguous pieces. */
  *pieces(): Generator<Buffer> {
    for (const [i, block] of this.blocks.entries())
      yield block.subarray(i === 0 ? this.taken : 0, i === this.blocks.length - 1 ? this.filled : block.length)
  }

  clear(): void {
    this.length = this.taken = this.filled = this.blocks.length = 0
  }

  protected allocate(bytes: number): Buffer {
    // A block from Node's pool would keep the pool's whole slab.
    return Buffer.allocUnsafeSlow(bytes)
  }

  protected release(_block: Buffer): void {}
}

const freeBlocks: Buffer[] = []
const maxFreeBlocks = (8 * 1024 * 1024) / largestBlock

/**
 * A queue that reuses its large blocks, because new ones would cause frequent full garbage collections. Its reader must copy bytes before
 * it drops them: afterwards, they may be those of another call.
 */
export class PooledByteQueue extends ByteQueue {
  protected override allocate(bytes: number): Buffer {
    return (bytes === largestBlock ? freeBlocks.pop() : undefined) ?? super.allocate(bytes)
  }

  protected override release(block: Buffer): void {
    if (block.length === largestBlock && freeBlocks.length < maxFreeBlocks) freeBlocks.push(block)
  }
}

const none = Buffer.alloc(0)
