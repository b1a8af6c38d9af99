/**
 * A plain socket that reads and writes its handle directly, without the cost of Node's streams. Rare operations (errors, resets,
 * keep-alive) are left to a `net.Socket` on the same handle, which an accepted connection gets only when it needs one. Listeners
 * get the shared read buffer.
 */
import { Socket, type AddressInfo, type Server, type SocketConstructorOpts } from 'node:net'
import { getSystemErrorName } from 'node:util'
import { streamHandleOf, systemError, type StreamHandle } from './handles.ts'
import { HandleWriter, type WriterOwner } from './handle-writer.ts'
import { beginRead, endRead, readBuffer } from './read-buffer.ts'
import { ReadSize } from './read-size.ts'
import { socketOptions, useSharedBuffer } from './socket-reads.ts'
import { resetSocket } from './socket-reset.ts'
import { streamBinding } from './stream-binding.ts'

type Listener = (value?: never) => void
type Event = 'data' | 'end' | 'drain' | 'error' | 'close'
type OwnedHandle = StreamHandle & { raw: RawSocket }

const UV_EOF = -4095

/** Makes a listening TCP server emit `connection` with raw sockets, where Node allows that. */
export function acceptRawSockets(server: Server): void {
  const handle = streamHandleOf(server) as { fd?: number; onconnection?: (status: number, client?: StreamHandle) => void } | undefined
  const usual = handle?.onconnection
  const bound = server.address()
  // A worker of `node:cluster` has no descriptor.
  if (!streamBinding || !usual || handle.fd === undefined || bound === null || typeof bound === 'string') return
  const local = bound.address === '0.0.0.0' || bound.address === '::' ? undefined : bound
  handle.onconnection = (status, client) => {
    if (status === 0) server.emit('connection', new RawSocket(client!, undefined, local))
    else usual.call(handle, status, client)
  }
}

/**
 * Wraps a connected plain socket in a `RawSocket`, which takes over its reads and writes. The Node socket still ends, closes and counts
 * bytes. Any other stream is returned unchanged.
 */
export function toRawSocket<S extends object>(stream: S): S | RawSocket {
  if (!streamBinding || !(stream instanceof Socket) || 'encrypted' in stream) return stream
  const handle = streamHandleOf(stream)
  const isOpen = stream.writable && (stream as { _readableState?: { ended: boolean } })._readableState?.ended === false
  const isUnused = stream.writableLength === 0 && stream.listenerCount('data') === 0
  return typeof handle?.onread === 'function' && isOpen && isUnused ? new RawSocket(handle, stream, undefined) : stream
}

export class RawSocket implements WriterOwner {
  readonly copies = true
  acceptsSharedBuffer = true
  /** If set, the socket stays readable after a failed write, and only `writable` becomes false. May be called from within `write`. */
  onFailedWrite: ((error: NodeJS.ErrnoException) => void) | undefined
  destroyed = false
  closed = false
  writable = true
  readableEnded = false
  writableEnded = false
  writableNeedDrain = false
  bytesRead = 0
  bytesWritten = 0
  readonly handle: StreamHandle
  private readonly writer: HandleWriter
  private readonly readSize: ReadSize
  private socket: Socket | undefined
  private nodeOnread: StreamHandle['onread'] | undefined
  private isReleased = false
  private paused = false
  /** Bytes that no listener has taken yet. The handle is not read meanwhile. */
  private unread: Buffer | undefined
  /** The callback of `end`, until everything is written. */
  private onFinish: (() => void) | undefined
  /** State of a half-close that began without a Node socket. */
  private halfClose: 'pending' | 'sent' | undefined
  private remote: Partial<AddressInfo> | undefined
  private local: Partial<AddressInfo> | undefined
  private onData: ((bytes: Buffer) => void) | undefined
  private onError: ((error: Error) => void) | undefined
  private onEnd: Listener | undefined
  private onDrain: Listener | undefined
  private onClose: Listener | undefined

  constructor(handle: StreamHandle, socket: Socket | undefined, local: AddressInfo | undefined) {
    this.handle = handle
    this.local = local
    this.writer = new HandleWriter(handle, this)
    ;(handle as OwnedHandle).raw = this
    if (socket) {
      this.paused = socket.isPaused()
      socket.pause()
      const chunks: Buffer[] = []
      while (socket.readableLength > 0) chunks.push(socket.read() as Buffer)
      if (chunks.length > 0) this.unread = Buffer.concat(chunks)
      handle.readStop()
      this.attach(socket)
    } else handle.onread = onRead
    this.readSize = ReadSize.begin(handle)
    this.flow()
  }

