/**
 * Delays the reads of a socket until its `FairScheduler` has time for them. This works below sockets and codecs, and so for every protocol.
 * At most two reads are held; further bytes stay in the kernel. A socket whose reads are small (read-size.ts) gets a large one in its turn,
 * unless the small one has made its owner pause.
 */
import { readSync } from 'node:fs'
import { Socket } from 'node:net'
import type { FairScheduler, Work } from '../time/fair-scheduler.ts'
import { Block } from './block-pool.ts'
import { streamHandleOf, type StreamHandle } from './handles.ts'
import { RawSocket } from './raw-socket.ts'
import { readBuffer } from './read-buffer.ts'
import { smallReadBytes } from './read-size.ts'
import { streamBinding } from './stream-binding.ts'

export const readGateLimits = {
  /** One read may contain hundreds of requests. It is delivered in slices that take about `sliceMs`. */
  sliceMs: 1,
  firstSliceBytes: 4096,
  minSliceBytes: 256,
  /** A longer read is assumed to be part of a long body. */
  messageBytes: 8192,
  /** While more sockets than this wait, a held read gets memory of its own size instead of a pooled block. */
  pooledSockets: 32,
} as const

type GatedHandle = StreamHandle & { gate: ReadGate }

/**
 * Schedules the reads of `socket` with `scheduler`. The socket must not be passed to `node:tls`, `node:http` or `node:http2` afterwards,
 * which would bypass the gate and skip the bytes that it holds.
 */
export function gateReads(socket: object, scheduler: FairScheduler): void {
  // Wait until the socket is connected, because Node may still replace its handle.
  if (socket instanceof Socket && socket.connecting) return void socket.once('connect', () => gateReads(socket, scheduler))
  const handle = socket instanceof RawSocket ? socket.handle : streamHandleOf(socket)
  if (!streamBinding || typeof handle?.onread !== 'function') return
  // TLS over a stream in memory has no descriptor. The gate would take it for a closed socket, and never deliver a held read.
  if ((handle._parent ?? handle).fd >= 0) (handle as GatedHandle).gate ??= new ReadGate(handle, scheduler)
}

/** Returns the bytes that were read from a socket and wait for its turn. */
export function heldBytesOf(socket: object): number {
  const handle = socket instanceof RawSocket ? socket.handle : streamHandleOf(socket)
  return (handle as Partial<GatedHandle> | undefined)?.gate?.heldBytes ?? 0
}

interface HeldRead {
  bytes: Buffer
  block?: Block
  /** Set if Node allocated the bytes, for a socket that does not use the shared buffer. */
  memory?: ArrayBuffer
}

/** Stands between a handle and its owner, which continues to set `onread` and to start and stop reading. */
class ReadGate implements Work {
  listener: StreamHandle['onread']
  /** Bytes that the gate has read itself, which the handle does not count. */
  ownBytes = 0
  private readonly handle: StreamHandle
  private readonly native: StreamHandle
  private readonly scheduler: FairScheduler
  /** The reads that wait, possibly followed by the status code of the end or of an error. */
  private readonly held: (HeldRead | number)[] = []
  private sliceBytes: number = readGateLimits.firstSliceBytes
  private lastBytes = 0
  private isPausedByOwner = false
  private isStopped = false
  private hasEnded = false
  /** After the held reads, the gate reads once more by itself. */
  private hasMore = false

  constructor(handle: StreamHandle, scheduler: FairScheduler) {
    this.handle = handle
    this.native = Object.getPrototypeOf(handle) as StreamHandle
    this.scheduler = scheduler
    this.listener = handle.onread
    handle.onread = onRead
    Object.defineProperties(handle, overrides)
  }

  get hasStep(): boolean {
    return (this.held.length > 0 || this.hasMore) && !this.isPausedByOwner && (this.handle._parent ?? this.handle).fd >= 0
  }

  get heldBytes(): number {
    return this.held.reduce<number>((sum, each) => sum + (typeof each === 'number' ? 0 : each.bytes.length), 0)
  }

  get bytesRead(): number {
    return Reflect.get(this.native, 'bytesRead', this.handle) + this.ownBytes
  }

  readStart(): number {
    this.isPausedByOwner = false
    if (this.held.length > 0) this.scheduler.enqueue(this)
    if (this.held.length > 0 || this.hasMore || this.hasEnded) return 0
    this.isStopped = false
    return this.native.readStart.call(this.handle)
  }

  readStop(): number {
    this.isPausedByOwner = true
    this.hasMore = false
    return this.stop()
  }

