/**
 * Logs one warning when the calls to an upstream begin to fail, are denied elsewhere, or fail over. It reads the counts of traffic reports,
 * so it adds no cost to requests, and a single failure among many calls logs nothing.
 */
import { visible } from '../../lib/text/escaped-text.ts'
import type { Logger } from '../../lib/log.ts'
import { shellWord } from '../../lib/text/shell-word.ts'
import { faultFractions, explainFailures, ownerName } from '../../mesh/explain/explain-failures.ts'
import { shown } from '../../mesh/names/service-name.ts'
import { failingTarget } from '../../mesh/diagnostics/failing-target.ts'
import type { Self } from '../../mesh/snapshot/snapshot.ts'
import type { Target, UpstreamCounts } from '../../wire/proxies/traffic-report.ts'

/** A fault is logged again only after `quietMs` without it. */
export const warningLimits = { ...faultFractions, quietMs: 60_000 } as const

export class UpstreamWarnings {
  readonly #logger: Logger
  /** When each fault was last seen, by upstream and kind. */
  readonly #seenMs = new Map<string, number>()

  constructor(logger: Logger) {
    this.#logger = logger
  }

  check({ service, partition }: Pick<Self, 'service' | 'partition'>, upstreams: readonly UpstreamCounts[], nowMs: number): void {
    for (const [key, seenMs] of this.#seenMs) if (nowMs - seenMs > warningLimits.quietMs) this.#seenMs.delete(key)
    for (const counts of upstreams) {
      const upstream = shown(counts)
      for (const [kind, text] of faultsOf(counts)) {
        const key = `${upstream}\0${kind}`
        const why = [...(partition ? ['--partition', partition] : []), service, upstream].map(shellWord).join(' ')
        if (!this.#seenMs.has(key)) this.#logger.warn({ upstream }, visible(`${text}; see: isthmus why ${why}`))
        this.#seenMs.set(key, nowMs)
      }
    }
  }
}

function* faultsOf(counts: UpstreamCounts): Generator<[kind: string, text: string]> {
  const { requests, errors, connections, cause, unanswered = 0, target, deniedBy = [], failovers = [], avoided = [] } = counts
  const name = shown(counts)
  const at = (other: Target | undefined) => (other && shown(other) !== name ? ` at ${shown(other)}` : '')
  const [failed, all] = requests > 0 ? [errors, requests] : [cause?.count ?? 0, connections + (cause?.count ?? 0)]
  if (failed > all * warningLimits.errorFraction) {
    const text = `${failed} of ${all} ${requests > 0 ? 'calls' : 'connections'} to ${name} failed`
    if (cause === undefined || cause.count * 2 < failed)
      yield ['status', `${text}${at(failingTarget(counts, target))}: the other end answers with a server error`]
    else if (cause.reason !== 'client-abort')
      yield [cause.reason, `${text}${at(cause.target)}: ${explainFailures(cause, cause.target).cause}`]
  }
  for (const by of deniedBy) yield [`denied ${shown(by)}`, `calls to ${name} are denied${at(by)}, by the intentions of ${ownerName(by)}`]
  if (unanswered > connections * warningLimits.unansweredFraction)
    yield [
      'unanswered',
      `connections to ${name} are closed without a response${at(target)}: no intention allows them, a quota is exceeded, or the app is down`,
    ]
  // The router logs a target that it leaves, with the cause.
  for (const to of avoided.some(each => each.endpoint === undefined) ? [] : failovers)
    yield [`failover ${to}`, `calls to ${name} have failed over to ${to}: the preferred target is not healthy, or cannot be reached`]
}
