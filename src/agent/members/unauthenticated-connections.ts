/**
 * Keeps connections without a node's certificate from taking the place of nodes. Agents that join need less than a second, so when there are too
 * many, the oldest is closed: a flood ends itself, and new hosts still get in.
 */
import type { Socket } from 'node:net'

type Address = Pick<Socket, 'remoteAddress' | 'remotePort'>

export class UnauthenticatedConnections {
  readonly #limit: number
  /** The oldest first. */
  readonly #open = new Map<string, Socket>()

  constructor(limit: number) {
    this.#limit = limit
  }

  /** Call it before the handshake. */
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

  /** The connection, or the TLS connection over it, is that of a node. */
  isNode(socket: Address): void {
    this.#open.delete(keyOf(socket))
  }
}

function keyOf({ remoteAddress, remotePort }: Address): string {
  return `${remoteAddress} ${remotePort}`
}
