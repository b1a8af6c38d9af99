/**
 * Detects quickly that an agent is back after an outage, because its proxies miss every revocation until they reconnect. A refused
 * connection costs little, but a process may have hundreds of sidecars, so only one of them retries often, and wakes the others.
 */
const retryMs = 400

/** The waiting proxies by agent address. Only the first of each set retries often. */
const waiting = new Map<string, Set<AgentWait>>()

export class AgentWait {
  readonly #retryNow: () => void
  #agent: string | undefined

  constructor(retryNow: () => void) {
    this.#retryNow = retryNow
  }

  /** Call it when the agent has refused a connection. Returns the longest wait before the next attempt. */
  nextMs(agent: string): number {
    if (agent !== this.#agent) this.end()
    this.#agent = agent
    const all = waiting.get(agent) ?? new Set()
    waiting.set(agent, all.add(this))
    return all.values().next().value === this ? retryMs * (0.5 + Math.random() / 2) : Infinity
  }

  /**
   * Stops waiting, and makes the other proxies of this agent retry at once. Call it after any result other than a refused connection, and
   * on close.
   */
  end(): void {
    if (this.#agent === undefined) return
    const all = waiting.get(this.#agent)!
    waiting.delete(this.#agent)
    for (const each of all) each.#agent = undefined
    for (const each of all) if (each !== this) each.#retryNow()
  }
}
