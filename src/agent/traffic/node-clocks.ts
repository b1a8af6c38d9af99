/** The wall clocks of the client agents and agentless proxies that this server hears, in memory only. */
import type { Clock } from '../../lib/clock.ts'

/** Client agents send their time once a minute. */
const keptMs = 150_000

export class NodeClocks {
  readonly #clock: Clock
  /** By node, in the order of their arrival. */
  readonly #readings = new Map<string, { wallMs: number; atMs: number }>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Ignores a value that is no time. */
  note(node: string, wallMs: number): void {
    if (!Number.isFinite(wallMs)) return
    this.#readings.delete(node)
    this.#readings.set(node, { wallMs, atMs: this.#clock.monotonicMs() })
    this.#dropOld()
  }

  /** Returns the current time of each node, extrapolated from its last report. */
  list(): [node: string, nowMs: number][] {
    this.#dropOld()
    const nowMs = this.#clock.monotonicMs()
    return [...this.#readings].map(([node, { wallMs, atMs }]) => [node, Math.round(wallMs + nowMs - atMs)])
  }

  #dropOld(): void {
    for (const [node, { atMs }] of this.#readings) {
      if (this.#clock.monotonicMs() - atMs < keptMs) return
      this.#readings.delete(node)
    }
  }
}
