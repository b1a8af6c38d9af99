/**
 * Many streams over one connection with yamux framing, for client and server. The frames of a stream stay in order, and the frames of one
 * turn of the event loop are written together. A violation of the framing or of a limit closes the session and all its streams. The
 * flow-control windows limit how much each stream can make this side buffer, and io/buffer-budget.ts limits their sum.
 */
import type { Duplex } from 'node:stream'
import { ChurnMap } from '../../lib/collections/churn.ts'
import { readDirectly } from '../../lib/node-internals/socket-reads.ts'
import { chargeSession, type BufferAccount, type BufferingSession } from '../io/buffer-budget.ts'
import { ProofChannel } from '../io/proof-channel.ts'
import { sharedTimers, type TimerWheel, type Watched } from '../io/timer-wheel.ts'
import { readUint32 } from '../io/uint32.ts'
import type { LinkUse } from '../link/health.ts'
import { LinkMonitor } from '../link/link-monitor.ts'
import { linkProfiles, type LinkProfile } from '../link/timing.ts'
import { WindowTuner } from '../link/window-tuner.ts'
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
  /** Called once, after every stream was closed. `hadStreams` is true if the end of the session has closed any. */
  onClose?: (hadStreams: boolean) => void
  /** The default is that of a sidecar in this role. */
  profile?: LinkProfile
  /** Called at each check. It adds to the session's own facts, or replaces them. */
  use?: () => Partial<LinkUse>
  /** Receives the other side's `announceQuiet`. */
  onQuiet?: (isQuiet: boolean) => void
  /** The longest network outage that open streams survive, if it is configured. */
  outageToleranceMs?: (() => number | undefined) | undefined
  limits?: Partial<MuxLimits>
  timers?: TimerWheel
}

/** Why a session failed, for the log. Empty after an ordinary end. */
export type MuxFault = 'protocol' | 'window exceeded' | 'flood' | 'silent' | ''

const maxStreamId = 0xffff_fffd
/**
 * Opaque values of pings. `timed` measures the round-trip time, and `goAway` follows a go-away. Other kinds of pong are sent without a ping,
 * so other yamux implementations ignore them. A `progress` pong acknowledges data. A pong with a stream id gives back unused window of that
 * stream, and its value is the number of bytes. A `fencing` pong announces that the server counts requests, and accepts fence frames.
 * `quiet` and `awake` announce how closely a reverse session is watched. `proofs` announces that proof frames are accepted.
 */
const pingValue = { timed: 0, goAway: 1, progress: 3, fencing: 4, quiet: 5, awake: 6, proofs: 7 } as const
/** Window updates below this size count as idle frames. */
const smallWindow = 4096

export class MuxSession implements Watched, BufferingSession {
  readonly socket: Duplex
  readonly link: LinkMonitor
  readonly tuner: WindowTuner
  readonly proofs = new ProofChannel({
    sendOffer: () => this.control(frame.ping, flag.ack, 0, pingValue.proofs),
    sendProof: proof => this.writer.proof(proof),
  })
  fault: MuxFault = ''
  /** Either side has sent a go-away. */
  leaving = false
  /** Handles a fence frame (io/fence.ts). If this is unset, a fence frame violates the protocol. */
  onFence: ((first: number, second: number) => void) | undefined
  /** A fence reply is the number of a request, not the id of a stream. */
  fencesRequests = false
  /** The longest payload that was sent or received at once, since the owner last reset this. */
  longestDataBytes = 0
  /** Requests that the client has begun, or that the server has received before a fence. */
  private requests = 0
  private lastAcceptedId = 0
  private isFenced = false
  /** Both sides know of the go-away: no further streams are opened. */
  private goAwayConfirmed = false
  /** Our half of the connection is closed: nothing more is sent. */
  private halfClosed = false
  private readonly options: MuxOptions
  private readonly limits: MuxLimits
  private readonly timers: TimerWheel
  private readonly streams = new ChurnMap<number, MuxStream>()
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
  /**
   * Counts of the FIN flags sent: in total (`sentEnds`), before the outstanding ping (`sentEndsAtPing`), and before the last answered ping
   * (`deliveredEnds`). Only the FINs sent before an answered ping are known to have arrived.
   */
  private sentEnds = 0
  private sentEndsAtPing = 0
  private deliveredEnds = 0
  private sweptAt: number
  private idleFrames = 0
  private idleSince = 0
  private unusedSince: number
  readonly account: BufferAccount | undefined
  /** The connection is not read, because its account is full and a stream has bytes that wait for their reader. */
  private isPaused = false
  private closed = false

