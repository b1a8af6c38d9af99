/**
 * Stores the slow token buckets of a proxy in its cache, so that a restart does not refill them. Workers and the processes of a hot restart
 * share the file, so a write keeps the lower level of each bucket.
 */
import type { ProxyCache } from '../control/cache.ts'
import type { UsageReport } from '../sockets/siblings.ts'
import { isSlow, QuotaCounters } from './quota-counters.ts'

/** A write follows a call after this time, and covers all calls in between. A crash forgets those calls. */
const saveMs = 1000

export class SavedQuotas {
  readonly #counters: QuotaCounters
  readonly #cache: Pick<ProxyCache, 'loadQuotas' | 'saveQuotas'>
  #timer: NodeJS.Timeout | undefined

  /** Lowers the buckets of `counters` to their stored levels. */
  constructor(counters: QuotaCounters, cache: Pick<ProxyCache, 'loadQuotas' | 'saveQuotas'>) {
    this.#counters = counters
    this.#cache = cache
    counters.receive(this.#load())
    counters.onSlowSpend = this.#saveLater.bind(this)
  }

  close(): void {
    this.#counters.onSlowSpend = undefined
    if (this.#timer !== undefined) this.#save()
    clearTimeout(this.#timer)
  }

  /** Returns the stored levels plus the tokens that were earned since. A clock that was set back earns none. */
  #load(): UsageReport {
    const { savedAtMs = 0, tokens = [] } = this.#cache.loadQuotas() ?? {}
    const seconds = Math.max(0, Date.now() - savedAtMs) / 1000
    return { pid: 0, accounts: [], tokens: tokens.map(([terms, left]) => [terms, left + seconds * terms[1]]) }
  }

  #saveLater(): void {
    this.#timer ??= setTimeout(() => this.#save(), saveMs).unref()
  }

  #save(): void {
    clearTimeout(this.#timer)
    this.#timer = undefined
    const lowest = new QuotaCounters()
    lowest.receive(this.#load())
    lowest.receive({ pid: 0, accounts: [], tokens: this.#counters.state().tokens.filter(([terms]) => isSlow(terms)) })
    if (!this.#cache.saveQuotas({ savedAtMs: Date.now(), tokens: lowest.state().tokens })) this.#saveLater()
  }
}
