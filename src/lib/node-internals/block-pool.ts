/** Reusable memory for bytes in transit. A new buffer for each read or write would cause frequent full garbage collections. */

export const blockBytes = 64 * 1024
const maxFreeBlocks = 32

const free: Block[] = []

export class Block {
  readonly bytes = Buffer.allocUnsafeSlow(blockBytes)
  readonly memory = this.bytes.buffer
  length = 0
  next: Block | undefined

  static take(): Block {
    return free.pop() ?? new Block()
  }

  /** Returns the block to the pool. Call it only once nothing reads its bytes any more. */
  release(): void {
    this.length = 0
    this.next = undefined
    if (free.length < maxFreeBlocks) free.push(this)
  }
}
