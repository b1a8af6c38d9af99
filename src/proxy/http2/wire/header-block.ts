/** Assembles a header block from a HEADERS frame and the CONTINUATION frames after it (RFC 9113 4.3). */
import { errorCode, flag, readNumber31 } from './frames.ts'
import type { WireLimits } from './limits.ts'

export class HeaderBlock {
  streamId = 0
  /** The stream ends with this block. */
  endsStream = false
  /** Where the fragment of the last HEADERS frame starts and ends, without padding and priority. */
  start = 0
  end = 0
  private fragments: Buffer[] | undefined
  private length = 0
  private readonly limits: WireLimits

  constructor(limits: WireLimits) {
    this.limits = limits
  }

  /** CONTINUATION frames are still to come. */
  get isOpen(): boolean {
    return this.fragments !== undefined
  }

  /** Finds the fragment in the payload [from, to) of a HEADERS frame. Returns an error code, or 0. */
  readHeaders(bytes: Buffer, from: number, to: number, flags: number, streamId: number): number {
    this.start = from
    this.end = to
    if ((flags & flag.padded) !== 0) {
      if (from >= to) return errorCode.frameSizeError
      this.end -= bytes[from]!
      this.start += 1
    }
    if ((flags & flag.priority) !== 0) {
      // A stream cannot depend on itself.
      if (this.end - this.start >= 5 && readNumber31(bytes, this.start) === streamId) return errorCode.protocolError
      this.start += 5
    }
    return this.start > this.end ? errorCode.protocolError : 0
  }

  /** Stores the fragment of a HEADERS frame until the rest of the block arrives. */
  open(bytes: Buffer): void {
    this.length = this.end - this.start
    this.fragments = [Buffer.from(bytes.subarray(this.start, this.end))]
  }

  /** Adds the payload of a CONTINUATION frame. False if the block exceeds a limit. */
  add(bytes: Buffer, start: number, end: number): boolean {
    const fragments = this.fragments!
    this.length += end - start
    if (this.length > this.limits.headerBlockBytes || fragments.length > this.limits.continuations) return false
    fragments.push(Buffer.from(bytes.subarray(start, end)))
    return true
  }

  /** Returns the whole block and discards its fragments. */
  close(): Buffer {
    const block = Buffer.concat(this.fragments!)
    this.fragments = undefined
    return block
  }

  discard(): void {
    this.fragments = undefined
  }
}
