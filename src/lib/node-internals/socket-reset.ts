/**
 * Closes a socket with a TCP reset, so that a truncated transfer does not look complete. Destroys it without one if it is a unix socket, which has no
 * reset: Node would throw. So it does while its half-close is being sent: libuv refuses to reset such a socket, and Node would then leak it and spin when the
 * process exits.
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
 * Leaving out close_notify is not enough: Node reads that as an ordinary end. `resetAndDestroy` throws for a TLS socket, so its TCP handle is made to reset
 * when Node closes it. Where these fields do not exist, the socket is closed without a reset.
 */
function resetTls(socket: TLSSocket): void {
  const tcp = streamHandleOf(socket)?._parent
  if (typeof tcp?.reset === 'function') tcp.close = tcp.reset
  socket.destroy()
}
