/** Reports what a tunnel buffers to the account of its partner, if one of its sides is a connection with a partner. */
import { heldBytesOf } from '../../lib/node-internals/read-gate.ts'
import { blockBytes } from '../../lib/node-internals/block-pool.ts'
import { readSizeOf, smallReadBytes } from '../../lib/node-internals/read-size.ts'
import { accountOf, chargeSession, type BufferAccount, type BufferingSession } from '../io/buffer-budget.ts'
import type { ByteStream } from '../io/byte-stream.ts'

export class TunnelBuffers implements BufferingSession {
  readonly account: BufferAccount
  readonly #remote: ByteStream
  readonly #local: ByteStream

  /** Returns undefined if neither side is charged by itself. A multiplexed stream is charged with its session. */
  static of(left: ByteStream, right: ByteStream): TunnelBuffers | undefined {
    if (accountOf(left)) return new TunnelBuffers(left, right)
    return accountOf(right) && new TunnelBuffers(right, left)
  }

  private constructor(remote: ByteStream, local: ByteStream) {
    this.#remote = remote
    this.#local = local
    this.account = chargeSession(remote, this)!
    this.reviewBackPressure()
  }

  get bufferedBytes(): number {
    return bytesIn(this.#remote) + bytesIn(this.#local) + heldBytesOf(this.#local)
  }

  /** A stalled tunnel holds its last read, so the tunnels of a full account read little at a time. */
  reviewBackPressure(): void {
    for (const side of [this.#remote, this.#local]) {
      const size = readSizeOf(side)
      if (size) size.isLimited = this.account.isFull
    }
  }
}

/** All but a small write occupy whole blocks. */
function bytesIn({ readableLength, writableLength }: ByteStream): number {
  return readableLength + (writableLength > smallReadBytes ? Math.ceil(writableLength / blockBytes) * blockBytes : writableLength)
}
