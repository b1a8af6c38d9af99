/** A connection from the app. It may be a `RawSocket` while it carries HTTP/1.1 or a TCP service, and is otherwise a Node socket. */
import type { Socket } from 'node:net'
import { RawSocket } from '../../lib/node-internals/raw-socket.ts'
import type { ByteStream } from '../io/byte-stream.ts'

export interface ClientSocket
  extends ByteStream, Pick<Socket, 'bytesRead' | 'bytesWritten' | 'readable' | 'writableEnded' | 'remoteAddress' | 'remotePort'> {
  readonly localAddress?: string | undefined
  readonly localPort?: number | undefined
  prependOnceListener(event: 'close', listener: () => void): unknown
  unshift(bytes: Buffer): void
  setKeepAlive(enable: boolean, idleMs?: number): unknown
}

/** Converts a client socket to a Node socket. From then on, the caller must read and write only the result. */
export function toNodeSocket(socket: ClientSocket): Socket {
  return socket instanceof RawSocket ? socket.release() : (socket as Socket)
}
