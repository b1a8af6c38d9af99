/**
 * Stops the old processes that are still draining after hot restarts. Each old process gives its successor a pipe on which it listens for a
 * stop request. Every further hot restart hands the pipe on with the listening sockets, until the old process exits. A signal would not
 * work: process IDs are reused, and a second signal after systemd's would cut the drain short.
 * In the other direction, the pipe carries the quota counters of the old process, as lines of JSON.
 */
import { randomUUID } from 'node:crypto'
import { Socket } from 'node:net'
import { createInterface } from 'node:readline'
import type { UsageReport } from '../../proxy/sockets/siblings.ts'

const prefix = 'predecessor '

export function stopPipeName(): string {
  return `${prefix}${randomUUID()}`
}

export class Predecessors {
  onUsage: ((report: UsageReport) => void) | undefined
  readonly #pipes: { name: string; fd: number; socket: Socket }[] = []

  /** Takes over the predecessors' pipes, and removes them from `inherited`. */
  constructor(inherited: Map<string, number>) {
    for (const [name, fd] of inherited) {
      if (!name.startsWith(prefix)) continue
      inherited.delete(name)
      const socket = new Socket({ fd }).on('error', () => {})
      createInterface({ input: socket.unref() })
        .on('line', line => this.#read(line))
        .on('error', () => {})
      this.#pipes.push({ name, fd, socket })
    }
  }

  descriptors(): [name: string, fd: number][] {
    return this.#pipes.filter(({ socket }) => !socket.destroyed).map(({ name, fd }) => [name, fd])
  }

  /** Leaves the pipes to the successor, because a line reaches only one reader. */
  release(): void {
    for (const { socket } of this.#pipes) socket.destroy()
  }

  #read(line: string): void {
    try {
      this.onUsage?.(JSON.parse(line) as UsageReport)
    } catch {
      // During a further hot restart, another process may have read a part of the line. The next report replaces it.
    }
  }

  stop(): void {
    for (const { socket } of this.#pipes) if (socket.writable) socket.write('stop')
  }
}