  constructor(socket: Duplex, options: MuxOptions) {
    this.socket = socket
    this.options = options
    this.limits = { ...defaultMuxLimits, ...options.limits }
    this.timers = options.timers ?? sharedTimers
    this.writer = new FrameWriter(socket, this.limits, () => this.drained())
    this.nextId = options.role === 'client' ? 1 : 2
    this.sweptAt = this.unusedSince = this.timers.clock.monotonicMs()
    const transport = {
      writer: this.writer,
      ping: () => {
        this.sentEndsAtPing = this.sentEnds
        this.control(frame.ping, flag.syn, 0, pingValue.timed)
      },
      acknowledge: () => this.control(frame.ping, flag.ack, 0, pingValue.progress),
      measured: () => {
        this.deliveredEnds = this.sentEndsAtPing
        this.tuner.measured()
      },
    }
    this.link = new LinkMonitor(
      transport,
      this.timers.clock,
      options.profile ?? linkProfiles[options.role === 'client' ? 'sidecar' : 'server'],
    )
    this.account = chargeSession(socket, this)
    this.tuner = new WindowTuner(this.link, (id, increment) => this.control(frame.window, 0, id, increment), this.account)
    readDirectly(socket, chunk => this.read(chunk))
    socket.on('end', () => {
      // The client has ended the connection, so a server has no one to respond to.
      this.connectionEnded(options.role === 'server')
      socket.destroy()
    })
    // Errors need no handling here, because a `close` event always follows.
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

  get bufferedBytes(): number {
    let bytes = this.writer.pending
    for (const stream of this.streams.values()) bytes += stream.bufferedBytes
    return bytes
  }

  /**
   * The initial window of a stream cannot be revoked, so only pausing the whole connection stops further data. That delays the other
   * streams of this session, and no other session.
   */
  reviewBackPressure(): void {
    const isPaused = this.account?.isFull === true && !this.closed && this.hasStalledReader
    if (isPaused === this.isPaused) return
    this.isPaused = isPaused
    if (isPaused) this.socket.pause()
    else this.socket.resume()
  }

  private get hasStalledReader(): boolean {
    // A reader whose own writes wait for a window may read on only after this connection has been read.
    for (const stream of this.streams.values()) if (stream.isReaderStalled && !stream.writableNeedDrain) return true
    return false
  }

  /** Opens a stream. Undefined if the session accepts no more. The other side learns of it with its first frame. */
  open(): MuxStream | undefined {
    if (!this.canOpen) return undefined
    const stream = new MuxStream(this, this.nextId, flag.syn)
    this.nextId += 2
    this.streams.set(stream.id, stream)
    return stream
  }

  /** Moves a stream that was not accepted yet from another session to this one. Returns false if this session accepts no more streams. */
  adopt(stream: MuxStream): boolean {
    if (!this.canOpen) return false
    const id = this.nextId
    this.nextId += 2
    this.streams.set(id, stream)
    stream.moveTo(this, id)
    return true
  }

  private get canOpen(): boolean {
    return !this.closed && !this.leaving && this.nextId <= maxStreamId && this.streams.size < this.limits.maxStreams
  }

  offerFencing(): void {
    this.fencesRequests = true
    this.control(frame.ping, flag.ack, 0, pingValue.fencing)
  }

  announceQuiet(isQuiet: boolean): void {
    this.control(frame.ping, flag.ack, 0, isQuiet ? pingValue.quiet : pingValue.awake)
  }

  fence(): number {
    this.isFenced = true
    return this.fencesRequests ? this.requests : this.lastAcceptedId
  }

  /** Closes the streams whose current request came after the first `count`. */
  refuseRequestsAfter(count: number): void {
    for (const stream of this.streams.values()) {
      stream.wasRefused = stream.requestNumber > count
      if (stream.wasRefused) stream.destroy()
    }
  }

  sendFence(first: number, second: number): void {
    this.control(frame.fence, 0, first, second)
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
    else this.control(frame.ping, flag.syn, 0, pingValue.goAway)
    this.endIfUnused()
  }

  /** Closes the connection and all streams at once. */
  destroy(): void {
    this.socket.destroy()
    this.connectionEnded(true)
  }

  // Called by streams.

  sendData(stream: MuxStream, data: string | Buffer, start: number, end: number): void {
    this.noteData(end - start)
    if (!this.closed) this.writer.data(this.flagsOf(stream), stream.id, data, start, end)
  }

  /** Sends the flags that open or accept a stream, unless another frame has carried them. */
  announce(stream: MuxStream): void {
    if (stream.firstFlags !== 0) this.control(frame.window, this.flagsOf(stream), stream.id, 0)
  }

  sendFin(stream: MuxStream): void {
    this.sentEnds += 1
    this.control(frame.window, this.flagsOf(stream) | flag.fin, stream.id, 0)
  }

  /** Resets a stream. No frame is sent if the other side does not know the stream yet. */
  reset(stream: MuxStream): void {
    if ((stream.firstFlags & flag.syn) === 0) this.control(frame.window, flag.rst, stream.id, 0)
  }

  isWithinFrameOf(stream: MuxStream): boolean {
    return this.current === stream && this.dataLeft > 0
  }

  awaitDrain(stream: MuxStream): void {
    this.waiting.add(stream)
    this.readerMoved()
  }

  /** Called when a stream has to buffer this many more bytes for its reader. */
  queued(bytes: number): void {
    this.account?.queued(bytes)
    if (!this.isPaused) this.reviewBackPressure()
  }

  /** Called when the reader of a stream may no longer be stalled. */
  readerMoved(): void {
    if (this.isPaused) this.reviewBackPressure()
  }

  forget(stream: MuxStream): void {
    this.waiting.delete(stream)
    if (this.current === stream) this.current = undefined
    this.streams.delete(stream.id)
    this.readerMoved()
    if (this.streams.size > 0) return
    this.unusedSince = this.timers.clock.monotonicMs()
    this.endIfUnused()
  }

  /** Called periodically. Pings a silent connection, closes a dead one, and closes one without streams. */
  check(nowMs: number): void {
    // While the connection is not read, silence means nothing here, and the other side needs a sign that this one is alive.
    if (this.isPaused) return this.control(frame.ping, flag.ack, 0, pingValue.progress)
    const { link, limits, hasInFlight } = this
    const unusedFor = this.streams.size > 0 ? 0 : nowMs - this.unusedSince
    if (this.leaving && unusedFor >= (hasInFlight ? limits.deliveryMs : limits.farewellMs)) return this.destroy()
    const use: LinkUse = {
      hasStreams: this.streams.size > 0,
      hasInFlight,
      isLeaving: this.leaving,
      isIdle: link.isIdle,
      measuresRtt: link.rttMs > 0,
      outageToleranceMs: this.options.outageToleranceMs?.(),
    }
    if (link.check(nowMs, Object.assign(use, this.options.use?.())) === 'dead') return this.fail('silent')
    if (this.options.role === 'server' && unusedFor >= limits.unusedMs) this.goAway()
    if (nowMs - this.sweptAt < limits.idleWindowMs) return
    this.sweptAt = nowMs
    for (const stream of this.streams.values()) {
      const unused = stream.takeIdleWindow()
      if (unused > 0) this.control(frame.ping, flag.ack, stream.id, unused)
    }
  }

  /**
   * True while a stream is open or its end is not known to have arrived. The last bytes of a closed stream may still be queued on a slow
   * link, and closing the socket could discard them.
   */
  private get hasInFlight(): boolean {
    return this.streams.size > 0 || this.deliveredEnds < this.sentEnds
  }

  private noteData(bytes: number): void {
    this.link.idleMs = 0
    if (bytes > this.longestDataBytes) this.longestDataBytes = bytes
  }

  private flagsOf(stream: MuxStream): number {
    const flags = stream.firstFlags
    stream.firstFlags = 0
    if ((flags & flag.request) !== 0) stream.requestNumber = ++this.requests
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
    this.link.read(chunk.length)
    const end = chunk.length
    let at = 0
    while (at < end && !this.closed) {
      if (this.dataLeft > 0) {
        const size = this.dataLeft < end - at ? this.dataLeft : end - at
        this.dataLeft -= size
        at += size
        if (this.current) this.current.receive(chunk, at - size, at)
        else this.proofs.receive(chunk, at - size, at)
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
        return this.pingFrame(flags, streamId, length)
      case frame.goAway:
        return this.goAwayFrame(length)
      case frame.fence:
        if (this.onFence === undefined) return this.fail('protocol')
        return this.allowIdleFrame() ? this.onFence(streamId, length) : undefined
      case frame.proof:
        if (!this.proofs.begin(length)) return this.fail('protocol')
        if (this.allowIdleFrame()) this.dataLeft = length
        return
      default:
        return this.fail('protocol')
    }
  }

  private pingFrame(flags: number, streamId: number, value: number): void {
    if (!this.allowIdleFrame()) return
    if ((flags & flag.syn) !== 0) this.control(frame.ping, flag.ack, 0, value)
    else if (streamId !== 0) {
      if (this.streams.get(streamId)?.window.giveBack(value) === false) this.fail('window exceeded')
    } else if (value === pingValue.timed) this.link.pong()
    else if (value === pingValue.proofs) this.proofs.offerReceived()
    else if (value === pingValue.fencing) this.fencesRequests ||= this.options.role === 'client'
    else if (value === pingValue.quiet || value === pingValue.awake) this.options.onQuiet?.(value === pingValue.quiet)
    else if (value === pingValue.goAway && this.leaving) {
      this.goAwayConfirmed = true
      this.endIfUnused()
    }
  }

  private dataFrame(flags: number, streamId: number, length: number): void {
    const resets = (flags & flag.rst) !== 0
    if ((length === 0 || resets) && !this.allowIdleFrame()) return
    const stream = this.streamOf(flags, streamId)
    if (this.closed) return
    this.noteData(length)
    this.dataLeft = length
    this.endsCurrent = (flags & flag.fin) !== 0
    if (stream === undefined) return
    if (!stream.window.reserve(length)) return this.fail('window exceeded')
    // The other side must not send data after it has ended the stream.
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
    if ((flags & flag.request) !== 0) {
      if (this.isFenced) {
        known?.discard()
        return undefined
      }
      this.requests += 1
    }
    if ((flags & flag.rst) === 0) known?.accepted()
    if ((flags & flag.syn) === 0) return known
    const theirs = this.options.role === 'server' && streamId % 2 === 1
    if (!theirs || known !== undefined) {
      this.fail('protocol')
      return undefined
    }
    if (this.isFenced) return undefined
    if (this.goAwayConfirmed || this.streams.size >= this.limits.maxStreams) {
      if (this.allowIdleFrame()) this.control(frame.window, flag.rst, streamId, 0)
      return undefined
    }
    this.lastAcceptedId = Math.max(this.lastAcceptedId, streamId)
    const stream = new MuxStream(this, streamId, flag.ack)
    this.streams.set(streamId, stream)
    this.options.onStream!(stream)
    if (stream.destroyed) return undefined
    // Acknowledged at once, because the reference implementation of yamux limits unacknowledged streams.
    this.announce(stream)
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
    for (const stream of this.streams.values()) this.announce(stream)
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
    const hadStreams = this.streams.size > 0
    for (const stream of this.streams.values()) {
      if (hard && !stream.lingers) stream.discard()
      else stream.resetByPeer()
    }
    this.streams.clear()
    this.options.onClose?.(hadStreams)
  }
}
