/**
 * Stops the processes that still drain after hot restarts. Each gives its successor a pipe, which is passed on with the listening sockets until its owner
 * exits. A signal would not do: process ids are reused, and the second one after that of systemd would cut the drain short.
 */
import { randomUUID } from 'node:crypto'
import { Socket } from 'node:net'

const prefix = 'predecessor '

export function stopPipeName(): string {
  return `${prefix}${randomUUID()}`
}

export class Predecessors {
  readonly #pipes: { name: string; fd: number; socket: Socket }[] = []

  /** Removes the pipes from `inherited`. */
  constructor(inherited: Map<string, number>) {
    for (const [name, fd] of inherited) {
      if (!name.startsWith(prefix)) continue
      inherited.delete(name)
      const socket = new Socket({ fd }).on('error', () => {})
      // Reading closes the pipe when its owner exits.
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
