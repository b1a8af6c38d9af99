/** Reusable memory for bytes in transit. A new buffer for each read or write would cause frequent full garbage collections. */
import { smallReadBytes } from './read-size.ts'

export const blockBytes = 64 * 1024
const maxFreeBlocks = 32

const freeLarge: Block[] = []
const freeSmall: Block[] = []

export class Block {
  readonly bytes: Buffer
  readonly memory: ArrayBufferLike
  length = 0
  next: Block | undefined

  private constructor(size: number) {
    this.bytes = Buffer.allocUnsafeSlow(size)
    this.memory = this.bytes.buffer
  }

  /** Returns a block of `blockBytes`, or a small one if that holds `wantedBytes`. */
  static take(wantedBytes = blockBytes): Block {
    if (wantedBytes <= smallReadBytes) return freeSmall.pop() ?? new Block(smallReadBytes)
    return freeLarge.pop() ?? new Block(blockBytes)
  }

  get room(): number {
    return this.bytes.length - this.length
  }

  /** Returns the block to the pool. Call it only once nothing reads its bytes any more. */
  release(): void {
    this.length = 0
    this.next = undefined
    const free = this.bytes.length === blockBytes ? freeLarge : freeSmall
    if (free.length < maxFreeBlocks) free.push(this)
  }
}
