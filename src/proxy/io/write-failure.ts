/**
 * Keeps a socket readable after a failed write. A server may respond before it has read the request, and close. The next write then
 * fails, and Node would discard the response that has already arrived. After the failure, `writable` is false and further writes are
 * dropped.
 */
import type { Socket } from 'node:net'
import { RawSocket } from '../../lib/node-internals/raw-socket.ts'

type Done = (error?: Error | null) => void
/** Methods that Node documents for implementers of streams. */
interface Writes {
  _write: (chunk: unknown, encoding: BufferEncoding, done: Done) => void
  _writev?: (chunks: unknown, done: Done) => void
}

export function readAfterFailedWrite(socket: Socket | RawSocket, onFailure: (error: NodeJS.ErrnoException) => void = () => {}): void {
  if (socket instanceof RawSocket) return void (socket.onFailedWrite = onFailure)
  const writes = socket as unknown as Writes
  const { _write: write, _writev: writev } = writes
  let failed = false
  let done: Done = () => {}
  // All writes share this callback, because Node runs one write at a time.
  const settled: Done = error => {
    if (!error || socket.destroyed) return done(error)
    failed = true
    Object.defineProperty(socket, 'writable', { value: false, configurable: true })
    onFailure(error)
    done()
  }
  const writeOne: Writes['_write'] = (chunk, encoding, next) => {
    if (failed) return next()
    done = next
    write.call(socket, chunk, encoding, settled)
  }
  const writeMany: Writes['_writev'] = (chunks, next) => {
    if (failed) return next()
    done = next
    writev!.call(socket, chunks, settled)
  }
  writes._write = writeOne
  if (writev !== undefined) writes._writev = writeMany
}
