/**
 * Chooses how much a plain socket reads next. Bytes that were read cannot be left in the kernel again, so if thousands of sockets read
 * 64 KiB each before their destination can pause them, the process holds all of that. Only a few sockets therefore keep the whole shared
 * buffer. Any other begins with a small read, and continues with large ones only as long as its reader takes the bytes.
 */
import { streamHandleOf, type StreamHandle } from './handles.ts'
import { readBuffer } from './read-buffer.ts'

/** This is no power of two, because a message that exactly fills a read costs another one. */
export const smallReadBytes = 4000

export const readSizeLimits = {
  /** Most sockets that may begin with a large read. */
  bulkSockets: 64,
}

const smallBuffer = readBuffer.subarray(0, smallReadBytes)
let bulkSockets = 0

export class ReadSize {
  /** If set, all further reads are small, because their destination may have to buffer them. */
  isLimited = false
  /** The socket is one of the `bulkSockets`. */
  isBulk = false
  /** Set by a read gate, which delivers other pieces than the handle has read, and so calls `choose` itself. */
  isGated = false
  #buffer: Buffer = smallBuffer

  /** Makes the handle read into the shared buffer, beginning with a small read. Call `release` when the handle closes. */
  static begin(handle: StreamHandle): ReadSize {
    const size = (handle.readSize ??= new ReadSize())
    size.release()
    size.#buffer = smallBuffer
    handle.useUserBuffer(smallBuffer)
    return size
  }

  /** True if a read of this length has filled its buffer, so that more bytes are likely to wait in the kernel. */
  isFilledBy(length: number): boolean {
    return length === this.#buffer.length
  }

  /**
   * Call this after each read, and return the result from `onread`. It is the buffer for the next read.
   * `isFlowing`: the handle continues to read, and its reader can take more at once.
   */
  next(length: number, isFlowing: boolean): Buffer | undefined {
    return this.isGated ? undefined : this.choose(length, isFlowing)
  }

  choose(length: number, isFlowing: boolean): Buffer {
    if (length < smallReadBytes || this.isLimited) this.release()
    else if (!this.isBulk && isFlowing && bulkSockets < readSizeLimits.bulkSockets) {
      this.isBulk = true
      bulkSockets += 1
    }
    const isLarge = this.isBulk || (isFlowing && !this.isGated && !this.isLimited && this.isFilledBy(length))
    return (this.#buffer = isLarge ? readBuffer : smallBuffer)
  }

  /** Lets another socket take this one's place among the `bulkSockets`. */
  release(): void {
    if (this.isBulk) bulkSockets -= 1
    this.isBulk = false
  }
}

/** Returns the read size of a Node socket or a raw socket. Undefined for any other stream, and for TLS, which is read record by record. */
export function readSizeOf(socket: object): ReadSize | undefined {
  return ((socket as { handle?: StreamHandle }).handle ?? streamHandleOf(socket))?.readSize
}
