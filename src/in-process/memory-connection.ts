/**
 * One end of a connection within the process, with the behaviour of a TCP connection: bytes are copied into a bounded buffer, an end can be
 * half-closed, and closing it with unread bytes resets the other one. A socket's events are emitted from a separate callback, never from
 * within a call on the other socket, so an exception in the app cannot interrupt the proxy.
 */
import { AsyncResource } from 'node:async_hooks'
import type { AddressInfo, Socket } from 'node:net'
import { constants } from 'node:os'
import { beginsHttp2, Http2Pieces } from './http2-pieces.ts'

/** `pieceBytes` is the maximum size of one `data` event, as on a real socket. A writer waits while the other end has `bufferBytes` unread. */
export const memoryLimits = { pieceBytes: 64 * 1024, bufferBytes: 256 * 1024 } as const
/**
 * One in this many deliveries yields to the event loop. Otherwise an app could starve the loop, by repeating a request that the proxy
 * answers itself without any I/O.
 */
const deliveriesInTurn = 64

/** The proxy needs up to five turns of the event loop to write what it has read (proxy/io/frame-batcher.ts). */
const turnsToSend = 8
/** A write that waits for a stalled proxy checks it ever more rarely, down to this interval. */
const maxPollMs = 100

/** Maximum time for which an exiting app's `end()` waits for the remote end to close. A server may keep a half-closed connection open. */
const lingerMs = 2000

type Done = (error?: Error) => void

let deliveries = 0
/** A timer that keeps the process alive as long as a real socket would. */
let keeper: NodeJS.Timeout | undefined
let holders = 0

export class MemoryEnd {
  readonly socket: Socket
  readonly address: AddressInfo
  other!: MemoryEnd
  bytesRead = 0
  bytesWritten = 0
  /** The socket's events are emitted in the asynchronous context in which the socket was opened. */
  private readonly context = new AsyncResource('IsthmusConnection')
  /** Bytes that arrived and were not given to the socket yet. */
  private readonly received: Buffer[] = []
  private receivedBytes = 0
  /** A write that waits for room at the other end. */
  private unsent: { parts: Buffer[]; done: Done } | undefined
  /** Set if this end is an HTTP/2 client. */
  private http2: Http2Pieces | undefined
  private isOpen = false
  private isClosed = false
  private isScheduled = false
  private wantsData = true
  /** How the other end has stopped sending, if it has. */
  private ending: 'end' | 'reset' | undefined
  private hasEnded = false
  /** Something was written after the other end had closed. */
  private isBroken = false
  private isReferenced = false
  private holdsProcess = false

  constructor(socket: Socket, address: AddressInfo) {
    this.socket = socket
    this.address = address
  }

  get isPeerClosed(): boolean {
    return this.other.isClosed
  }

  /** Starts delivering received bytes to the socket. */
  open(): void {
    this.isOpen = true
    this.schedule()
  }

  setReferenced(isReferenced: boolean): void {
    this.isReferenced = isReferenced
    this.updateHold()
  }

  /** Called when the socket can accept more data. */
  read(): void {
    this.wantsData = true
    if (this.received.length > 0 || (this.ending !== undefined && !this.hasEnded)) this.schedule()
    this.updateHold()
  }

  /** Set `isCopy` if `parts` is a single buffer that nobody else holds, so that it need not be copied. */
  write(parts: Buffer[], isCopy: boolean, done: Done): void {
    const { other } = this
    let length = 0
    for (const part of parts) length += part.length
    if (this.bytesWritten === 0 && beginsHttp2(parts[0]!)) this.http2 = new Http2Pieces()
    this.bytesWritten += length
    if (other.isClosed) return done(this.writeAfterClose(length))
    if (length === 0) return done()
    if (length <= memoryLimits.pieceBytes && other.receivedBytes < memoryLimits.bufferBytes) {
      other.receive(isCopy ? parts[0]! : Buffer.concat(parts, length))
      return done()
    }
    this.unsent = { parts, done }
    this.sendMore()
    this.updateHold()
  }

  /** Half-closes the connection. */
  end(): void {
    this.other.ending ??= 'end'
    this.other.schedule()
  }

  /** Calls `done` when the other end has read everything, is not paused, and has had enough event loop turns to forward it. */
  afterPassedOn(done: () => void, turns = 0, waitMs = 1): void {
    const { isClosed, receivedBytes, socket } = this.other
    if (this.isClosed || turns === turnsToSend) done()
    else if (isClosed || (receivedBytes === 0 && socket.readableLength === 0 && !socket.isPaused()))
      setImmediate(() => this.afterPassedOn(done, turns + 1))
    else setTimeout(() => this.afterPassedOn(done, 0, Math.min(waitMs * 1.1, maxPollMs)), waitMs)
  }

  /** Calls `done` when the other end has stopped sending too, or after `lingerMs`. */
  afterLinger(done: () => void, endMs = performance.now() + lingerMs): void {
    if (this.isClosed || this.ending !== undefined || performance.now() >= endMs) done()
    else setTimeout(() => this.afterLinger(done, endMs), 1)
  }

