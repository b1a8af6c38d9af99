/**
 * Writes the pieces of a long body with few system calls and without new memory for each. Pieces are copied into reused blocks, so they
 * may come from the shared read buffer. TLS delivers records of 16 KiB one by one; those of one turn of the event loop are written
 * together. The order of bytes with other writes to the stream is kept.
 */
import { Block, blockBytes } from '../../lib/node-internals/block-pool.ts'
import type { ByteStream } from './byte-stream.ts'

/** A ByteStream or a Node stream. */
type Written = Pick<ByteStream, 'cork' | 'uncork' | 'copies' | 'coalesces' | 'writableLength'> & {
  write(data: Buffer, written?: (error?: Error | null) => void): boolean
}

/** A block that returns to the pool once all its bytes were written. */
class BlockWrites {
  private readonly block: Block
  private pending = 0
  private readonly owner: WriteCoalescer

  constructor(owner: WriteCoalescer, wantedBytes: number) {
    this.block = Block.take(wantedBytes)
    this.owner = owner
  }

  /** Copies as many bytes as fit, from offset `at` on. Returns the copy, which has to be written with `written` as its callback. */
  add(bytes: Buffer, at: number): Buffer {
    const { block } = this
    const from = block.length
    block.length += bytes.copy(block.bytes, from, at)
    this.pending += 1
    if (block.room === 0) this.owner.detach(this)
    return block.bytes.subarray(from, block.length)
  }

  readonly written = (error?: Error | null): void => {
    this.pending -= 1
    // After an error, the kernel may still read from the block, so it is never reused.
    if (error) this.pending = Infinity
    if (this.pending > 0) return
    this.owner.detach(this)
    this.block.release()
  }
}

export class WriteCoalescer {
  private readonly stream: Written
  private block: BlockWrites | undefined
  private corked = false

  constructor(stream: Written) {
    this.stream = stream
  }

  /** Writes a piece of the body. If it returns false, the caller must wait for `drain`. `mayWait`: more is likely to follow in this turn. */
  write(bytes: Buffer, mayWait = true): boolean {
    const { stream } = this
    if (stream.coalesces === true) return stream.write(bytes)
    if (mayWait && !this.corked && bytes.length < blockBytes) {
      this.corked = true
      stream.cork()
      setImmediate(this.flush)
    }
    if (stream.copies === true) return stream.write(bytes)
    let more = true
    for (let at = 0; at < bytes.length;) {
      const block = (this.block ??= new BlockWrites(this, bytes.length))
      const piece = block.add(bytes, at)
      at += piece.length
      more = stream.write(piece, block.written)
    }
    if (this.corked && stream.writableLength >= blockBytes) this.uncork()
    return more
  }

  /** Called when the block is full or free again. */
  detach(block: BlockWrites): void {
    if (this.block === block) this.block = undefined
  }

  private readonly flush = (): void => {
    if (this.corked) this.uncork()
  }

  private uncork(): void {
    this.corked = false
    this.stream.uncork()
  }
}
