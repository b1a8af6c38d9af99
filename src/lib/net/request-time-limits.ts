/**
 * Makes Node enforce `headersTimeout` and `requestTimeout` of a server that never listens, because another one accepts its connections.
 * Node begins to check them when a server listens, and stops when it is closed.
 */
import type { Server } from 'node:http'

export function enforceTimeLimits(server: Server): void {
  server.emit('listening')
}
