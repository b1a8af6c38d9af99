/**
 * Adds up the counts of reports with different windows, as rates. Percentiles are computed from the merged histograms, because the
 * percentiles of single proxies cannot be averaged.
 */
import type { FailureMark } from '../../../mesh/failures/failure-marks.ts'
import type { Rates } from '../../../mesh/diagnostics/traffic-summary.ts'
import { slowMs, type CallCounts, type Target, type TrafficReport } from '../../../wire/proxies/traffic-report.ts'

const counted = ['requests', 'errors', 'clientErrors', 'connections', 'failedConnections'] as const

/** The failed and slow calls that proxies report, as rates per second. */
export interface Failures {
  /** Calls that failed at the proxies themselves. */
  rate: number
  /** The failure reason reported by the process with the most failures; empty if there are none. */
  reason: string
  detail: string
  mark?: FailureMark | undefined
  target?: Target | undefined
  unanswered: number
  abandoned: number
  /** Requests over `slowMs`, without streams, downloads and uploads. */
  slow: number
}

export class RateSum {
  readonly failures: Failures = { rate: 0, reason: '', detail: '', unanswered: 0, abandoned: 0, slow: 0 }
  #mostFailures = 0
  readonly #sums = { requests: 0, errors: 0, clientErrors: 0, connections: 0, failedConnections: 0 }
  /** Histogram buckets keyed by upper bound, because proxies of different releases may have different buckets. */
  readonly #buckets = new Map<number, { fromMs: number; rate: number }>()

  add(counts: CallCounts, { windowMs, boundsMs }: Pick<TrafficReport, 'windowMs' | 'boundsMs'>): void {
    for (const key of counted) this.#sums[key] += (counts[key] * 1000) / windowMs
    const { cause, unanswered = 0, transfers = 0, buckets } = counts
    const long = buckets.reduce((sum, count, i) => sum + ((boundsMs[i] ?? Infinity) > slowMs ? count : 0), 0)
    this.failures.slow += (Math.max(0, long - transfers) * 1000) / windowMs
    const failed = ((cause?.count ?? 0) * 1000) / windowMs
    this.failures.rate += failed
    this.failures.unanswered += (unanswered * 1000) / windowMs
    this.failures.abandoned += ((counts.abandoned ?? 0) * 1000) / windowMs
    if (cause && failed > this.#mostFailures) {
      this.#mostFailures = failed
      Object.assign(this.failures, { reason: cause.reason, detail: cause.detail, mark: cause.mark, target: cause.target })
    }
    counts.buckets.forEach((count, i) => {
      if (count === 0) return
      const toMs = boundsMs[i] ?? Infinity
      const bucket = this.#buckets.get(toMs) ?? { fromMs: boundsMs[i - 1] ?? 0, rate: 0 }
      bucket.rate += count / windowMs
      this.#buckets.set(toMs, bucket)
    })
  }

  get rates(): Rates {
    const buckets = [...this.#buckets].sort(([a], [b]) => a - b)
    const total = buckets.reduce((sum, [, { rate }]) => sum + rate, 0)
    const percentile = (share: number) => {
      let left = share * total
      for (const [toMs, { fromMs, rate }] of buckets) {
        if (left <= rate) return rounded(middle(fromMs, toMs))
        left -= rate
      }
      return null
    }
    const rates = { ...this.#sums, p50Ms: percentile(0.5), p90Ms: percentile(0.9), p99Ms: percentile(0.99) }
    for (const key of counted) rates[key] = rounded(Math.max(0, rates[key]))
    return rates
  }
}

/** The geometric mean of a bucket's bounds. The first and the last bucket have only one bound. */
function middle(fromMs: number, toMs: number): number {
  if (toMs === Infinity) return fromMs
  return fromMs === 0 ? toMs / 2 : Math.sqrt(fromMs * toMs)
}

export function rounded(value: number): number {
  return Math.round(value * 100) / 100
}
