/**
 * One stream of a session. It sends no more than the windows of the stream and of the connection allow, and reopens its receive window
 * only for bytes that the owner has consumed. A slow owner therefore buffers at most one window. `closed` is called exactly once, and
 * nothing after it.
 */
import { PooledByteQueue } from '../../io/byte-queue.ts'
import { StreamWindow } from '../../link/stream-window.ts'
import { errorCode, max31, minFrameSize } from './frames.ts'
import type { Head, Http2Session } from './session.ts'

/**
 * How a stream ended: regularly on `both` sides, by a reset of the `peer`, by a reset of this side (`us`), by a `fault` of the peer, or with its
 * `session`.
 */
export type EndedBy = 'both' | 'peer' | 'us' | 'fault' | 'session'

export interface StreamOwner {
  /** The owner may keep unconsumed bytes after the stream has closed. They count against the memory budget until it closes the `window`. */
  readonly closesWindow?: boolean
  /** Called for each header list after the one that opened the stream: a response or trailers. `end`: nothing follows it. */
  headers(head: Head, end: boolean): void
  /**
   * Called with bytes of the body, which are valid until this returns. The owner has to call `consumed` for all of them. `end`: nothing
   * follows them.
   */
  data(bytes: Buffer, end: boolean): void
  /** Called when `length` of the queued bytes were sent. */
  sent(length: number): void
  closed(code: number, by: EndedBy): void
}

const nothing = Buffer.alloc(0)

export class Http2Stream {
  readonly id: number
  readonly session: Http2Session
  readonly window: StreamWindow
  owner: StreamOwner | undefined
  localEnded = false
  remoteEnded = false
  isClosed = false
  /** Bytes that the owner has not consumed yet. */
  held = 0
  /** Bytes that may be sent. */
  private sendWindow: number
  /** The Content-Length of the received body, or -1, and how much of it has arrived. */
  private expected = -1
  private received = 0
  /** Bytes that wait for a send window, and whether the end of the stream or trailers follow them. */
  private unsent: PooledByteQueue | undefined
  private endsBehind = false
  private trailers: { fields: readonly string[]; sensitive: ReadonlySet<string> | undefined } | undefined
  private isStopped = false

  constructor(session: Http2Session, id: number, sendWindow: number, receiveWindow: number) {
    this.session = session
    this.id = id
    this.sendWindow = sendWindow
    this.window = new StreamWindow(session.tuner, id, receiveWindow)
  }

  /** Sends a header list: names and values in turn, pseudo-header fields first. */
  sendHeaders(fields: readonly string[], sensitive: ReadonlySet<string> | undefined, end: boolean): void {
    if (this.isClosed || this.localEnded) return
    this.session.sendHeaders(this, fields, sensitive, end)
    if (end) this.endLocal()
  }

  /** Sends as many bytes as the windows allow and queues a copy of the rest. Returns how many were sent. `end`: nothing follows them. */
  sendData(bytes: Buffer, end: boolean): number {
    const { length } = bytes
    if (this.isClosed || this.localEnded || this.endsBehind) return length
    if (this.unsent !== undefined) {
      this.unsent.push(bytes)
      this.session.sending.unsent += length
      this.session.account?.queued(length)
      this.endsBehind = end
      return 0
    }
    const room = Math.max(0, Math.min(length, this.sendWindow, this.session.sending.room))
    if (room === length) {
      this.write(bytes, 0, length, end)
      if (end) this.endLocal()
      return length
    }
    if (room > 0) this.write(bytes, 0, room, false)
    this.unsent = new PooledByteQueue()
    this.unsent.push(bytes.subarray(room))
    this.session.sending.unsent += length - room
    this.endsBehind = end
    this.waitForRoom()
    return room
  }

  /** Bytes are queued because the other side accepts no more. */
  get isBlocked(): boolean {
    return this.unsent !== undefined
  }

  end(): void {
    this.sendData(nothing, true)
  }

  /** Ends the stream with trailers, after the queued bytes. */
  sendTrailers(fields: readonly string[], sensitive: ReadonlySet<string> | undefined): void {
    if (this.unsent === undefined) this.sendHeaders(fields, sensitive, true)
    else {
      this.trailers = { fields, sensitive }
      this.endsBehind = true
    }
  }

