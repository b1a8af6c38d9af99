/**
 * An HTTP/2 connection (RFC 9113) for client and server: handles its frames, opens and accepts streams, and ends them. A protocol
 * violation or an exceeded limit ends the stream it concerns, or the session with all its streams. Flow control limits how much the other
 * side can make this one buffer.
 */
import type { Duplex } from 'node:stream'
import { ChurnMap } from '../../../lib/collections/churn.ts'
import { systemClock, type Clock } from '../../../lib/clock.ts'
import { TokenBucket } from '../../../lib/time/token-bucket.ts'
import { readDirectly } from '../../../lib/node-internals/socket-reads.ts'
import { ProofChannel } from '../../io/proof-channel.ts'
import { readUint32 } from '../../io/uint32.ts'
import { chargeSession, type BufferAccount } from '../../io/buffer-budget.ts'
import { LinkMonitor } from '../../link/link-monitor.ts'
import { linkProfiles } from '../../link/timing.ts'
import { WindowTuner } from '../../link/window-tuner.ts'
import { AppPause } from './app-pause.ts'
import { FrameReader, type FrameSink } from './frame-reader.ts'
import { FrameWriter } from './frame-writer.ts'
import { errorCode, flag, frame, initialWindow, max31, maxFrameSize, minFrameSize, readNumber31, setting } from './frames.ts'
import { HeaderBlock } from './header-block.ts'
import { HpackDecoder } from './hpack-decoder.ts'
import type { WireLimits } from './limits.ts'
import { ReceiveWindow } from './receive-window.ts'
import { SendScheduler } from './send-scheduler.ts'
import { Http2Stream, type StreamOwner } from './stream.ts'

/** A decoded header list. `fields` may be kept; the other members change with the next header list. */
export interface Head {
  /** Names and values in turn, in order. Names are in lower case; each character is a byte. */
  readonly fields: string[]
  /** Names of fields that must never be put into an HPACK table (RFC 7541 7.1.3). */
  readonly sensitive: ReadonlySet<string> | undefined
  /** The list exceeded the limit on bytes (1) or fields (2) and is incomplete. */
  readonly tooLarge: 0 | 1 | 2
}

export interface SessionOwner {
  /** Server only: received bytes that no other session has queued yet. */
  readonly waitingBytes?: number
  /** Server only: the client has opened a stream. It must get an owner or be reset before this returns. `end`: there is no body. */
  request?(stream: Http2Stream, head: Head, end: boolean): void
  /** Called when the other side announces how many concurrent streams it accepts. */
  allowed?(maxStreams: number): void
  /** The session accepts no more streams, because of a GOAWAY or the end of the connection. Called before its streams are closed. */
  leaving?(): void
  /** A stream ended because of a protocol violation before it had an owner. */
  faulted?(): void
  /** The session is closed because the other side exceeded a limit on what it may do. */
  flooded?(): void
  /** Called once, after every stream was closed. */
  closed(): void
}

/** How many of the last streams reset by this side are remembered. Frames for them may still arrive. */
const maxRememberedResets = 1024