  close(isReset: boolean): void {
    if (this.isClosed) return
    const { other, unsent } = this
    this.isClosed = true
    this.unsent = undefined
    if (isReset || this.receivedBytes > 0) other.ending = 'reset'
    else other.ending ??= 'end'
    this.received.length = this.receivedBytes = 0
    other.schedule()
    this.updateHold()
    if (unsent) process.nextTick(unsent.done, systemError('ECANCELED', 'write'))
  }

  /**
   * Returns the error for a write after the other end has closed. As with TCP, the first write after an orderly close succeeds, and its
   * bytes are lost.
   */
  private writeAfterClose(length: number): Error | undefined {
    if (this.ending === 'reset') return systemError('ECONNRESET', 'write')
    if (this.isBroken) return systemError('EPIPE', 'write')
    this.isBroken = length > 0
    return undefined
  }

  private receive(bytes: Buffer): void {
    this.received.push(bytes)
    this.receivedBytes += bytes.length
    this.schedule()
  }

  private sendMore(): void {
    const { other } = this
    const { parts, done } = this.unsent!
    while (parts.length > 0 && !other.isClosed && other.receivedBytes < memoryLimits.bufferBytes) {
      const piece: Buffer[] = []
      let room = memoryLimits.pieceBytes
      while (parts.length > 0 && parts[0]!.length <= room) {
        room -= parts[0]!.length
        piece.push(parts.shift()!)
      }
      if (parts.length > 0 && room > 0) {
        piece.push(parts[0]!.subarray(0, room))
        parts[0] = parts[0]!.subarray(room)
      }
      const bytes = Buffer.concat(piece)
      if (bytes.length > 0) other.receive(bytes)
    }
    if (parts.length > 0 && !other.isClosed) return
    this.unsent = undefined
    done(parts.length > 0 ? systemError('ECONNRESET', 'write') : undefined)
  }

  private schedule(): void {
    if (this.isScheduled || !this.isOpen || this.isClosed) return
    this.isScheduled = true
    if (++deliveries % deliveriesInTurn === 0) setImmediate(this.run)
    else process.nextTick(this.run)
  }

  /** Schedules the next delivery after the ticks and promises that the last delivery has caused. */
  private scheduleAfterCallbacks(): void {
    if (this.isScheduled) return
    this.isScheduled = true
    queueMicrotask(() => process.nextTick(this.run))
  }

  private readonly run = (): void => {
    this.isScheduled = false
    try {
      this.context.runInAsyncScope(this.deliver)
    } catch (error) {
      // An event listener of the app has thrown. Schedule the delivery of the remaining bytes, in case the process survives the exception.
      this.schedule()
      throw error
    }
  }

  private readonly deliver = (): void => {
    const { socket, received, other } = this
    let cut = -1
    while (this.wantsData && received.length > 0 && cut < 0) {
      let bytes = received.shift()!
      cut = this.http2?.cut(bytes) ?? -1
      if (cut >= 0 && cut < bytes.length) {
        received.unshift(bytes.subarray(cut))
        bytes = bytes.subarray(0, cut)
      }
      this.receivedBytes -= bytes.length
      this.bytesRead += bytes.length
      noteActivity(socket)
      if (!socket.push(bytes)) this.wantsData = false
    }
    if (cut >= 0) this.scheduleAfterCallbacks()
    if (other.unsent !== undefined && this.receivedBytes < memoryLimits.bufferBytes) other.schedule()
    if (this.unsent !== undefined) {
      noteActivity(socket)
      this.sendMore()
    }
    if (this.ending !== undefined && !this.hasEnded && this.wantsData && received.length === 0 && cut < 0 && !this.isClosed)
      this.deliverEnd()
    this.updateHold()
  }

  private deliverEnd(): void {
    this.hasEnded = true
    if (this.ending === 'reset') return void this.socket.destroy(systemError('ECONNRESET', 'read'))
    this.socket.push(null)
    // Makes a socket without a reader emit `end`, as Node does.
    this.socket.read(0)
  }

  /** A socket keeps the process alive while it reads or writes. */
  private updateHold(): void {
    const holds = this.isReferenced && !this.isClosed && ((this.wantsData && !this.hasEnded) || this.unsent !== undefined)
    if (holds === this.holdsProcess) return
    this.holdsProcess = holds
    holders += holds ? 1 : -1
    keeper ??= setInterval(() => {}, 2 ** 31 - 1)
    if (holders > 0) keeper.ref()
    else keeper.unref()
  }
}

/** Restarts the timer of `socket.setTimeout`. */
export function noteActivity(socket: Socket): void {
  ;(socket as unknown as { _unrefTimer(): void })._unrefTimer()
}

/** Creates an error with the same fields as Node's own system errors. */
export function systemError(code: keyof typeof constants.errno, syscall: string): NodeJS.ErrnoException {
  return Object.assign(new Error(`${syscall} ${code}`), { code, syscall, errno: -constants.errno[code] })
}
