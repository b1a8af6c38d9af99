/**
 * Many streams over one connection with yamux framing, for client and server. The frames of a stream stay in order, and the frames of one
 * turn of the event loop are written together. A violation of the framing or of a limit closes the session and all its streams. The
 * flow-control windows limit how much the other side can make this one buffer.
 */
import type { Duplex } from 'node:stream'
import { sharedTimers, type TimerWheel, type Watched } from '../io/timer-wheel.ts'
import type { SharedBufferReader } from '../io/read-buffer.ts'
import { readUint32 } from '../io/uint32.ts'
import { flag, frame, goAway, headerBytes } from './frames.ts'
import { defaultMuxLimits, type MuxLimits } from './limits.ts'
import { FrameWriter } from './frame-writer.ts'
import { MuxStream } from './stream.ts'

export interface MuxOptions {
  /** The client opens streams, the server accepts them. */
  role: 'client' | 'server'
  onStream?: (stream: MuxStream) => void
  /** Called when the other side accepts no new streams. */
  onGoAway?: () => void
  /** Called once, after every stream was closed. */
  onClose?: () => void
  /** True while requests to the same address wait for a response. A silent connection is then pinged sooner. */
  isAwaited?: () => boolean
  limits?: Partial<MuxLimits>
  timers?: TimerWheel
}

/** Why a session failed, for the log. Empty after an ordinary end. */
export type MuxFault = 'protocol' | 'window exceeded' | 'flood' | 'silent' | ''

const maxStreamId = 0xffff_fffd
/** The value of the ping that is sent after a go-away. */
const goAwayPing = 1
/** The value of a ping whose answer is timed. */
const timedPing = 2
/** Window updates below this size count as idle frames. */
const smallWindow = 4096
/**
 * The longest silence that is counted between two checks. After a longer gap this process was paused, and could not have received
 * anything.
 */
const maxCheckGapMs = 1000

export class MuxSession implements Watched {
  readonly socket: Duplex
  fault: MuxFault = ''
  /** Either side has sent a go-away. */
  leaving = false
  /** Both sides know of the go-away: no further streams are opened. */
  private goAwayConfirmed = false
  /** Our half of the connection is closed: nothing more is sent. */
  private halfClosed = false
  private readonly options: MuxOptions
  private readonly limits: MuxLimits
  private readonly timers: TimerWheel
  private readonly streams = new Map<number, MuxStream>()
  private nextId: number
  private readonly writer: FrameWriter
  private readonly waiting = new Set<MuxStream>()
  /** A frame header that has arrived only in part. */
  private readonly partial = Buffer.alloc(headerBytes)
  private partialLength = 0
  /** The current data frame: the bytes still to come, and its stream. Undefined if that stream was closed. */
  private dataLeft = 0
  private current: MuxStream | undefined
  private endsCurrent = false
  /** Frames sent while the other side reads nothing. */
  private unsentReplies = 0
  private heard = true
  /** How long nothing was received, as of the last check, and the value of that when the last ping was sent; -1 if no ping is pending. */
  private silentMs = 0
  private pingedAtMs = -1
  private checkedAt: number
  private pingIsLate = false
  /** When the last timed ping was sent, whether its answer is awaited, and how long the last answer took. */
  private timedAt = 0
  private isTiming = false
  private answeredInMs = 0
  private idleFrames = 0
  private idleSince = 0
  private unusedSince: number
  private closed = false

  constructor(socket: Duplex, options: MuxOptions) {
    this.socket = socket
    this.options = options
    this.limits = { ...defaultMuxLimits, ...options.limits }
    this.timers = options.timers ?? sharedTimers
    this.writer = new FrameWriter(socket, this.limits, () => this.drained())
    this.nextId = options.role === 'client' ? 1 : 2
    this.checkedAt = this.unusedSince = this.timers.clock.monotonicMs()
    const reader: Duplex & SharedBufferReader = socket
    reader.acceptsSharedBuffer = true
    socket.on('data', (chunk: Buffer) => this.read(chunk))
    socket.on('end', () => {
      // The client has ended the connection, so a server has no one to respond to.
      this.connectionEnded(options.role === 'server')
      socket.destroy()
    })
    // `close` always follows.
    socket.on('error', () => {})
    socket.on('close', () => this.connectionEnded(true))
    if (socket.destroyed) process.nextTick(() => this.connectionEnded(true))
    else this.timers.add(this)
  }

