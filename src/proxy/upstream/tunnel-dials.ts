/**
 * The dials that TCP connections have begun because no session was open. An app's pool opens its connections at once, and each would
 * otherwise get a session of its own.
 */
import type { Clock } from '../../lib/clock.ts'
import { addressOf, type Endpoint } from '../../mesh/snapshot/snapshot.ts'

/** A TCP connection waits this long for the dials of others, before it dials by itself. */
export const joinDialMs = 1000

const keyOf = (endpoint: Endpoint) => `${addressOf(endpoint)} ${endpoint.keyed?.instance.id ?? ''}`

export class TunnelDials {
  readonly #clock: Clock
  readonly #dials = new Map<string, Set<Promise<unknown>>>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Records a dial until it settles. A session that it opens must be in the pool by then. */
  track<T>(endpoint: Endpoint | undefined, dial: Promise<T>): Promise<T> {
    if (endpoint === undefined) return dial
    const key = keyOf(endpoint)
    const dials = this.#dials.get(key) ?? new Set()
    this.#dials.set(key, dials.add(dial))
    return dial.finally(() => dials.delete(dial) && dials.size === 0 && this.#dials.delete(key))
  }

  /** Waits for the dials to an endpoint. Returns undefined if there are fewer than `wanted`, so that the caller should dial too. */
  join(endpoint: Endpoint, wanted: number): Promise<void> | undefined {
    const dials = this.#dials.get(keyOf(endpoint))
    if (dials === undefined || dials.size < wanted) return undefined
    return new Promise(resolve => {
      const timer = this.#clock.after(joinDialMs, resolve)
      void Promise.allSettled(dials).then(() => {
        timer.cancel()
        resolve()
      })
    })
  }
}