export class Http2Session implements FrameSink {
  readonly socket: Duplex
  readonly streamWindow: number
  readonly streams = new ChurnMap<number, Http2Stream>()
  /** The session accepts no new streams, because one side has sent a GOAWAY. */
  closing = false
  isClosed = false
  /** The preface of the other side is complete. */
  started = false
  onFence: ((first: number, second: number) => void) | undefined
  readonly proofs = new ProofChannel({
    sendOffer: () => this.writer.settings([[setting.acceptsProofs, 1]]),
    sendProof: proof => this.writer.proof(proof),
  })
  readonly sending: SendScheduler
  readonly receiving: ReceiveWindow
  readonly link: LinkMonitor
  readonly tuner: WindowTuner
  readonly account: BufferAccount | undefined
  private readonly role: 'client' | 'server'
  /** Set if the client is an app of this proxy. The sessions to the partner charge its bytes, once they have them. */
  private readonly appPause: AppPause | undefined
  private readonly owner: SessionOwner
  private readonly limits: WireLimits
  private readonly reader: FrameReader
  private readonly writer: FrameWriter
  private readonly decoder = new HpackDecoder(4096)
  private readonly headerBlock: HeaderBlock
  /** Limits frames that do nothing for a request. */
  private readonly idleFrames: TokenBucket
  /** Stream ids: the next one that this side opens, the last one that the client opened, and the last one that this side accepted. */
  private nextId = 1
  private lastId = 0
  private lastAcceptedId = 0
  private readonly resets = new Set<number>()
  private peerStreamWindow = initialWindow
  /** True while the acknowledgement of the first SETTINGS is awaited as the first measurement of the round-trip time. */
  private timesSettings = false
  /** The stream of the current DATA frame, unless it was closed, and whether its body ends with this frame. */
  private current: Http2Stream | undefined
  private endsCurrent = false

  constructor(socket: Duplex, role: 'client' | 'server', limits: WireLimits, owner: SessionOwner, clock: Clock = systemClock) {
    this.socket = socket
    this.role = role
    this.appPause = role === 'server' && !('encrypted' in socket) && 'waitingBytes' in owner ? new AppPause(this) : undefined
    this.owner = owner
    this.limits = limits
    this.streamWindow = limits.streamWindowBytes
    this.idleFrames = new TokenBucket(limits.idleFrameBurst, limits.idleFramesPerSecond)
    this.headerBlock = new HeaderBlock(limits)
    this.writer = new FrameWriter(socket, limits, () => this.sending.run())
    this.sending = new SendScheduler(this.writer)
    const transport = {
      writer: this.writer,
      ping: () => this.control(frame.ping, 0, 0, 0, 0),
      acknowledge: () => this.link.rttMs > 0 && this.receiving.reopen(1),
      measured: () => this.tuner.measured(),
    }
    this.link = new LinkMonitor(transport, clock, linkProfiles[role === 'client' ? 'sidecar' : 'http2Server'])
    this.account = chargeSession(socket, this)
    this.tuner = new WindowTuner(this.link, (id, increment) => this.sendWindowUpdate(id, increment), this.account)
    this.receiving = new ReceiveWindow(limits, this.tuner, this.account)
    this.reader = new FrameReader(this, role === 'server')
    readDirectly(socket, chunk => this.read(chunk))
    socket.on('end', () => {
      this.connectionEnded()
      socket.destroy()
    })
    // Errors need no handling here, because a `close` event always follows.
    socket.on('error', () => {})
    socket.on('close', () => this.connectionEnded())
    if (role === 'client') this.writer.preface()
    this.writer.settings([
      role === 'client' ? [setting.enablePush, 0] : [setting.maxConcurrentStreams, limits.maxConcurrentStreams],
      [setting.initialWindowSize, this.streamWindow],
      [setting.maxHeaderListSize, limits.headerListBytes],
    ])
    this.sendWindowUpdate(0, limits.connectionWindowBytes - initialWindow)
    if (socket.destroyed) process.nextTick(() => this.connectionEnded())
  }

  /** Client only: sends a request. Undefined if the session accepts no more streams. */
  request(
    fields: readonly string[],
    sensitive: ReadonlySet<string> | undefined,
    end: boolean,
    owner: StreamOwner,
  ): Http2Stream | undefined {
    if (this.closing || this.nextId > max31) return undefined
    const stream = this.add(this.nextId)
    this.nextId += 2
    stream.owner = owner
    this.idleFrames.earn()
    stream.sendHeaders(fields, sensitive, end)
    return stream
  }

  /** Asks the other side to open no more streams. Those that it opens before it has read this are still accepted. */
  goaway(): void {
    this.control(frame.goaway, 0, 0, max31, errorCode.noError)
  }

