/**
 * Prevents a deadlock of node:http2, which stops reading while a write is blocked. Two such peers deadlock when both send more data than
 * fits into the kernel's buffers, which their flow-control windows allow. It suffices that one of them keeps reading, up to its window.
 */
import type { Socket } from 'node:net'
import { Duplex } from 'node:stream'
import { TLSSocket } from 'node:tls'

/** A stream over `socket` that buffers up to `bytes` while its reader is paused. */
export function readAhead(socket: Socket, bytes: number): Duplex {
  const stream = new Duplex({
    readableHighWaterMark: bytes,
    read: () => void socket.resume(),
    writev: (chunks, done) => void socket.write(Buffer.concat(chunks.map(each => each.chunk as Buffer)), done),
    final: done => void socket.end(done),
    destroy(error, done) {
      socket.destroy()
      done(error)
    },
  })
  socket.on('data', (chunk: Buffer) => stream.push(chunk) || socket.pause())
  socket.on('end', () => stream.push(null))
  socket.on('error', (error: Error) => stream.destroy(error))
  socket.on('close', () => stream.destroy())
  // Node would now shut the stream down, and fails an internal assertion if the session writes its GOAWAY during that shutdown.
  stream.on('end', () => stream.destroy())
  // node:http2 applies these two settings only to sockets that it is given directly.
  socket.setNoDelay(true)
  if (socket instanceof TLSSocket) socket.disableRenegotiation()
  return stream
}