  get readable(): boolean {
    return !this.destroyed && !this.readableEnded
  }

  get readableLength(): number {
    return this.unread?.length ?? 0
  }

  get writableLength(): number {
    return this.writer.length
  }

  get fd(): number {
    return this.destroyed ? -1 : this.handle.fd
  }

  get remoteAddress(): string | undefined {
    if (this.remote === undefined && !this.destroyed) this.handle.getpeername?.((this.remote = { ...noAddress }))
    return this.remote?.address
  }

  get remotePort(): number | undefined {
    return this.remoteAddress === undefined ? undefined : this.remote!.port
  }

  get localAddress(): string | undefined {
    if (this.local === undefined && !this.destroyed) this.handle.getsockname?.((this.local = { ...noAddress }))
    return this.local?.address
  }

  get localPort(): number | undefined {
    return this.localAddress === undefined ? undefined : this.local!.port
  }

  on(event: Event, listener: (value: never) => void): this {
    const added = listener as () => void
    if (event === 'close') this.onClose = both(this.onClose, added)
    else if (event === 'error') this.onError = both(this.onError, added)
    else if (event === 'end') this.onEnd = both(this.onEnd, added)
    else if (event === 'drain') this.onDrain = both(this.onDrain, added)
    else {
      this.onData = both(this.onData, added)
      if (this.unread !== undefined) this.flow()
    }
    return this
  }

  once(event: 'close' | 'data', listener: () => void): this {
    let calls = 0
    return this.on(event, event === 'close' ? listener : () => void (calls++ === 0 && listener()))
  }

  prependOnceListener(_event: 'close', listener: () => void): void {
    this.onClose = both(listener, this.onClose ?? (() => {}))
  }

  isPaused(): boolean {
    return this.paused
  }

  pause(): void {
    if (!this.paused && !this.destroyed) this.handle.readStop()
    this.paused = true
  }

  resume(): void {
    if (!this.paused) return
    this.paused = false
    this.flow()
  }

  /** Puts bytes back to be read again. The socket must be paused. */
  unshift(bytes: Buffer): void {
    this.unread = this.unread === undefined ? bytes : Buffer.concat([bytes, this.unread])
  }

  write(data: string | Buffer, _more?: unknown): boolean {
    if (!this.writable) return !this.destroyed
    this.bytesWritten += data.length
    this.writer.write(data)
    // The high-water mark is for corked writes. Once the kernel's buffer is full, more bytes here would only cost memory.
    if (!this.writer.isWriting && this.writer.length < socketOptions.highWaterMark) return true
    this.writableNeedDrain = true
    return false
  }

  cork(): void {
    this.writer.cork()
  }

  uncork(): void {
    this.writer.uncork()
  }

  end(done: () => void = () => {}): void {
    if (this.writableEnded || this.destroyed) return
    this.writableEnded = true
    this.writable = this.writableNeedDrain = false
    this.onFinish = done
    this.writer.flush()
    this.finish()
  }

  destroy(): void {
    if (this.destroyed) return
    this.stop()
    if (this.socket) this.socket.destroy()
    else this.handle.close(() => this.emitClose())
  }

  reset(): void {
    if (this.destroyed) return
    // libuv refuses a reset while a half-close is pending.
    if (this.halfClose === 'pending') return this.destroy()
    resetSocket(this.nodeSocket())
    this.stop()
  }

  setKeepAlive(...settings: [enable: boolean, idleMs?: number]): void {
    if (!this.destroyed) this.nodeSocket().setKeepAlive(...settings)
  }

  unref(): void {
    this.handle.unref()
  }

  /** Continues the connection as one of Node's sockets. Of this object, only `destroy` and `close` work afterwards. */
  release(): Socket {
    if (this.destroyed) return this.socket ?? new Socket().destroy()
    const { handle, unread } = this
    const socket = this.nodeSocket()
    if (this.isReleased) return socket
    this.isReleased = true
    this.unread = this.onData = this.onEnd = this.onDrain = undefined
    handle.readStop()
    handle.reading = this.readableEnded
    handle.onread = this.nodeOnread!
    handle.setNoDelay?.(true)
    useSharedBuffer(socket)
    for (const bytes of this.writer.takeQueued()) socket.write(bytes)
    if (this.halfClose) socket.end()
    if (unread) socket.unshift(unread)
    if (this.paused) socket.pause()
    else socket.read(0)
    return socket
  }