  /** Stops accepting streams. The session ends when its last stream has ended. */
  close(): void {
    if (this.closing || this.isClosed) return
    this.startClosing()
    this.endIfUnused()
  }

  /**
   * Closes the session and all streams at once, and sends the reason. The connection is then read for `lingerMs`, because closing it with
   * unread data could destroy what was sent last.
   */
  destroy(code: number): void {
    if (this.isClosed) return
    const { socket } = this
    this.writer.control(frame.goaway, 0, 0, this.lastAcceptedId, code)
    this.writer.end()
    this.connectionEnded()
    setTimeout(() => socket.destroy(), this.limits.lingerMs).unref()
  }

  fence(): number {
    this.close()
    return this.lastAcceptedId
  }

  sendFence(first: number, second: number): void {
    this.control(frame.fence, 0, 0, first, second)
  }

  /** Client only: closes the streams after `lastId`, which the server has not processed. */
  refuseStreamsAfter(lastId: number): void {
    for (const stream of this.streams.values()) if (stream.id > lastId) stream.close(errorCode.refusedStream, 'peer')
  }

  /** Starts measuring the link with PINGs, and tuning the windows to it. Call it right after the constructor. */
  measureLink(): void {
    this.timesSettings = true
    this.link.expectPong()
  }

  /** Bytes that were not sent yet. */
  get backlog(): number {
    return this.sending.unsent + this.writer.pending
  }

  get bufferedBytes(): number {
    return this.appPause ? this.owner.waitingBytes! + this.writer.pending : this.backlog + this.receiving.held
  }

  reviewBackPressure(): void {
    this.receiving.reopen()
    this.appPause?.review()
  }

  // Called by streams.

  sendHeaders(stream: Http2Stream, fields: readonly string[], sensitive: ReadonlySet<string> | undefined, end: boolean): void {
    if (this.isClosed) return
    this.writer.headers(stream.id, fields, sensitive, end)
    if (this.writer.pending > this.limits.untakenBytes) this.closeFlooded()
  }

  sendData(stream: Http2Stream, bytes: Buffer, start: number, end: number, last: boolean): void {
    if (this.isClosed) return
    this.sending.window -= end - start
    this.idleFrames.earn()
    this.writer.data(stream.id, bytes, start, end, last)
  }

  sendReset(stream: Http2Stream, code: number): void {
    const delayMs = code === errorCode.noError && !this.closing ? this.limits.stopDelayMs : 0
    if (delayMs > 0) setTimeout(id => this.socket.writable && this.control(frame.rstStream, 0, id, code), delayMs, stream.id).unref()
    else this.control(frame.rstStream, 0, stream.id, code)
    this.resets.add(stream.id)
    if (this.resets.size > maxRememberedResets) this.resets.delete(this.resets.values().next().value!)
  }

  sendWindowUpdate(streamId: number, delta: number): void {
    this.control(frame.windowUpdate, 0, streamId, delta)
  }

  forget(stream: Http2Stream): void {
    this.sending.delete(stream)
    if (this.current === stream) this.current = undefined
    this.streams.delete(stream.id)
    this.endIfUnused()
  }

  /** Handles received bytes. They are valid until this returns. */
  read(chunk: Buffer): void {
    this.reader.read(chunk)
    this.link.read(chunk.length)
    if (this.account?.isFull === true) this.appPause?.review()
  }

  // Called by the frame reader.

  dataBegins(streamId: number, length: number, flags: number): void {
    if (this.isMisplaced(frame.data) || this.isUnopened(streamId)) return this.destroy(errorCode.protocolError)
    if (!this.receiving.received(length)) return this.destroy(errorCode.flowControlError)
    this.endsCurrent = (flags & flag.endStream) !== 0
    this.current = undefined
    const stream = this.streams.get(streamId)
    if (stream === undefined) {
      if (this.mayReceiveLate(streamId)) return
      this.control(frame.rstStream, 0, streamId, errorCode.streamClosed)
      this.allowIdleFrame()
    } else if (stream.remoteEnded) stream.fault(errorCode.streamClosed)
    else if (!stream.window.reserve(length)) stream.fault(errorCode.flowControlError)
    else {
      this.current = stream
      if (length > 0 && (flags & flag.padded) === 0) this.idleFrames.earn()
    }
  }

