/** Aborts a stream of any kind, so that the other side can tell the abort from an ordinary end. A socket is aborted with a TCP reset. */
import { Socket } from 'node:net'
import { RawSocket } from '../../lib/node-internals/raw-socket.ts'
import { resetSocket } from '../../lib/node-internals/socket-reset.ts'
import type { ByteStream } from './byte-stream.ts'

export function resetStream(stream: ByteStream): void {
  if (stream instanceof Socket) resetSocket(stream)
  else if (stream instanceof RawSocket) stream.reset()
  else stream.destroy()
}