  /** Called by the handle with the number of bytes in the shared buffer, or with an error code. Returns the result of `onread`. */
  handleRead(result: number): Buffer | undefined {
    this.receive(result)
    if (result < 0 || this.isReleased || this.destroyed) return undefined
    return this.readSize.next(result, !this.paused && this.unread === undefined)
  }

  private receive(result: number): void {
    if (result > 0) {
      this.bytesRead += result
      if (this.onData !== undefined) {
        this.onData(beginRead(result))
        return endRead()
      }
      this.unread = Buffer.from(readBuffer.subarray(0, result))
      this.handle.readStop()
    } else if (result === UV_EOF) {
      this.readableEnded = true
      if (this.socket) endReading(this.socket)
      this.onEnd?.()
      if (this.halfClose === 'sent') this.destroy()
    } else if (result < 0) this.fail('read', result)
  }

  flushed(): void {
    this.finish()
    if (!this.writableNeedDrain) return
    this.writableNeedDrain = false
    this.onDrain?.()
  }

  writeFailed(status: number): void {
    if (!this.onFailedWrite) return this.fail('write', status)
    this.writable = false
    this.onFailedWrite(systemError('write', status))
    process.nextTick(() => this.flushed())
  }

  private finish(): void {
    const done = this.onFinish
    if (done === undefined || this.writer.length > 0) return
    this.onFinish = undefined
    if (!this.readableEnded) return this.shutDown(done)
    this.prependOnceListener('close', done)
    this.destroy()
  }

  private shutDown(done: () => void): void {
    if (this.socket) return void this.socket.end(done)
    const oncomplete = () => {
      this.halfClose = 'sent'
      done()
      if (this.readableEnded) this.destroy()
    }
    if (this.handle.shutdown(Object.assign(new streamBinding!.ShutdownWrap(), { oncomplete })) === 0) this.halfClose = 'pending'
    else this.nodeSocket().end(done)
  }

  private flow(): void {
    if (this.paused || this.destroyed || this.isReleased) return
    if (this.unread !== undefined) return process.nextTick(() => this.emitUnread())
    const status = this.readableEnded ? 0 : this.handle.readStart()
    if (status < 0 && getSystemErrorName(status) !== 'EALREADY') this.fail('read', status)
  }

  private emitUnread(): void {
    const { unread } = this
    if (unread === undefined || this.paused || this.onData === undefined) return
    this.unread = undefined
    this.onData(unread)
    this.flow()
  }

  private nodeSocket(): Socket {
    return (
      this.socket ??
      this.attach(new Socket({ ...socketOptions, handle: this.handle, manualStart: true } as unknown as SocketConstructorOpts))
    )
  }

  private attach(socket: Socket): Socket {
    const { handle } = this
    this.nodeOnread = handle.onread
    handle.onread = onRead
    // This keeps the Node socket from resuming a paused handle.
    handle.reading = true
    socket.on('error', error => this.onError?.(error)).on('close', () => this.emitClose())
    if (this.readableEnded) endReading(socket)
    return (this.socket = socket)
  }

  private fail(syscall: string, status: number): void {
    if (this.destroyed) return
    this.nodeSocket().destroy(systemError(syscall, status))
    this.stop()
  }

  private stop(): void {
    this.destroyed = true
    this.writable = this.writableNeedDrain = false
    this.unread = this.onFinish = undefined
    this.writer.discard()
    this.readSize.release()
  }

  private emitClose(): void {
    this.stop()
    this.closed = true
    this.onClose?.()
    this.onData = this.onEnd = this.onDrain = this.onError = this.onClose = this.onFailedWrite = undefined
  }
}

const noAddress = { address: undefined, family: undefined, port: undefined } as unknown as Partial<AddressInfo>

function onRead(this: OwnedHandle): Buffer | undefined {
  return this.raw.handleRead(streamBinding!.streamBaseState[streamBinding!.kReadBytesOrError]!)
}

function endReading(socket: Socket): void {
  socket.push(null)
  socket.read(0)
}

function both<T>(first: ((value: T) => void) | undefined, second: (value: T) => void): (value?: T) => void {
  if (first === undefined) return second as () => void
  return function (this: unknown, value) {
    first.call(this, value!)
    second.call(this, value!)
  }
}