  /** Returns the result of `onread`. */
  read(memory: ArrayBuffer | undefined): Buffer | undefined {
    const result = streamBinding!.streamBaseState[streamBinding!.kReadBytesOrError]!
    const size = this.handle.readSize
    if (size) size.isGated = true
    if (result !== 0) this.accept(result, memory)
    if (size === undefined || result < 0 || (result >= smallReadBytes && this.handle.fd < 0)) return undefined
    const isFilled = size.isFilledBy(result)
    const next = size.choose(result, !this.isPausedByOwner)
    if (isFilled && !size.isBulk && !size.isLimited && !this.isPausedByOwner) {
      this.hasMore = true
      this.stop()
      this.scheduler.enqueue(this)
    }
    return next
  }

  private accept(result: number, memory: ArrayBuffer | undefined): void {
    const { scheduler, held } = this
    if (result < 0) this.hasEnded = true
    if (scheduler.hasTime && held.length === 0 && result <= this.sliceBytes) {
      const startMs = scheduler.now()
      this.deliver(result, memory)
      return this.took(scheduler.charge(startMs))
    }
    held.push(result < 0 ? result : hold(result, memory, scheduler.waitingCount <= readGateLimits.pooledSockets))
    // Do not stop reading after one short message: a client that awaits its response sends nothing more, so two system calls can be saved.
    if (held.length > 1 || result > readGateLimits.messageBytes) this.stop()
    scheduler.enqueue(this)
  }

  step(): void {
    const next = this.held.shift()
    if (next === undefined) return this.readMore()
    if (typeof next === 'number') return this.deliver(next, undefined)
    const { bytes, block, memory } = next
    const length = Math.min(bytes.length, this.sliceBytes)
    if (memory === undefined) bytes.copy(readBuffer, 0, 0, length)
    if (length < bytes.length) this.held.unshift({ ...next, bytes: bytes.subarray(length) })
    else block?.release()
    if (this.held.length === 0 && this.isStopped) this.readStart()
    streamBinding!.streamBaseState[streamBinding!.kArrayBufferOffset] = bytes.byteOffset
    this.deliver(length, memory)
  }

  took(ms: number): void {
    const { sliceMs, minSliceBytes } = readGateLimits
    const bytes = this.lastBytes
    if (ms > sliceMs && bytes > minSliceBytes) this.sliceBytes = Math.max(minSliceBytes, Math.floor((bytes * sliceMs) / ms))
    else if (ms < sliceMs / 2) this.sliceBytes = Math.max(this.sliceBytes, 2 * bytes)
  }

  private readMore(): void {
    const result = readNow(this.handle.fd, Math.min(this.sliceBytes, readBuffer.length))
    this.hasMore = false
    if (result < 0) this.hasEnded = true
    else this.ownBytes += result
    this.readStart()
    if (result !== 0) this.deliver(result, undefined)
  }

  private deliver(result: number, memory: ArrayBuffer | undefined): void {
    this.lastBytes = streamBinding!.streamBaseState[streamBinding!.kReadBytesOrError] = result
    this.listener.call(this.handle, memory)
  }

  private stop(): number {
    this.isStopped = true
    return this.native.readStop.call(this.handle)
  }
}

/** Reads into the shared buffer, and returns the length or an error code. At the end of the stream it returns 0, and the handle reports that end. */
function readNow(fd: number, maxBytes: number): number {
  try {
    return readSync(fd, readBuffer, 0, maxBytes, null)
  } catch (error) {
    const { code, errno } = error as NodeJS.ErrnoException
    return code === 'EAGAIN' ? 0 : errno!
  }
}

function hold(length: number, memory: ArrayBuffer | undefined, mayUseBlock: boolean): HeldRead {
  if (memory) return { bytes: Buffer.from(memory, streamBinding!.streamBaseState[streamBinding!.kArrayBufferOffset], length), memory }
  if (length <= readGateLimits.messageBytes || !mayUseBlock) return { bytes: Buffer.from(readBuffer.subarray(0, length)) }
  const block = Block.take()
  return { bytes: block.bytes.subarray(0, readBuffer.copy(block.bytes, 0, 0, length)), block }
}

function onRead(this: GatedHandle, memory?: ArrayBuffer): Buffer | undefined {
  return this.gate.read(memory)
}

const overrides = Object.getOwnPropertyDescriptors({
  get onread() {
    return this.gate.listener
  },
  set onread(listener) {
    this.gate.listener = listener
  },
  get bytesRead() {
    return this.gate.bytesRead
  },
  readStart() {
    return this.gate.readStart()
  },
  readStop() {
    return this.gate.readStop()
  },
} satisfies Partial<StreamHandle> & ThisType<GatedHandle>)
