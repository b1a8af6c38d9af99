/**
 * Makes sockets read into one shared buffer. Node allocates 64 KiB for every read of a plain socket and a buffer for every TLS record,
 * which is a large part of the cost of a small message and half the garbage of a long one. Node's option `onread` avoids this, but only
 * for outgoing connections without TLS. Here the same mechanism is enabled for all sockets, through Node's internal fields; where they do
 * not exist, a socket is read as usual. Listeners get a copy of the bytes unless they accept the shared buffer (io/read-buffer.ts).
 */
import { Socket, type SocketConstructorOpts } from 'node:net'
import { readBuffer, type SharedBufferReader } from '../io/read-buffer.ts'

/**
 * Options of all sockets and servers. Half-open, because the end of a request must not end its response. The high-water mark is above the
 * size of one read; otherwise every read of a long body would pause its source.
 */
export const socketOptions = { allowHalfOpen: true, noDelay: true, highWaterMark: 2 * readBuffer.length } as const

/** The symbols under which Node stores the options of `onread`. */
const slots = slotsOf(new Socket({ onread: { buffer: () => readBuffer, callback: () => true } } as SocketConstructorOpts))

/** Makes a socket read into the shared buffer. Must be called before anything was read from it. */
export function useSharedBuffer<S extends Socket>(socket: S): S {
  const { _handle: handle } = socket as unknown as { _handle?: { useUserBuffer?: (buffer: Buffer) => void; _parent?: object } | null }
  if (slots === undefined || typeof handle?.useUserBuffer !== 'function') return socket
  // TLS over a stream of a session decrypts while the session is still reading the rest of its own bytes from the buffer.
  const { _parent: below } = handle
  if (below?.constructor.name === 'JSStream') return socket
  Object.assign(socket, { [slots.kBuffer]: true, [slots.kBufferGen]: () => readBuffer, [slots.kBufferCb]: onRead })
  handle.useUserBuffer(readBuffer)
  return socket
}

/** Called with the number of bytes in the buffer. Returning false pauses reading. */
function onRead(this: Socket, length: number): boolean {
  const bytes = readBuffer.subarray(0, length)
  if (
    this.readableLength === 0 &&
    !this.isPaused() &&
    this.emit('data', (this as SharedBufferReader).acceptsSharedBuffer === true ? bytes : Buffer.from(bytes))
  )
    return true
  // There is no listener yet, or earlier bytes are still queued: keep the order.
  return this.push(Buffer.from(bytes))
}

function slotsOf(socket: Socket): { kBuffer: symbol; kBufferGen: symbol; kBufferCb: symbol } | undefined {
  const found = new Map(Object.getOwnPropertySymbols(socket).map(symbol => [symbol.description, symbol]))
  const [kBuffer, kBufferGen, kBufferCb] = ['kBuffer', 'kBufferGen', 'kBufferCb'].map(name => found.get(name))
  return kBuffer && kBufferGen && kBufferCb ? { kBuffer, kBufferGen, kBufferCb } : undefined
}