  dataPadding(length: number): void {
    if (this.current === undefined) this.receiving.consumed(length)
    else this.current.skipped(length)
  }

  dataPart(bytes: Buffer, last: boolean): void {
    const { current } = this
    const ends = last && this.endsCurrent
    if (last) this.current = undefined
    if (bytes.length === 0 && !ends) this.allowIdleFrame()
    else if (current === undefined) this.receiving.consumed(bytes.length)
    else current.receiveData(bytes, ends)
  }

  frameIn(type: number, flags: number, streamId: number, bytes: Buffer, start: number, end: number): void {
    if (this.isMisplaced(type, streamId)) return this.destroy(errorCode.protocolError)
    const length = end - start
    switch (type) {
      case frame.headers:
        return this.headersFrame(bytes, start, end, flags, streamId)
      case frame.continuation:
        return this.continuationFrame(bytes, start, end, flags)
      case frame.windowUpdate:
        return this.windowUpdateFrame(bytes, start, length, streamId)
      case frame.rstStream:
        return this.resetFrame(bytes, start, length, streamId)
      case frame.settings:
        return this.settingsFrame(bytes, start, length, flags, streamId)
      case frame.ping:
        return this.pingFrame(bytes, start, length, flags, streamId)
      case frame.goaway:
        return this.goawayFrame(bytes, start, length, streamId)
      case frame.priority:
        if (length !== 5) return this.destroy(errorCode.frameSizeError)
        if (streamId === 0 || readNumber31(bytes, start) === streamId) return this.destroy(errorCode.protocolError)
        return void this.allowIdleFrame()
      case frame.pushPromise:
        return this.destroy(errorCode.protocolError)
      case frame.fence:
        if (this.allowIdleFrame() && length === 8) this.onFence?.(readUint32(bytes, start), readUint32(bytes, start + 4))
        return
      case frame.proof:
        if (this.allowIdleFrame() && this.proofs.begin(length)) this.proofs.receive(bytes, start, end)
        return
      default:
        return void this.allowIdleFrame()
    }
  }

  /** SETTINGS must be the first frame, and nothing may come between the frames of a header block. */
  private isMisplaced(type: number, streamId = 0): boolean {
    if (this.headerBlock.isOpen) return type !== frame.continuation || streamId !== this.headerBlock.streamId
    return !this.started && type !== frame.settings
  }

  private headersFrame(bytes: Buffer, start: number, end: number, flags: number, streamId: number): void {
    const block = this.headerBlock
    const error = block.readHeaders(bytes, start, end, flags, streamId)
    if (error !== 0) return this.destroy(error)
    const isOpening = this.role === 'server' && streamId > this.lastId && streamId % 2 === 1
    if (!isOpening && this.isUnopened(streamId)) return this.destroy(errorCode.protocolError)
    block.streamId = streamId
    block.endsStream = (flags & flag.endStream) !== 0
    if ((flags & flag.endHeaders) === 0) block.open(bytes)
    else this.headersIn(bytes, block.start, block.end)
  }

  private continuationFrame(bytes: Buffer, start: number, end: number, flags: number): void {
    const block = this.headerBlock
    if (!block.isOpen) return this.destroy(errorCode.protocolError)
    if (!block.add(bytes, start, end)) return this.closeFlooded()
    if ((flags & flag.endHeaders) === 0) return
    const whole = block.close()
    this.headersIn(whole, 0, whole.length)
  }