  /** Number of open streams. */
  get size(): number {
    return this.streams.size
  }

  /** Too many bytes are unsent: writers have to wait. */
  get congested(): boolean {
    return this.writer.congested
  }

  get isClosed(): boolean {
    return this.closed
  }

  /** A ping was not answered by the next check, and nothing else was received since. */
  get isDoubted(): boolean {
    return this.pingIsLate && !this.heard
  }

  /** How long nothing was received, as of the last check. */
  get silentForMs(): number {
    return this.heard ? 0 : this.silentMs
  }

  /** How long a ping has been waiting for any byte, as of the last check. */
  get unansweredMs(): number {
    return this.heard || this.pingedAtMs < 0 ? 0 : this.silentMs - this.pingedAtMs
  }

  /** How long frames wait on their way there and back, behind those of other streams. Needs `measureEveryMs`. */
  get lagMs(): number {
    const lastMs = this.streams.size === 0 ? 0 : this.answeredInMs
    return this.isTiming ? Math.max(lastMs, this.timers.clock.monotonicMs() - this.timedAt) : lastMs
  }

  /** Sends a ping now, unless one is waiting. */
  ping(): void {
    if (this.pingedAtMs >= 0 && !this.heard) return
    this.pingedAtMs = this.silentMs
    this.control(frame.ping, flag.syn, 0, 0)
  }

  /** Opens a stream. Undefined if the session accepts no more. The other side learns of it with its first frame. */
  open(): MuxStream | undefined {
    if (this.closed || this.leaving || this.nextId > maxStreamId || this.streams.size >= this.limits.maxStreams) return undefined
    const stream = new MuxStream(this, this.nextId, flag.syn)
    this.nextId += 2
    this.streams.set(stream.id, stream)
    return stream
  }

  /**
   * Asks the other side to open no more streams. Open streams continue, and so do those that it opens before it has read the go-away; its
   * answer to the ping that follows shows when it has. The session ends with its last stream.
   */
  goAway(): void {
    if (this.closed || this.leaving) return
    this.startLeaving()
    this.control(frame.goAway, 0, 0, goAway.normal)
    if (this.options.role === 'client') this.goAwayConfirmed = true
    else this.control(frame.ping, flag.syn, 0, goAwayPing)
    this.endIfUnused()
  }

  /** Closes the connection and all streams at once. */
  destroy(): void {
    this.socket.destroy()
    this.connectionEnded(true)
  }

  // Called by streams.

  sendData(stream: MuxStream, data: string | Buffer, start: number, end: number): void {
    if (!this.closed) this.writer.data(this.flagsOf(stream), stream.id, data, start, end)
  }

  sendWindow(stream: MuxStream, delta: number): void {
    this.control(frame.window, this.flagsOf(stream), stream.id, delta)
  }

  sendFin(stream: MuxStream): void {
    this.control(frame.window, this.flagsOf(stream) | flag.fin, stream.id, 0)
  }

  /** No reset is sent if the other side does not know the stream yet. */
  reset(stream: MuxStream): void {
    if ((stream.firstFlags & flag.syn) === 0) this.control(frame.window, flag.rst, stream.id, 0)
  }

  awaitDrain(stream: MuxStream): void {
    this.waiting.add(stream)
  }

  forget(stream: MuxStream): void {
    this.waiting.delete(stream)
    if (this.current === stream) this.current = undefined
    this.streams.delete(stream.id)
    if (this.streams.size > 0) return
    this.unusedSince = this.timers.clock.monotonicMs()
    this.endIfUnused()
  }

