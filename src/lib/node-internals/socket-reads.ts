/**
 * Makes sockets read into one shared buffer. Node allocates 64 KiB for every read of a plain socket and a buffer for every TLS record,
 * which is a large part of the cost of a small message and half the garbage of a long one. Node's option `onread` avoids this, but only
 * for outgoing connections without TLS. Here the same mechanism is enabled for all sockets, through Node's internal fields; where they do
 * not exist, a socket is read as usual. Listeners get a copy of the bytes unless they accept the shared buffer (read-buffer.ts).
 */
import type { Socket } from 'node:net'
import type { Duplex } from 'node:stream'
import { onreadSlots, streamHandleOf } from './handles.ts'
import { beginRead, endRead, isSharedBuffer, readBuffer, type SharedBufferReader } from './read-buffer.ts'
import { ReadSize } from './read-size.ts'
import { streamBinding } from './stream-binding.ts'

/**
 * Options of all sockets and servers. Half-open, because the end of a request must not end its response. The high-water mark is above the
 * size of one read; otherwise every read of a long body would pause its source.
 */
export const socketOptions = { allowHalfOpen: true, noDelay: true, highWaterMark: 2 * readBuffer.length } as const

const slots = onreadSlots()
/** Node asks for the next buffer right after `onRead`, without naming the socket. */
let nextBuffer: Buffer | undefined

function takeNextBuffer(): Buffer {
  const buffer = nextBuffer ?? readBuffer
  nextBuffer = undefined
  return buffer
}

/** Makes a socket read into the shared buffer. Must be called before anything was read from it. */
export function useSharedBuffer<S extends Socket>(socket: S): S {
  const handle = streamHandleOf(socket)
  if (slots === undefined || typeof handle?.useUserBuffer !== 'function') return socket
  // TLS over a multiplexed stream cannot use the shared buffer: it would decrypt into that buffer while the multiplexed session is still
  // reading its own bytes from it.
  const { _parent: below } = handle
  if (below?.constructor.name === 'JSStream') return socket
  Object.assign(socket, { [slots.kBuffer]: true, [slots.kBufferGen]: takeNextBuffer, [slots.kBufferCb]: onRead })
  if (below) handle.useUserBuffer(readBuffer)
  else {
    const size = ReadSize.begin(handle)
    socket.once('close', () => size.release())
  }
  return socket
}

/** Called with the number of bytes in the buffer. Returning false pauses reading. */
function onRead(this: Socket, length: number): boolean {
  const bytes = beginRead(length)
  const isTaken =
    this.readableLength === 0 &&
    !this.isPaused() &&
    this.emit('data', (this as SharedBufferReader).acceptsSharedBuffer === true ? bytes : Buffer.from(bytes))
  // If no listener took the bytes, because there is none yet or earlier bytes are still queued, queue them to keep the order.
  const hasRoom = isTaken || this.push(Buffer.from(bytes))
  endRead()
  nextBuffer = streamHandleOf(this)?.readSize?.next(length, hasRoom && !this.isPaused())
  return hasRoom
}

/** Adds the only `data` listener of a socket. Once no earlier bytes are queued, the handle calls it directly, even just after a `pause`. */
export function readDirectly(socket: Duplex & SharedBufferReader, listener: (bytes: Buffer) => void): void {
  socket.acceptsSharedBuffer = true
  socket.on('data', (bytes: Buffer) => {
    const handle = streamHandleOf(socket)
    if (streamBinding && handle && isSharedBuffer(bytes) && socket.listenerCount('data') === 1) {
      const { streamBaseState, kReadBytesOrError } = streamBinding
      const usual = handle.onread
      // Node replaces `onread` when the socket is destroyed.
      handle.onread = memory => {
        const length = streamBaseState[kReadBytesOrError]!
        if (length <= 0) return usual.call(handle, memory)
        listener(beginRead(length))
        endRead()
        return socket.destroyed ? undefined : handle.readSize?.next(length, !socket.isPaused())
      }
    }
    listener(bytes)
  })
}