  /** Tells the other side, once our half has ended, to stop sending (RFC 9113 8.1). */
  stop(): void {
    this.isStopped = true
    if (this.localEnded && !this.remoteEnded) this.reset(errorCode.noError)
  }

  /** Closes the stream at once, with a reset unless both halves have ended. */
  reset(code: number): void {
    if (this.isClosed) return
    if (this.localEnded && this.remoteEnded) this.close(errorCode.noError, 'both')
    else this.abort(code, 'us')
  }

  /** Resets the stream because of a protocol violation. */
  fault(code: number): void {
    if (!this.isClosed) this.abort(code, 'fault')
  }

  /** Sets the Content-Length of the body to receive. */
  expect(length: number): void {
    this.expected = length
  }

  /** Called by the owner when it has consumed `length` bytes. */
  consumed(length: number): void {
    if (this.isClosed || length === 0) return
    this.held -= length
    this.session.receiving.consumed(length)
    if (!this.remoteEnded) this.window.consumed(length)
  }

  // Called by the session.

  /** Counts padding as consumed at once. */
  skipped(length: number): void {
    this.session.receiving.consumed(length)
    this.window.consumed(length)
  }

  receiveData(bytes: Buffer, end: boolean): void {
    this.received += bytes.length
    if (this.expected >= 0 && (this.received > this.expected || (end && this.received < this.expected))) {
      this.session.receiving.consumed(bytes.length)
      this.fault(errorCode.protocolError)
      return
    }
    this.held += bytes.length
    this.remoteEnded ||= end
    this.owner?.data(bytes, end)
    if (end) this.closeIfEnded()
  }

  /** Handles a header list whose fields were checked. */
  receiveHeaders(head: Head, end: boolean): void {
    if (end && this.expected >= 0 && this.received < this.expected) return this.fault(errorCode.protocolError)
    this.remoteEnded ||= end
    this.owner?.headers(head, end)
    if (end) this.closeIfEnded()
  }

  /** Handles a change of the send window, which a setting can also reduce. False if it becomes larger than allowed. */
  extendSendWindow(delta: number): boolean {
    this.sendWindow += delta
    if (this.sendWindow > max31) return false
    if (this.unsent !== undefined) this.waitForRoom()
    return true
  }

  /** Sends one frame of the queued bytes. Returns true if more can follow. */
  sendNextFrame(): boolean {
    const { session, unsent } = this
    if (unsent === undefined) return false
    const bytes = unsent.first()
    const room = Math.min(bytes.length, this.sendWindow, session.sending.room, minFrameSize)
    if (room <= 0) return this.sendWindow > 0
    const last = room === unsent.length
    if (last) this.unsent = undefined
    this.write(bytes, 0, room, last && this.endsBehind && this.trailers === undefined)
    unsent.drop(room)
    session.sending.unsent -= room
    if (last && this.endsBehind) {
      if (this.trailers !== undefined) session.sendHeaders(this, this.trailers.fields, this.trailers.sensitive, true)
      this.endLocal()
    }
    if (!this.isClosed) this.owner?.sent(room)
    return this.unsent !== undefined && this.sendWindow > 0
  }

  /** Closes the stream without telling the other side. */
  close(code: number, by: EndedBy): void {
    if (this.isClosed) return
    this.isClosed = true
    if (this.unsent !== undefined) this.session.sending.unsent -= this.unsent.length
    this.unsent = undefined
    this.window.close(this.owner?.closesWindow === true ? this.held : 0)
    this.session.forget(this)
    if (this.held > 0) this.session.receiving.consumed(this.held)
    this.owner?.closed(code, by)
  }

  private write(bytes: Buffer, start: number, end: number, last: boolean): void {
    this.sendWindow -= end - start
    this.session.sendData(this, bytes, start, end, last)
  }

  private waitForRoom(): void {
    if (this.sendWindow > 0) this.session.sending.add(this)
  }

  private abort(code: number, by: EndedBy): void {
    this.session.sendReset(this, code)
    this.close(code, by)
  }

  private closeIfEnded(): void {
    if (this.localEnded) this.close(errorCode.noError, 'both')
  }

  private endLocal(): void {
    if (this.isClosed) return
    this.localEnded = true
    if (this.remoteEnded) this.close(errorCode.noError, 'both')
    else if (this.isStopped) this.reset(errorCode.noError)
  }
}
