/** Drains a connection that a configuration change has made obsolete. Only a revoked permission closes one at once. */
import type { ByteStream } from './byte-stream.ts'
import { resetStream } from './reset-stream.ts'
import type { ServedConnection } from './served-connection.ts'

export const retireLimits = {
  /** Grace period for HTTP connections without a request, and for unfinished handshakes. */
  connectionMs: 10_000,
  /**
   * Grace period for in-flight requests, streams and TCP connections, which look idle while they await a response. It equals Envoy's drain
   * time.
   */
  requestsMs: 600_000,
}

const retired = new WeakSet<ByteStream>()

export function retire(socket: ByteStream, served: ServedConnection | undefined): void {
  if (socket.destroyed || retired.has(socket)) return
  retired.add(socket)
  served?.drain()
  const { connectionMs, requestsMs } = retireLimits
  const timers = [
    setTimeout(() => served?.closeWhenIdle?.(), connectionMs).unref(),
    setTimeout(() => cutConnection(socket, served?.isUnframed), served ? requestsMs : connectionMs).unref(),
  ]
  socket.once('close', () => timers.forEach(clearTimeout))
}

/** Closes a connection at once: with a reset if a truncated transfer would otherwise look complete. */
export function cutConnection(socket: ByteStream, isUnframed: boolean | undefined): void {
  if (isUnframed === true && (socket.writable || socket.writableLength > 0)) resetStream(socket)
  else socket.destroy()
}
