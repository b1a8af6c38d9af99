/**
 * One stream of a session, as a ByteStream. It sends no more than the other side's window allows, and reopens its own window only for
 * bytes that the consumer has taken. A slow consumer therefore buffers at most one window.
 */
import { EventEmitter } from 'node:events'
import { stalledWriterBytes, type BufferAccount } from '../io/buffer-budget.ts'
import { ByteQueue } from '../io/byte-queue.ts'
import type { ByteStream } from '../io/byte-stream.ts'
import { readBuffer, slice } from '../../lib/node-internals/read-buffer.ts'
import { StreamWindow } from '../link/stream-window.ts'
import { flag, initialWindow } from './frames.ts'
import type { MuxSession } from './session.ts'

/**
 * A stream that has written more than this is a bulk transfer. The value exceeds what can be buffered for a reader that stalls from the
 * start.
 */
const bulkBytes = 4 * initialWindow

export class MuxStream extends EventEmitter implements ByteStream {
  /** The generic signature of EventEmitter cannot be called on a union with a socket. */
  declare once: (event: string | symbol, listener: (...args: any[]) => void) => this
  id: number
  session: MuxSession
  readonly copies = true
  readonly coalesces = true
  window: StreamWindow
  /** The stream carries a TCP connection, so the bytes that arrived before a reset are still delivered. */
  lingers = false
  /** The code that serves the stream, if it buffers bytes of its own. */
  consumer: { readonly bufferedBytes?: number } | undefined
  wasReset = false
  wasRefused = false
  /** Position of the stream's current HTTP request among those of its session. */
  requestNumber = 0
  destroyed = false
  closed = false
  readableEnded = false
  writableNeedDrain = false
  bytesRead = 0
  bytesWritten = 0
  /** Flags for the next frame: `syn` for the first one of an opened stream, `ack` for that of an accepted one, then none. */
  firstFlags: number
  private sendWindow = initialWindow
  private writtenAtSweep = 0
  /** Bytes that wait for a send window. They are limited to what was written before `write` returned false. */
  private readonly unsent = new ByteQueue()
  private readonly received = new ByteQueue(queuedBlockBytes)
  /**
   * A copy of everything written while the stream can still move to another session. The initial window bounds it, because no window update
   * arrives in that time.
   */
  private replay: ByteQueue | undefined
  /** Data and the end of the stream are not sent until the other side has accepted it. */
  private isHeld = false
  private onAccepted: (() => void) | undefined
  /** A reset is delivered only after the next `resume`, because the stream has no consumer yet. */
  private holdsReset = false
  private paused = false
  private resuming = false
  /** The other side has ended its half. `end` is emitted after the queued bytes. */
  remoteEnded = false
  private ended = false
  private finSent = false
  private onFin: (() => void) | undefined

  constructor(session: MuxSession, id: number, firstFlags: number) {
    super()
    this.session = session
    this.id = id
    this.firstFlags = firstFlags
    this.window = new StreamWindow(session.tuner, id, initialWindow)
  }

  get account(): BufferAccount | undefined {
    return this.session.account
  }

  get writable(): boolean {
    return !this.ended && !this.destroyed
  }

  get writableLength(): number {
    return this.unsent.length
  }

  get readableLength(): number {
    return this.received.length
  }

  /** True while `data` is emitted for a part of a frame or of the queued bytes, other than the last. */
  get expectsMore(): boolean {
    return this.received.length > 0 || this.session.isWithinFrameOf(this)
  }

  get isReaderStalled(): boolean {
    return this.paused && (this.bytesRead > 0 || this.received.length > 0)
  }

  /** The bytes that this process buffers for the stream. Those in the socket of a stalled reader are estimated. */
  get bufferedBytes(): number {
    const own = this.received.length + this.unsent.length + (this.replay?.length ?? 0)
    return own + (this.consumer?.bufferedBytes ?? 0) + (this.isReaderStalled ? stalledWriterBytes : 0)
  }

