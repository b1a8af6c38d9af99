/** Counts and logs each refusal at a limit of a proxy, and remembers the recent ones for its traffic reports. */
import { LRUCache } from 'lru-cache'
import { plainText } from '../../lib/text/advice.ts'
import type { Logger } from '../../lib/log.ts'
import { limitTexts, type LimitName } from '../../mesh/failures/proxy-limits.ts'
import { reportLimits, type ReachedLimit } from '../../wire/proxies/traffic-report.ts'
import { FailureLog } from './failure-log.ts'
import type { Tally } from './metrics.ts'

/** A limit is reported until it has not been reached for this long, so that an operator still finds it after a partner's complaint. */
const reportedMs = 5 * 60_000

export class LimitReport {
  /** Returns the present size of the limits `service-inbound` and `service-outbound`, which can change while the proxy runs. */
  serviceLimit = () => 0
  readonly #tallyOf: (limit: LimitName, peer: string) => Tally
  readonly #recent = new LRUCache<Tally, Omit<ReachedLimit, 'ageMs'> & { atMs: number }>({ max: reportLimits.limits, ttl: reportedMs })
  #failures: FailureLog | undefined

  constructor(tallyOf: (limit: LimitName, peer: string) => Tally) {
    this.#tallyOf = tallyOf
  }

  logTo(logger: Logger): void {
    this.#failures = new FailureLog(logger)
  }

  /**
   * Records one refusal, and returns false for the caller to pass on. `peer` is empty for the local cluster and for clients that are not
   * identified. `value` is the size of the limit, or 0 if no single number describes it.
   */
  reached(limit: LimitName, peer: string, value = 0): false {
    const tally = this.#tallyOf(limit, peer)
    tally.count += 1
    const count = (this.#recent.get(tally)?.count ?? 0) + 1
    this.#recent.set(tally, { limit, peer, value, count, atMs: performance.now() })
    if (count === 1) this.#log(limit, peer, value)
    return false
  }

  read(): ReachedLimit[] {
    const unresolved = [...this.#recent.values()].filter(each => !each.limit.startsWith('service-') || each.value >= this.serviceLimit())
    return unresolved.map(({ atMs, ...each }) => ({ ...each, ageMs: Math.round(performance.now() - atMs) }))
  }

  #log(limit: LimitName, peer: string, value: number): void {
    const { name, advice, isWarning } = limitTexts[limit]
    this.#failures?.report(
      isWarning ? 'info' : 'warn',
      '',
      `reached ${name(value)}${peer && ` in calls with ${peer}`}. ${plainText(advice)}`,
    )
  }
}
