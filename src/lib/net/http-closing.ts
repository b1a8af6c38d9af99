/**
 * Closes Node's HTTP servers without cutting a connection that was just accepted. Node 26 counts a connection as idle until its first
 * request arrives, and a client retries only on a connection that it has reused.
 */
import type { Server } from 'node:http'
import type { Socket } from 'node:net'

/** How long a closing server waits for its requests, such as a readiness probe that it accepted just before a hot restart. */
const lastRequestMs = 1000

/** Limits `closeIdleConnections`, and so `close`, to the connections that have received nothing since a complete response. */
export function keepNewConnections(server: Server): Server {
  const latest = new Map<Socket, { bytesRead?: number }>()
  server.on('request', ({ socket }, response) => {
    if (!latest.has(socket)) socket.once('close', () => latest.delete(socket))
    const exchange: { bytesRead?: number } = {}
    latest.set(socket, exchange)
    response.once('finish', () => (exchange.bytesRead = socket.bytesRead))
  })
  server.closeIdleConnections = () => {
    for (const [socket, { bytesRead }] of latest) if (bytesRead === socket.bytesRead) socket.destroy()
  }
  return server
}

/** Stops accepting, and resolves when all connections have ended or were cut. */
export function closeAfterRequests(server: Server): Promise<void> {
  return new Promise(resolve => {
    const finish = () => {
      clearTimeout(timer)
      server.closeAllConnections()
      resolve()
    }
    const timer = setTimeout(finish, lastRequestMs)
    server.close(finish)
  })
}
