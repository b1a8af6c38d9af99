/**
 * Carries quota counters across a hot restart. From the start of the restart until it exits, the old process reports its remaining tokens
 * and its in-flight calls. A report holds levels, not increments, so it may be lost, or repeated by each worker.
 */
import type { UsageReport } from '../sockets/siblings.ts'
import type { QuotaCounters } from './quota-counters.ts'

const reportMs = 50
/** In-flight calls stop counting this long after their last report, because the old process has exited. */
const expiryMs = 1000

class QuotaHandover {
  readonly #proxyIds = new Map<QuotaCounters, string>()
  /** The last report for each proxy that has not started yet. */
  readonly #early = new Map<string, UsageReport>()
  #timer: NodeJS.Timeout | undefined

  add(proxyId: string, counters: QuotaCounters): void {
    this.#proxyIds.set(counters, proxyId)
    const early = this.#early.get(proxyId)
    if (early) this.receive(early)
  }

  delete(counters: QuotaCounters): void {
    this.#proxyIds.delete(counters)
  }

  /** Starts to report, or stops if `send` is undefined. */
  reportTo(send: ((report: UsageReport) => void) | undefined): void {
    clearInterval(this.#timer)
    if (send === undefined) return
    const used = new WeakSet<QuotaCounters>()
    this.#timer = setInterval(() => {
      for (const [counters, handoverOf] of this.#proxyIds) {
        const state = counters.state()
        if (state.accounts.length + state.tokens.length > 0) used.add(counters)
        else if (!used.delete(counters)) continue
        send({ pid: process.pid, handoverOf, ...state })
      }
    }, reportMs).unref()
  }

  receive(report: UsageReport): void {
    this.#early.set(report.handoverOf!, report)
    for (const [counters, proxyId] of this.#proxyIds) {
      if (proxyId !== report.handoverOf) continue
      this.#early.delete(proxyId)
      counters.receive(report, expiryMs)
    }
  }
}

/** One object serves all proxies of this process, because they restart together. */
export const quotaHandover = new QuotaHandover()