  /** Handles a complete header block. It is always decoded, also for a closed stream, because later blocks refer to its table entries. */
  private headersIn(bytes: Buffer, start: number, end: number): void {
    const { decoder } = this
    const { streamId, endsStream } = this.headerBlock
    if (!decoder.decode(bytes, start, end, this.limits)) return this.destroy(errorCode.compressionError)
    const known = this.streams.get(streamId)
    if (known !== undefined) {
      if (known.remoteEnded) known.fault(errorCode.streamClosed)
      else if (decoder.malformed || (this.role === 'server' && !endsStream)) known.fault(errorCode.protocolError)
      else if (decoder.tooLarge !== 0) known.fault(errorCode.enhanceYourCalm)
      else known.receiveHeaders(decoder, endsStream)
      return
    }
    if (this.role === 'client' || streamId <= this.lastId) {
      if (this.mayReceiveLate(streamId)) this.allowIdleFrame()
      else this.destroy(errorCode.streamClosed)
      return
    }
    this.lastId = streamId
    if (this.closing) return void this.allowIdleFrame()
    this.lastAcceptedId = streamId
    this.idleFrames.earn()
    const stream = this.add(streamId)
    stream.remoteEnded = endsStream
    if (!decoder.malformed) return this.owner.request!(stream, decoder, endsStream)
    stream.fault(errorCode.protocolError)
    this.owner.faulted?.()
  }

  private windowUpdateFrame(bytes: Buffer, start: number, length: number, streamId: number): void {
    if (length !== 4) return this.destroy(errorCode.frameSizeError)
    const delta = readNumber31(bytes, start)
    if (streamId === 0) {
      this.sending.window += delta
      if (delta === 0) this.destroy(errorCode.protocolError)
      else if (this.sending.window > max31) this.destroy(errorCode.flowControlError)
      else this.sending.run()
      return
    }
    if (this.isUnopened(streamId)) return this.destroy(errorCode.protocolError)
    const stream = this.streams.get(streamId)
    if (stream === undefined) this.allowIdleFrame()
    else if (delta === 0) stream.fault(errorCode.protocolError)
    else if (!stream.extendSendWindow(delta)) stream.fault(errorCode.flowControlError)
  }

  private resetFrame(bytes: Buffer, start: number, length: number, streamId: number): void {
    if (length !== 4) return this.destroy(errorCode.frameSizeError)
    if (this.isUnopened(streamId)) return this.destroy(errorCode.protocolError)
    const stream = this.streams.get(streamId)
    if (stream === undefined) this.allowIdleFrame()
    else stream.close(readUint32(bytes, start), 'peer')
  }

  private settingsFrame(bytes: Buffer, start: number, length: number, flags: number, streamId: number): void {
    if (streamId !== 0) return this.destroy(errorCode.protocolError)
    if (length % 6 !== 0 || ((flags & flag.ack) !== 0 && length > 0)) return this.destroy(errorCode.frameSizeError)
    if (!this.allowIdleFrame()) return
    if ((flags & flag.ack) !== 0) {
      if (!this.started) this.destroy(errorCode.protocolError)
      else if (this.timesSettings) this.link.pong()
      this.timesSettings = false
      return
    }
    if (length > 6 * this.limits.settingsParameters) return this.closeFlooded()
    let maxStreams = this.started ? undefined : Infinity
    this.started = true
    // Pause sending until the SETTINGS are acknowledged. They may enlarge the stream windows, but the other side enforces the old size
    // until it gets the acknowledgement.
    this.sending.pauseDuring(() => {
      for (let at = start; at < start + length && !this.isClosed; at += 6) {
        const id = bytes[at]! * 256 + bytes[at + 1]!
        const value = readUint32(bytes, at + 2)
        if (id === setting.maxConcurrentStreams) maxStreams = value
        else this.applySetting(id, value)
      }
    })
    if (this.isClosed) return
    this.control(frame.settings, flag.ack, 0)
    if (maxStreams !== undefined) this.owner.allowed?.(maxStreams)
    this.sending.run()
  }

