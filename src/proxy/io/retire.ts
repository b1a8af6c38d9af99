/** Drains a connection that a configuration change has made obsolete. Only a revoked permission closes one at once. */
import type { Socket } from 'node:net'
import type { ServedConnection } from './served-connection.ts'

export const retireLimits = {
  /** For idle connections, and for those of TCP: they have no request whose end could be awaited, and must not keep a former target in use. */
  connectionMs: 10_000,
  /** For in-flight requests and streams. The same as Envoy's drain time. */
  requestsMs: 600_000,
}

const retired = new WeakSet<Socket>()

export function retire(socket: Socket, served: ServedConnection | undefined, hasRequests: boolean): void {
  if (socket.destroyed || retired.has(socket)) return
  retired.add(socket)
  served?.drain()
  const { connectionMs, requestsMs } = retireLimits
  const timers = [
    setTimeout(() => served?.closeWhenIdle?.(), connectionMs).unref(),
    setTimeout(() => socket.destroy(), served && hasRequests ? requestsMs : connectionMs).unref(),
  ]
  socket.once('close', () => timers.forEach(clearTimeout))
}
