/**
 * Prevents connections without a node certificate from crowding out nodes. A join takes less than a second, so the oldest connection is
 * closed when there are too many. A flood thus evicts its own connections, and new hosts can still join.
 */
import type { Socket } from 'node:net'

type Address = Pick<Socket, 'remoteAddress' | 'remotePort'>

export class UnauthenticatedConnections {
  readonly #limit: number
  /** The open connections by remote address and port, oldest first. */
  readonly #open = new Map<string, Socket>()

  constructor(limit: number) {
    this.#limit = limit
  }

  /** Tracks a new connection. Call it before the TLS handshake. */
  add(socket: Socket): void {
    const key = keyOf(socket)
    this.#open.set(key, socket)
    socket.once('close', () => {
      if (this.#open.get(key) === socket) this.#open.delete(key)
    })
    if (this.#open.size <= this.#limit) return
    const [oldest, first] = this.#open.entries().next().value!
    this.#open.delete(oldest)
    first.destroy()
  }

  /** Stops tracking a connection once it has authenticated. `socket` may be the TCP socket or the TLS socket over it. */
  isNode(socket: Address): void {
    this.#open.delete(keyOf(socket))
  }
}

function keyOf({ remoteAddress, remotePort }: Address): string {
  return `${remoteAddress} ${remotePort}`
}
