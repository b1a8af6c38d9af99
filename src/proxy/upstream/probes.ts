/**
 * Probes ejected addresses: opens a connection in the background before the ejection ends, so that requests need not try them. One timer for all
 * addresses of an upstream, and none while no address is ejected.
 */
import { timerDelay } from '../../lib/duration.ts'
import type { Outlier } from '../../mesh/balance/outlier.ts'

export const probeLimits = {
  /**
   * An upstream that reaches no endpoint is probed for this long after its last call. The probes of a thousand idle upstreams would keep
   * an overloaded gateway from recovering.
   */
  idleMs: 30_000,
}

export class Probes {
  readonly #outlier: Outlier
  readonly #dial: (address: string) => void
  #timer: NodeJS.Timeout | undefined
  #timerAtMs = 0
  #closed = false

  /** `dial` must report its result to `outlier`, and call `schedule` again if it failed. */
  constructor(outlier: Outlier, dial: (address: string) => void) {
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
        for (const address of this.#outlier.takeProbes(probeMs)) this.#dial(address)
        this.schedule(probeMs)
      },
      timerDelay(Math.max(1, atMs - performance.now())),
    )
    this.#timer.unref()
  }

  close(): void {
    this.#closed = true
    clearTimeout(this.#timer)
  }
}
