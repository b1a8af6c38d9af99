/**
 * Makes the death of this process reset a TCP connection. The kernel would otherwise close it in order, and a truncated transfer would look
 * complete. SO_LINGER 0 is set only until this process half-closes or closes the socket itself, so an orderly close still delivers every byte.
 * Does nothing for streams in memory, on other systems than Linux, and without koffi.
 */
import { constants } from 'node:os'
import { systemCalls, type SystemCalls } from '../net/system-calls.ts'
import { readyChannel } from '../ready-channel.ts'
import { streamHandleOf, type StreamHandle } from './handles.ts'

const socketLevel = 1
const options = { error: 4, linger: 13 }
const linger = { abortive: Int32Array.of(1, 0), orderly: Int32Array.of(0, 0) }
const pendingError = new Int32Array(1)
const errorLength = Uint32Array.of(pendingError.byteLength)
/** The TCP handles whose next close or half-close restores the default. */
const armed = new WeakSet<StreamHandle>()

/** The system calls, once loaded. Null if they are not available. */
let system: SystemCalls | null | undefined

function load(): SystemCalls | null {
  if (system !== undefined) return system
  try {
    return (system = process.platform === 'linux' ? systemCalls() : null)
  } catch {
    return (system = null)
  }
}

/** Loads the system calls now, except in an app's process. Otherwise the first connection that needs them blocks for tens of milliseconds. */
export function prepareResets(): void {
  if (readyChannel.hasSubscribers) load()
}

/** A raw socket has its handle in `handle`. */
function topHandleOf(stream: object): StreamHandle | undefined {
  return streamHandleOf(stream) ?? (stream as { handle?: StreamHandle }).handle
}

function tcpHandleOf(stream: object): StreamHandle | undefined {
  const top = topHandleOf(stream)
  const handle = top?._parent ?? top
  return handle?.getpeername !== undefined && handle.fd >= 0 ? handle : undefined
}

function setLinger({ fd }: StreamHandle, value: Int32Array): void {
  if (fd >= 0) system!.setsockopt(fd, socketLevel, options.linger, value, value.byteLength)
}

/** Makes a crash of this process reset the connection. Call it for a connection on which only the close marks the end of the data. */
export function resetOnCrash(stream: { readonly writable: boolean }): void {
  const tcp = stream.writable ? tcpHandleOf(stream) : undefined
  if (tcp === undefined || armed.has(tcp) || load() === null) return
  armed.add(tcp)
  setLinger(tcp, linger.abortive)
  const disarm = () => armed.delete(tcp) && setLinger(tcp, linger.orderly)
  const top = topHandleOf(stream)!
  const [close, shutdown] = [tcp.close.bind(tcp), top.shutdown.bind(top)]
  const closeInOrder: typeof close = done => {
    disarm()
    close(done)
  }
  // Node calls `shutdown` once the kernel has all data.
  const shutDownInOrder: typeof shutdown = request => {
    disarm()
    return shutdown(request)
  }
  // V8 allocates a function literal in the old generation if it is assigned to a property. It would retain the closed connection.
  tcp.close = closeInOrder
  top.shutdown = shutDownInOrder
}

/** Makes a deliberate close of the stream send a TCP reset too, unless all data was written. It has an effect only after `resetOnCrash`. */
export function resetOnClose(stream: object): void {
  const tcp = tcpHandleOf(stream)
  if (tcp) armed.delete(tcp)
}

/**
 * True if the stream ended by a TCP reset. Call it on `end`, because libuv reports a reset that arrives together with data as an ordinary
 * end. It clears the socket's pending error.
 */
export function endedByReset(stream: object): boolean {
  const tcp = tcpHandleOf(stream)
  if (tcp === undefined || load()?.getsockopt(tcp.fd, socketLevel, options.error, pendingError, errorLength) !== 0) return false
  return pendingError[0] === constants.errno.ECONNRESET
}
