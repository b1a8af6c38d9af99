/**
 * Splits the bytes that an HTTP/2 server sends after each header block, so that the pieces can be delivered one by one. On an OS socket,
 * `node:http2` runs its pending callbacks between frames. On any other stream it does not, and would emit a response's `data` before its
 * `response` event.
 */
import { flag, frame, headerBytes, preface } from '../proxy/http2/wire/frames.ts'

export function beginsHttp2(bytes: Buffer): boolean {
  return bytes.length >= preface.length && preface.equals(bytes.subarray(0, preface.length))
}

export class Http2Pieces {
  private readonly header = Buffer.alloc(headerBytes)
  private headerLength = 0
  /** The number of payload bytes of the current frame that have not arrived yet. */
  private left = 0

  /**
   * Scans the next bytes of the connection for the end of a header block. Returns the offset after that block, or -1 if no block ends in
   * `bytes`.
   */
  cut(bytes: Buffer): number {
    const { header } = this
    for (let at = 0; at < bytes.length;) {
      if (this.headerLength < headerBytes) {
        while (this.headerLength < headerBytes && at < bytes.length) header[this.headerLength++] = bytes[at++]!
        if (this.headerLength < headerBytes) break
        this.left = header.readUIntBE(0, 3)
      }
      const taken = Math.min(this.left, bytes.length - at)
      at += taken
      this.left -= taken
      if (this.left > 0) break
      this.headerLength = 0
      if ((header[3] === frame.headers || header[3] === frame.continuation) && (header[4]! & flag.endHeaders) !== 0) return at
    }
    return -1
  }
}
