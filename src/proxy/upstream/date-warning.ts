/** Logs that the certificate of a server is not valid at this time, for one upstream at most every 5 minutes. */
import type { Logger } from '../../lib/log.ts'
import type { UpstreamPlan } from '../../mesh/plan/plan.ts'
import type { DateFault } from '../identity/peer-identity.ts'

const everyMs = 5 * 60_000

export class DateWarning {
  readonly #logger: Logger | undefined
  #lastMs = -Infinity

  constructor(logger: Logger | undefined) {
    this.#logger = logger
  }

  warn({ name, resource }: UpstreamPlan, address: string, { text }: DateFault): void {
    // Use the monotonic clock, because a wrong wall clock may be the cause of the warning.
    const nowMs = performance.now()
    if (nowMs - this.#lastMs < everyMs) return
    this.#lastMs = nowMs
    const facts = { upstream: name, peer: resource.peer, address, reason: text, now: new Date().toISOString() }
    this.#logger?.warn(facts, 'the certificate of a server is expired or not yet valid; check the clock of this host and of the server')
  }
}