  /** Called periodically. Pings a silent connection, closes a dead one, and closes one without streams. */
  check(nowMs: number): void {
    const { unusedMs, farewellMs } = this.limits
    const unusedFor = this.streams.size > 0 ? 0 : nowMs - this.unusedSince
    if (this.leaving && unusedFor >= farewellMs) return this.destroy()
    this.silentMs = this.heard ? 0 : this.silentMs + Math.min(nowMs - this.checkedAt, maxCheckGapMs)
    this.checkedAt = nowMs
    if (this.heard) this.pingedAtMs = -1
    this.heard = false
    this.pingIsLate = this.pingedAtMs >= 0
    if (this.pingIsLate && this.silentMs - this.pingedAtMs >= this.patienceMs) this.fail('silent')
    else if (!this.pingIsLate && this.shouldPing()) this.ping()
    else if (this.options.role === 'server' && unusedFor >= unusedMs) this.goAway()
    if (this.streams.size === 0 || this.isTiming || nowMs - this.timedAt < this.limits.measureEveryMs) return
    this.timedAt = nowMs
    this.isTiming = true
    this.control(frame.ping, flag.syn, 0, timedPing)
  }

  private shouldPing(): boolean {
    const isAwaited = this.options.isAwaited?.() === true
    if (this.streams.size === 0 && (!isAwaited || this.leaving)) return this.silentMs >= this.limits.unusedPingAfterMs
    return this.silentMs >= (isAwaited ? this.limits.awaitedPingAfterMs : this.limits.pingAfterMs)
  }

  private get patienceMs(): number {
    return this.socket.writableLength > 0 ? this.limits.slowPongWithinMs : this.limits.pongWithinMs
  }

  private flagsOf(stream: MuxStream): number {
    const flags = stream.firstFlags
    stream.firstFlags = 0
    return flags
  }

  private control(type: number, flags: number, streamId: number, length: number): void {
    if (this.closed) return
    this.writer.control(type, flags, streamId, length)
    if (this.writer.congested && ++this.unsentReplies > this.limits.maxUntakenFrames) this.fail('flood')
  }

  private drained(): void {
    this.unsentReplies = 0
    if (this.waiting.size === 0) return
    const waiting = [...this.waiting]
    this.waiting.clear()
    for (const stream of waiting) {
      if (this.congested) this.waiting.add(stream)
      else stream.drained()
    }
  }

  private read(chunk: Buffer): void {
    this.heard = true
    const end = chunk.length
    let at = 0
    while (at < end && !this.closed) {
      if (this.dataLeft > 0) {
        const size = this.dataLeft < end - at ? this.dataLeft : end - at
        this.dataLeft -= size
        at += size
        this.current?.receive(chunk, at - size, at)
        if (this.dataLeft === 0) this.dataFrameEnd()
        continue
      }
      let header = chunk
      let base = at
      if (this.partialLength > 0 || end - at < headerBytes) {
        const size = Math.min(headerBytes - this.partialLength, end - at)
        chunk.copy(this.partial, this.partialLength, at, at + size)
        this.partialLength += size
        at += size
        if (this.partialLength < headerBytes) return
        this.partialLength = 0
        header = this.partial
        base = 0
      } else at += headerBytes
      this.frame(header, base)
    }
  }

  private frame(header: Buffer, at: number): void {
    const flags = header[at + 2]! * 256 + header[at + 3]!
    const streamId = readUint32(header, at + 4)
    const length = readUint32(header, at + 8)
    if (header[at] !== 0) return this.fail('protocol')
    switch (header[at + 1]) {
      case frame.data:
        return this.dataFrame(flags, streamId, length)
      case frame.window:
        return this.windowFrame(flags, streamId, length)
      case frame.ping:
        return this.pingFrame(flags, length)
      case frame.goAway:
        return this.goAwayFrame(length)
      default:
        return this.fail('protocol')
    }
  }

  private pingFrame(flags: number, value: number): void {
    if (!this.allowIdleFrame()) return
    if ((flags & flag.syn) !== 0) this.control(frame.ping, flag.ack, 0, value)
    else if (value === timedPing && this.isTiming) {
      this.isTiming = false
      this.answeredInMs = this.timers.clock.monotonicMs() - this.timedAt
    } else if (value === goAwayPing && this.leaving) {
      this.goAwayConfirmed = true
      this.endIfUnused()
    }
  }