  /**
   * True if the writer may continue. Bytes beyond the window have to be copied, which costs as much CPU as their encryption, so the writer
   * waits until a whole socket read fits. A bulk transfer on a link with a long round trip does not wait, because the unused part of its
   * window would leave the link idle.
   */
  private get hasRoom(): boolean {
    if (this.sendWindow >= readBuffer.length) return true
    return this.sendWindow > 0 && this.bytesWritten > bulkBytes && this.session.tuner.isLongLink
  }

  isPaused(): boolean {
    return this.paused
  }

  pause(): this {
    this.paused = true
    return this
  }

  resume(): this {
    if (!this.paused) return this
    this.paused = this.holdsReset = false
    if (!this.resuming && (this.received.length > 0 || this.remoteEnded || this.wasReset)) {
      this.resuming = true
      process.nextTick(() => this.deliverQueued())
    } else this.session.readerMoved()
    return this
  }

  write(data: string | Buffer, _more?: unknown): boolean {
    if (!this.writable) return this.lingers && this.wasReset
    this.bytesWritten += data.length
    this.replay?.push(bytesOf(data))
    if (this.unsent.length > 0) this.unsent.push(bytesOf(data))
    else {
      const sent = this.sendWindow < data.length ? this.sendWindow : data.length
      if (sent > 0) this.session.sendData(this, data, 0, sent)
      this.sendWindow -= sent
      if (sent < data.length) this.unsent.push(bytesOf(data).subarray(sent))
    }
    if (this.hasRoom && !this.session.congested) return true
    this.writableNeedDrain = true
    this.session.awaitDrain(this)
    return false
  }

  end(done?: () => void): this {
    if (this.destroyed) return this
    if (done !== undefined && this.finSent) process.nextTick(done)
    else this.onFin = done
    this.ended = true
    this.sendFin()
    return this
  }

  /** Does nothing, because the frames of one turn of the event loop are sent together anyway. */
  cork(): void {}

  uncork(): void {}

  destroy(): this {
    if (this.destroyed) return this
    if (!this.wasReset && (!this.finSent || !this.remoteEnded)) this.session.reset(this)
    this.discard()
    return this
  }

  /** Keeps the stream movable to another session until the other side has responded to it. */
  keepUntilAccepted(): void {
    this.replay = new ByteQueue()
  }

  /** Sends no data until the other side has accepted this movable stream. Call it only while `isUnsent`. */
  hold(): void {
    this.isHeld = true
    this.sendWindow = 0
  }

  /** True if the stream can move to any server, because nothing but its opening was sent. */
  get isUnsent(): boolean {
    return this.isMovable && (this.isHeld || (this.bytesWritten === 0 && !this.finSent))
  }

  /** Calls `listener` when the other side has accepted this paused stream. A stream that is refused closes without the call. */
  onceAccepted(listener: () => void): void {
    this.onAccepted = listener
  }

  /** Called for each frame of the other side, except a reset. */
  accepted(): void {
    this.replay = undefined
    if (this.isHeld) {
      this.isHeld = false
      this.extendSendWindow(initialWindow)
    }
    if (this.onAccepted === undefined) return
    this.holdsReset = true
    this.onAccepted()
    this.onAccepted = undefined
  }

  get isMovable(): boolean {
    return this.replay !== undefined && !this.destroyed
  }

  /** Moves the stream to another session, and resends everything that was written. */
  moveTo(session: MuxSession, id: number): void {
    this.session.reset(this)
    this.session.forget(this)
    this.session = session
    this.id = id
    this.window = new StreamWindow(session.tuner, id, initialWindow)
    this.firstFlags = flag.syn
    this.finSent = false
    this.sendWindow = 0
    this.unsent.clear()
    for (const piece of this.replay!.pieces()) this.unsent.push(piece)
    session.announce(this)
    if (!this.isHeld) this.extendSendWindow(initialWindow)
  }

  receive(chunk: Buffer, from: number, to: number): void {
    const bytes = slice(chunk, from, to)
    if (this.paused || this.resuming || this.received.length > 0) {
      this.received.push(bytes)
      return this.session.queued(bytes.length)
    }
    this.emit('data', bytes)
    this.returnWindow(bytes.length)
    if (this.paused) this.session.queued(stalledWriterBytes)
  }

