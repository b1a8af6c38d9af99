/**
 * Probes ejected addresses: opens a connection in the background before the ejection ends, so that requests need not try them. One timer for all
 * addresses of an upstream, and none while no address is ejected.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { timerDelay } from '../../lib/duration.ts'
import type { Outlier } from '../../mesh/balance/outlier.ts'

export const probeLimits = {
  /**
   * An upstream that reaches no endpoint is probed for this long after its last call. The probes of a thousand idle upstreams would keep
   * an overloaded gateway from recovering.
   */
  idleMs: 30_000,
  /** Calls that have no endpoint left cause a probe at most this often. */
  forCallsMs: 500,
}

export class Probes {
  readonly #outlier: Outlier
  readonly #dial: (address: string) => Promise<void>
  #timer: NodeJS.Timeout | undefined
  #timerAtMs = 0
  #closed = false
  /** The next probe for calls, until it begins. */
  #next: Promise<void> | undefined
  #nextAtMs = 0

  /** `dial` must report its result to `outlier`, and call `schedule` again if it failed. */
  constructor(outlier: Outlier, dial: (address: string) => Promise<void>) {
    this.#outlier = outlier
    this.#dial = dial
  }

  /** Schedules the next probe. Call it when an address was ejected. `probeMs` is the timeout of one attempt. */
  schedule(probeMs: number): void {
    const atMs = this.#outlier.nextProbeMs
    if (atMs === undefined || this.#closed || (this.#timer !== undefined && this.#timerAtMs <= atMs)) return
    clearTimeout(this.#timer)
    this.#timerAtMs = atMs
    this.#timer = setTimeout(
      () => {
        this.#timer = undefined
        for (const address of this.#outlier.takeProbes(probeMs)) void this.#dial(address)
        this.schedule(probeMs)
      },
      timerDelay(Math.max(1, atMs - performance.now())),
    )
    this.#timer.unref()
  }

  /**
   * Resolves when a probe that begins after this call has ended, or has had `waitMs`. Calls share that probe. An earlier one would not
   * do, because its lost SYN may not be repeated for seconds.
   */
  awaitNext(address: string, waitMs: number): Promise<void> {
    return (this.#next ??= delay(Math.max(0, this.#nextAtMs - performance.now())).then(() => {
      this.#next = undefined
      this.#nextAtMs = performance.now() + probeLimits.forCallsMs
      return this.#closed ? undefined : Promise.race([this.#dial(address), delay(waitMs, undefined, { ref: false })])
    }))
  }

  close(): void {
    this.#closed = true
    clearTimeout(this.#timer)
  }
}
