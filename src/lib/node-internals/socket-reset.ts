/**
 * Closes a socket with a TCP reset, so that a truncated transfer does not look complete. In two cases the socket is destroyed without a
 * reset. A unix socket has none, and Node would throw. And while a half-close is being sent, libuv refuses the reset, and Node would then
 * leak the socket and spin when the process exits.
 */
import type { Socket } from 'node:net'
import { TLSSocket } from 'node:tls'
import { resetOnClose } from './abortive-close.ts'
import { streamHandleOf } from './handles.ts'

export function resetSocket(socket: Socket): void {
  resetOnClose(socket)
  const isUnix = socket.remoteAddress === undefined
  if (isUnix || (socket.writableEnded && !socket.writableFinished)) socket.destroy()
  else if (socket instanceof TLSSocket) resetTls(socket)
  else if (!socket.destroyed) socket.resetAndDestroy()
}

/**
 * Resets a TLS socket. Leaving out close_notify is not enough: Node reads that as an ordinary end. `resetAndDestroy` throws for a TLS
 * socket, so its TCP handle is made to reset when Node closes it. Where these fields do not exist, the socket is closed without a reset.
 */
function resetTls(socket: TLSSocket): void {
  const tcp = streamHandleOf(socket)?._parent
  if (typeof tcp?.reset === 'function') tcp.close = tcp.reset
  socket.destroy()
}
