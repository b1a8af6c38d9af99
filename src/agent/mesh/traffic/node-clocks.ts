/** Tracks, in memory only, the wall clocks that client agents and agentless proxies report to this server. */
import type { Clock } from '../../../lib/clock.ts'

/** A reading expires after this time. Client agents send their time once a minute. */
const keptMs = 150_000

export class NodeClocks {
  readonly #clock: Clock
  /** The last reading of each node, oldest first. */
  readonly #readings = new Map<string, { wallMs: number; atMs: number }>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Records a node's wall clock. A value that is not a finite number is ignored. */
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
