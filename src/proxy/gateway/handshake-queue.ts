/**
 * Schedules the TLS handshakes of guests and of reverse sessions, which anyone on the internet can cause. Source addresses take turns, so a
 * flood delays mostly its own handshakes. Many turns of the event loop pass between two handshakes, because Node accepts only one connection
 * per turn. Without that pause, a flood would wait in the kernel's accept queue, ahead of every other client.
 */
import type { Socket } from 'node:net'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { sourceOf } from '../quotas/client-sources.ts'
import { tlsServerLimits } from '../identity/tls-server.ts'

/**
 * The pause between two handshakes lasts `turns` turns of the event loop, but at most `ms`. The time limit lets a busy gateway, whose turns
 * are long, still run handshakes. On a slow machine, it grows to the duration of this many `handshakes`.
 */
const pause = { turns: 20, ms: 20, handshakes: 8 } as const

export class HandshakeQueue {
  /** The waiting handshakes by source address, in the order in which the sources are served. No set is empty. */
  readonly #bySource = new Map<string, Set<() => void>>()
  readonly #now: () => number
  #isRunning = false

  constructor(now = () => performance.now()) {
    this.#now = now
  }

  /**
   * Calls `begin`, which must not throw, when it is this connection's turn. A connection that waits for longer than `maxWaitMs` is
   * closed.
   */
  add(socket: Socket, begin: () => void, maxWaitMs: number = tlsServerLimits.handshakeMs): void {
    const source = sourceOf(socket.remoteAddress ?? '')
    const waiting = this.#bySource.get(source) ?? new Set()
    const timer = setTimeout(() => socket.destroy(), maxWaitMs).unref()
    const leave = () => {
      clearTimeout(timer)
      socket.off('close', leave)
      waiting.delete(start)
      if (waiting.size === 0) this.#bySource.delete(source)
    }
    const start = () => {
      leave()
      if (!socket.destroyed) begin()
    }
    socket.once('close', leave)
    this.#bySource.set(source, waiting.add(start))
    if (!this.#isRunning) void this.#run()
  }

  async #run(): Promise<void> {
    this.#isRunning = true
    await nextTurn()
    while (this.#bySource.size > 0) {
      const beganMs = this.#now()
      this.#startNext()
      // Node reads the ClientHello in the next tick.
      await new Promise(resolve => process.nextTick(resolve))
      const untilMs = this.#now() + Math.max(pause.ms, pause.handshakes * (this.#now() - beganMs))
      for (let turn = 0; turn < pause.turns && (turn === 0 || this.#now() < untilMs); turn++) await nextTurn()
    }
    this.#isRunning = false
  }

  #startNext(): void {
    const [source, waiting] = this.#bySource.entries().next().value!
    this.#bySource.delete(source)
    this.#bySource.set(source, waiting)
    waiting.values().next().value!()
  }
}