  private applySetting(id: number, value: number): void {
    const { writer } = this
    if (id === setting.headerTableSize) writer.encoder.setTableBytes(value)
    else if (id === setting.acceptsProofs) this.proofs.offerReceived()
    else if (id === setting.enablePush && (value > 1 || (value === 1 && this.role === 'client'))) this.destroy(errorCode.protocolError)
    else if (id === setting.initialWindowSize) {
      if (value > max31) return this.destroy(errorCode.flowControlError)
      const delta = value - this.peerStreamWindow
      this.peerStreamWindow = value
      for (const stream of this.streams.values()) if (!stream.extendSendWindow(delta)) return this.destroy(errorCode.flowControlError)
    } else if (id === setting.maxFrameSize) {
      if (value < minFrameSize || value > maxFrameSize) this.destroy(errorCode.protocolError)
    }
  }

  private pingFrame(bytes: Buffer, start: number, length: number, flags: number, streamId: number): void {
    if (streamId !== 0) return this.destroy(errorCode.protocolError)
    if (length !== 8) return this.destroy(errorCode.frameSizeError)
    if ((flags & flag.ack) !== 0) {
      if (!this.link.pong()) this.allowIdleFrame()
    } else if (this.allowIdleFrame()) this.control(frame.ping, flag.ack, 0, readUint32(bytes, start), readUint32(bytes, start + 4))
  }

  private goawayFrame(bytes: Buffer, start: number, length: number, streamId: number): void {
    if (streamId !== 0) return this.destroy(errorCode.protocolError)
    if (length < 8) return this.destroy(errorCode.frameSizeError)
    const last = readNumber31(bytes, start)
    if (!this.allowIdleFrame()) return
    if (!this.closing) {
      this.startClosing()
      this.owner.leaving?.()
    }
    if (this.role === 'client') this.refuseStreamsAfter(last)
    this.endIfUnused()
  }

  private add(id: number): Http2Stream {
    const stream = new Http2Stream(this, id, this.peerStreamWindow, this.streamWindow)
    this.streams.set(id, stream)
    return stream
  }

  /** No side has opened this stream yet (`idle` in RFC 9113 5.1). */
  private isUnopened(id: number): boolean {
    if (id % 2 === 0) return true
    return this.role === 'server' ? id > this.lastId : id >= this.nextId
  }

  /** Frames for this closed stream are legitimate, because the other side may have sent them before it learned of the end. */
  private mayReceiveLate(id: number): boolean {
    return this.role === 'client' || this.closing || this.resets.has(id)
  }

  /** Sends a frame that carries no part of a message. */
  private control(type: number, flags: number, streamId: number, ...numbers: number[]): void {
    if (this.isClosed) return
    this.writer.control(type, flags, streamId, ...numbers)
    if (this.writer.pending > this.limits.untakenBytes) this.closeFlooded()
  }

  private startClosing(): void {
    if (this.closing) return
    this.closing = true
    this.control(frame.goaway, 0, 0, this.lastAcceptedId, errorCode.noError)
  }

  /** Half-closes the connection after the last stream. Pending frames are sent first. */
  private endIfUnused(): void {
    if (this.closing && this.streams.size === 0 && !this.isClosed) this.writer.end()
  }

  /** Counts a frame that does nothing for a request. False if there were too many; the session is then closed. */
  private allowIdleFrame(): boolean {
    if (this.idleFrames.take(performance.now())) return true
    this.closeFlooded()
    return false
  }

  private closeFlooded(): void {
    if (this.isClosed) return
    this.owner.flooded?.()
    this.destroy(errorCode.enhanceYourCalm)
  }

  private connectionEnded(): void {
    if (this.isClosed) return
    const { closing } = this
    this.isClosed = this.closing = true
    if (!closing) this.owner.leaving?.()
    this.sending.close()
    this.headerBlock.discard()
    for (const stream of this.streams.values()) stream.close(errorCode.cancel, 'session')
    this.owner.closed()
  }
}
