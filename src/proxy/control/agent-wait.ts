/**
 * Finds out quickly when an agent that is down listens again: until then, its proxies miss every revocation. A refused connection costs little,
 * but a process may have hundreds of sidecars, so only one of them retries often, and wakes the others.
 */
const retryMs = 400

/** By the address of the agent. The first of each set retries often. */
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

  /** Call it after any other result, and at the end. The others retry at once. */
  end(): void {
    if (this.#agent === undefined) return
    const all = waiting.get(this.#agent)!
    waiting.delete(this.#agent)
    for (const each of all) each.#agent = undefined
    for (const each of all) if (each !== this) each.#retryNow()
  }
}
