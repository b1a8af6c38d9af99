/**
 * Decides when to replace the connections to a peer's gateways, in order to rebalance them. A gateway assigns each connection to one
 * instance, so a new or returning instance gets no requests over existing connections.
 *
 * When the number of instances grows, all older connections become due for replacement, and their owner replaces them one by one. A
 * sidecar's restart may not change that number, because a peer exports the health of applications and not of sidecars. So after an instance
 * has closed its connections, the remaining connections become due several times, at growing intervals. Connections never become due more
 * often than every `everyMs`.
 */
import { realSources, type Sources } from './picker.ts'

export const rebalanceLimits = {
  everyMs: 5000,
  /**
   * Delay between an increase in the number of instances and the rebalancing, so that the gateways learn of the new instances first. It is
   * multiplied by a random factor of 1 to 2, so that callers do not all reconnect at once.
   */
  settleMs: 500,
  /** Delay between an instance closing its connections and the rebalancing. It is multiplied by the same random factor. */
  restartMs: 2000,
  /**
   * How long to keep rebalancing for an instance that may be restarting. If it returns later, it gets traffic only as connections expire.
   */
  longestRestartMs: 300_000,
} as const

export class Rebalance {
  readonly #sources: Sources
  #instances: number | undefined
  /** When connections next become due for replacement; 0 if no replacement is planned. */
  #dueMs = 0
  #beforeMs = 0
  /** When an instance last closed a connection; 0 once it is no longer expected back. */
  #lostMs = 0

  constructor(sources: Sources = realSources) {
    this.#sources = sources
  }

  /** Records the number of healthy instances; pass undefined if it is unknown. */
  update(instances: number | undefined): void {
    const grew = instances !== undefined && this.#instances !== undefined && instances > this.#instances
    this.#instances = instances
    if (grew) this.#after(rebalanceLimits.settleMs)
  }

  /** Records that the server closed a connection, or announced that it will. */
  lost(): void {
    // With a single instance, no connections to other instances exist that could be rebalanced.
    if (this.#instances === undefined || this.#instances < 2) return
    this.#lostMs = this.#sources.now()
    this.#after(rebalanceLimits.restartMs)
  }

  /** Connections opened before this time are due for replacement. */
  get beforeMs(): number {
    if (this.#dueMs === 0) return this.#beforeMs
    const now = this.#sources.now()
    if (now < this.#dueMs) return this.#beforeMs
    this.#beforeMs = now
    this.#dueMs = 0
    const awayMs = now - this.#lostMs
    if (this.#lostMs > 0 && awayMs < rebalanceLimits.longestRestartMs) this.#dueMs = now + Math.max(rebalanceLimits.everyMs, awayMs / 2)
    else this.#lostMs = 0
    return this.#beforeMs
  }

  #after(ms: number): void {
    const soon = this.#sources.now() + ms * (1 + this.#sources.random())
    const dueMs = this.#beforeMs === 0 ? soon : Math.max(soon, this.#beforeMs + rebalanceLimits.everyMs)
    this.#dueMs = this.#dueMs === 0 ? dueMs : Math.min(this.#dueMs, dueMs)
  }
}