  /** Called periodically. Gives up the send window beyond the initial one if nothing was written since the last call, and returns how much that is. */
  takeIdleWindow(): number {
    const isIdle = this.bytesWritten === this.writtenAtSweep && !this.ended && !this.writableNeedDrain
    const unused = this.sendWindow - initialWindow
    this.writtenAtSweep = this.bytesWritten
    if (!isIdle || unused < queuedBlockBytes) return 0
    this.sendWindow = initialWindow
    return unused
  }

  /** Handles the end of the other side's half. */
  remoteEnd(): void {
    if (this.remoteEnded || this.wasReset) return
    this.remoteEnded = true
    this.window.close(this.received.length)
    if (this.received.length === 0 && !this.paused && !this.resuming) this.emitEnd()
  }

  /** Handles a window update. False if the window becomes larger than allowed. */
  extendSendWindow(delta: number): boolean {
    this.sendWindow += delta
    if (this.sendWindow > maxWindow) return false
    const { unsent } = this
    while (unsent.length > 0 && this.sendWindow > 0) {
      const bytes = unsent.first()
      const sent = this.sendWindow < bytes.length ? this.sendWindow : bytes.length
      unsent.drop(sent)
      this.session.sendData(this, bytes, 0, sent)
      this.sendWindow -= sent
    }
    if (unsent.length === 0) {
      if (this.ended) this.sendFin()
      else if (!this.session.congested) this.drained()
      else if (this.writableNeedDrain) this.session.awaitDrain(this)
    }
    return true
  }

  /** Called when the connection has room again. */
  drained(): void {
    if (!this.writableNeedDrain || !this.hasRoom || this.destroyed) return
    this.writableNeedDrain = false
    this.emit('drain')
  }

  /**
   * Handles a reset, or the end of the session. If the other side had already ended its half, the data it sent is complete and is still
   * delivered.
   */
  resetByPeer(): void {
    this.wasReset = true
    const hasUnread = this.remoteEnded ? !this.readableEnded : this.holdsReset || (this.lingers && this.received.length > 0)
    if (!hasUnread) return this.discard()
    this.window.close(this.received.length)
    this.ended = this.finSent = true
    this.unsent.clear()
    // Unblock the app: it may start to read only after it has written everything.
    if (this.lingers && this.writableNeedDrain) this.emit('drain')
  }

  /** Closes the stream without telling the other side. */
  discard(): void {
    if (this.destroyed) return
    this.destroyed = true
    this.received.clear()
    this.unsent.clear()
    this.window.close()
    this.session.forget(this)
    process.nextTick(() => {
      this.closed = true
      this.emit('close')
    })
  }

  private deliverQueued(): void {
    this.resuming = false
    while (this.received.length > 0 && !this.paused && !this.destroyed) {
      const bytes = this.received.first()
      this.received.drop(bytes.length)
      this.emit('data', bytes)
      this.returnWindow(bytes.length)
    }
    if (this.received.length > 0 || this.destroyed) return
    this.session.readerMoved()
    if (this.wasReset && !this.remoteEnded) this.discard()
    else if (this.remoteEnded && !this.paused) this.emitEnd()
  }

  private emitEnd(): void {
    if (this.readableEnded) return
    this.readableEnded = true
    this.window.close()
    this.emit('end')
    this.closeIfDone()
  }

  private returnWindow(length: number): void {
    this.bytesRead += length
    this.window.consumed(length)
  }

  private sendFin(): void {
    if (this.finSent || this.isHeld || this.unsent.length > 0) return
    this.finSent = true
    this.session.sendFin(this)
    if (this.onFin !== undefined) process.nextTick(this.onFin)
    this.closeIfDone()
  }

  /** Closes the stream when both halves have ended. */
  private closeIfDone(): void {
    if (this.finSent && this.readableEnded) this.discard()
  }
}

/** Size of the pieces in which queued bytes are delivered. */
const queuedBlockBytes = 16 * 1024
/** The largest window: it has 32 bits on the wire. */
const maxWindow = 0xffff_ffff

function bytesOf(data: string | Buffer): Buffer {
  return typeof data === 'string' ? Buffer.from(data, 'latin1') : data
}
