/**
 * Tracks the connections of listeners from the moment they are accepted. A listener closes only after all its connections, and
 * `closeAllConnections` or a list of sessions misses those still in a TLS handshake.
 */
import type { Server, Socket } from 'node:net'

export class OpenSockets {
  readonly #open = new Set<Socket>()

  follow(server: Server): void {
    server.on('connection', socket => {
      this.#open.add(socket)
      socket.once('close', () => this.#open.delete(socket))
    })
  }

  destroy(): void {
    for (const socket of this.#open) socket.destroy()
  }
}
