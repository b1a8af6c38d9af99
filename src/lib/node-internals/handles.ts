/** The native handles below Node's sockets and servers, for the jobs that have no public API. */
import { Socket, type AddressInfo } from 'node:net'
import { getSystemErrorName } from 'node:util'
import type { ReadSize } from './read-size.ts'

/** The part of a handle that code outside this folder may use. */
export interface Handle {
  /** The file descriptor; -1 on Windows. */
  fd: number
  close(done?: () => void): void
}

/** The handle of a stream. Its methods return a libuv error code, or 0. */
export interface StreamHandle extends Handle {
  /** Node's own record of `readStart`. */
  reading: boolean
  /** After `useUserBuffer`, it may return the buffer for the next read. Any other result than undefined aborts the process. */
  onread: (memory?: ArrayBuffer) => Buffer | undefined
  /** Set on a plain handle that reads into the shared buffer. */
  readSize?: ReadSize
  readonly bytesRead: number
  readStart(): number
  readStop(): number
  useUserBuffer(buffer: Buffer): void
  writeBuffer(request: object, bytes: Uint8Array): number
  writeLatin1String(request: object, text: string): number
  shutdown(request: object): number
  unref(): void
  setBlocking?(on: boolean): number
  writeQueueSize?: number
  /** The following methods exist only on TCP handles. */
  getpeername?(out: object): number
  getsockname?(out: object): number
  setNoDelay?(on: boolean): number
  reset?: Handle['close']
  /** True if the kernel has unread bytes. */
  hasPendingRead?(): boolean
  /** TLS only: the handle and the socket below it. */
  _parent?: StreamHandle
  _parentWrap?: { stream?: unknown }
}

/** The error that a socket reports for a negative status of its handle. */
export function systemError(syscall: string, status: number): Error {
  const code = getSystemErrorName(status)
  return Object.assign(new Error(`${syscall} ${code}`), { code, syscall })
}

export function streamHandleOf(socket: object): StreamHandle | undefined {
  return (socket as { _handle?: StreamHandle | null })._handle ?? undefined
}

/** Returns the handle of a socket or server. Undefined if that is closed, not open yet, or in memory. */
export const handleOf: (owner: object) => Handle | undefined = streamHandleOf

/**
 * Returns a handle for a listening descriptor. A socket that is never read or written is the only way to get one without accepting
 * connections.
 */
export function handleOfDescriptor(fd: number): Handle {
  return handleOf(new Socket({ fd, readable: false, writable: false }))!
}

/** Sets the blocking mode of a standard stream. Does nothing in a worker thread, whose standard streams have no handle. */
export function setBlocking(stream: object, on: boolean): void {
  streamHandleOf(stream)?.setBlocking?.(on)
}

/**
 * Node fails an HTTP request whose socket has unread bytes, so that no stale response is taken for its own. On a new TLS connection, those
 * bytes are the server's handshake or session tickets. So this turns the check off until the server has sent data.
 */
export function hideHandshakeBytes<S extends Socket>(socket: S): S {
  const hide = () => {
    const handle = streamHandleOf(socket)
    if (handle?.hasPendingRead) handle.hasPendingRead = hasPendingData
  }
  // Node replaces the handle for each address that it tries.
  if (socket.connecting) socket.once('connect', hide)
  hide()
  return socket
}

function hasPendingData(this: StreamHandle): boolean {
  return this.bytesRead !== 0 && this._parent?.hasPendingRead?.() === true
}

/**
 * Overrides the remote address of a socket, in two places: the socket caches it in `_peername`, and a TLS socket on top of it asks the
 * handle.
 */
export function setRemoteAddress(socket: Socket, client: AddressInfo): void {
  streamHandleOf(Object.assign(socket, { _peername: client }))!.getpeername = out => {
    Object.assign(out, client)
    return 0
  }
}

/** The stream that `node:http2` or `node:tls` has wrapped in this socket, if any. */
export function wrappedStream(socket: object): unknown {
  return (socket as { stream?: unknown }).stream ?? streamHandleOf(socket)?._parentWrap?.stream
}

/** The symbols under which a socket stores its option `onread`. */
export function onreadSlots(): { kBuffer: symbol; kBufferGen: symbol; kBufferCb: symbol } | undefined {
  const socket = new Socket({ onread: { buffer: () => Buffer.alloc(1), callback: () => true } })
  const [kBuffer, kBufferGen, kBufferCb] = ['kBuffer', 'kBufferGen', 'kBufferCb'].map(name => slotOf(socket, name))
  return kBuffer && kBufferGen && kBufferCb ? { kBuffer, kBufferGen, kBufferCb } : undefined
}

export function hasOnread(socket: Socket): boolean {
  const slot = slotOf(socket, 'kBufferCb')
  return slot !== undefined && Reflect.get(socket, slot) != null
}

function slotOf(socket: Socket, name: string): symbol | undefined {
  return Object.getOwnPropertySymbols(socket).find(symbol => symbol.description === name)
}
