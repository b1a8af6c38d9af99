/**
 * The circuit limits of one upstream (Consul's UpstreamConfig.Limits, Envoy's circuit breakers). It counts requests, waiting requests and
 * connections. Each `begin...` method returns false if its limit is reached. If it returns true, the caller must call the matching `end...`
 * method exactly once.
 */
import type { CircuitLimits } from '../routing/balance-settings.ts'

export class Circuit {
  #limits: CircuitLimits
  #requests = 0
  #pending = 0
  #connections = 0

  constructor(limits: CircuitLimits) {
    this.#limits = limits
  }

  update(limits: CircuitLimits): void {
    this.#limits = limits
  }

  /** Requests that have begun and not ended. */
  get requests(): number {
    return this.#requests
  }

  get pending(): number {
    return this.#pending
  }

  get connections(): number {
    return this.#connections
  }

  beginRequest(): boolean {
    if (this.#requests >= this.#limits.maxConcurrentRequests) return false
    this.#requests += 1
    return true
  }

  endRequest(): void {
    this.#requests -= 1
  }

  /** Counts a request that waits for a connection to be opened, or to be released by another request. */
  beginPending(): boolean {
    if (this.#pending >= this.#limits.maxPendingRequests) return false
    this.#pending += 1
    return true
  }

  endPending(): void {
    this.#pending -= 1
  }

  /** Call this before opening a connection, so that connections that are still being opened count, too. */
  beginConnection(): boolean {
    if (this.#connections >= this.#limits.maxConnections) return false
    this.#connections += 1
    return true
  }

  endConnection(): void {
    this.#connections -= 1
  }
}