  private dataFrame(flags: number, streamId: number, length: number): void {
    const resets = (flags & flag.rst) !== 0
    if ((length === 0 || resets) && !this.allowIdleFrame()) return
    const stream = this.streamOf(flags, streamId)
    if (this.closed) return
    this.dataLeft = length
    this.endsCurrent = (flags & flag.fin) !== 0
    if (stream === undefined) return
    if (!stream.reserveWindow(length)) return this.fail('window exceeded')
    // Data after the end of the stream.
    if (length > 0 && stream.remoteEnded) return this.fail('protocol')
    if (resets) return stream.resetByPeer()
    this.current = stream
    if (length === 0) this.dataFrameEnd()
  }

  private dataFrameEnd(): void {
    const stream = this.current
    this.current = undefined
    if (this.endsCurrent) stream?.remoteEnd()
  }

  private windowFrame(flags: number, streamId: number, length: number): void {
    const resets = (flags & flag.rst) !== 0
    const stream = this.streamOf(flags, streamId)
    if ((stream === undefined || resets || length < smallWindow) && !this.allowIdleFrame()) return
    if (stream === undefined) return
    if (resets) return stream.resetByPeer()
    if (length > 0 && !stream.extendSendWindow(length)) return this.fail('window exceeded')
    if ((flags & flag.fin) !== 0) stream.remoteEnd()
  }

  /**
   * Returns the stream of a frame; creates it if the frame opens one. Undefined for a stream that was closed here while the frame was on
   * its way.
   */
  private streamOf(flags: number, streamId: number): MuxStream | undefined {
    const known = this.streams.get(streamId)
    if ((flags & flag.syn) === 0) return known
    const theirs = this.options.role === 'server' && streamId % 2 === 1
    if (!theirs || known !== undefined) {
      this.fail('protocol')
      return undefined
    }
    if (this.goAwayConfirmed || this.streams.size >= this.limits.maxStreams) {
      if (this.allowIdleFrame()) this.control(frame.window, flag.rst, streamId, 0)
      return undefined
    }
    const stream = new MuxStream(this, streamId, flag.ack)
    this.streams.set(streamId, stream)
    this.options.onStream!(stream)
    if (stream.destroyed) return undefined
    // Acknowledged at once, because the reference implementation limits unacknowledged streams.
    if (stream.firstFlags !== 0) this.sendWindow(stream, 0)
    return stream
  }

  private goAwayFrame(code: number): void {
    if (!this.allowIdleFrame()) return
    if (code !== goAway.normal) return this.destroy()
    this.startLeaving()
    this.goAwayConfirmed = true
    this.options.onGoAway?.()
    this.endIfUnused()
  }

  /** Announces the streams that were opened but not used yet, so that they reach the other side before the go-away. */
  private startLeaving(): void {
    if (this.leaving) return
    this.leaving = true
    this.unusedSince = this.timers.clock.monotonicMs()
    for (const stream of this.streams.values()) if (stream.firstFlags !== 0) this.sendWindow(stream, 0)
  }

  /** Counts a frame that transfers nothing. False if there were too many; the session is then closed. */
  private allowIdleFrame(): boolean {
    const now = this.timers.clock.monotonicMs()
    if (now - this.idleSince > 1000) {
      this.idleSince = now
      this.idleFrames = 0
    }
    if (++this.idleFrames <= this.limits.maxIdleFramesPerSecond) return true
    this.fail('flood')
    return false
  }

  private fail(fault: MuxFault): void {
    if (this.closed || this.fault !== '') return
    this.fault = fault
    if (fault !== 'silent') {
      this.control(frame.goAway, 0, 0, goAway.protocolError)
      this.writer.flush()
    }
    this.destroy()
  }

  /** Half-closes the connection after a go-away once there are no streams. Pending frames are sent first. */
  private endIfUnused(): void {
    if (!this.goAwayConfirmed || this.closed || this.halfClosed || this.streams.size > 0) return
    this.halfClosed = true
    this.writer.end()
  }

  /** Closes all streams. `hard`: also discards data that was received but not read yet, because the connection broke. */
  private connectionEnded(hard: boolean): void {
    if (this.closed) return
    this.closed = true
    this.timers.delete(this)
    this.waiting.clear()
    for (const stream of this.streams.values()) {
      if (hard) stream.discard()
      else stream.resetByPeer()
    }
    this.streams.clear()
    this.options.onClose?.()
  }
}
