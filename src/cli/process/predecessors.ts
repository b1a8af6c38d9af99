/**
 * Stops the old processes that are still draining after hot restarts. Each old process gives its successor a pipe on which it listens for a
 * stop request. Every further hot restart hands the pipe on with the listening sockets, until the old process exits. A signal would not
 * work: process IDs are reused, and a second signal after systemd's would cut the drain short.
 */
import { randomUUID } from 'node:crypto'
import { Socket } from 'node:net'

const prefix = 'predecessor '

export function stopPipeName(): string {
  return `${prefix}${randomUUID()}`
}

export class Predecessors {
  readonly #pipes: { name: string; fd: number; socket: Socket }[] = []

  /** Takes over the predecessors' pipes, and removes them from `inherited`. */
  constructor(inherited: Map<string, number>) {
    for (const [name, fd] of inherited) {
      if (!name.startsWith(prefix)) continue
      inherited.delete(name)
      const socket = new Socket({ fd }).on('error', () => {})
      // Keep reading, so that the socket closes when the predecessor exits.
      socket.resume().unref()
      this.#pipes.push({ name, fd, socket })
    }
  }

  descriptors(): [name: string, fd: number][] {
    return this.#pipes.filter(({ socket }) => !socket.destroyed).map(({ name, fd }) => [name, fd])
  }

  stop(): void {
    for (const { socket } of this.#pipes) if (socket.writable) socket.write('stop')
  }
}
