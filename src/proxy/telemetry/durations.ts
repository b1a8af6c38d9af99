/** The histogram of request durations. A request increments one plain number; the cumulative buckets are computed at a scrape. */
import { registerCollected, type MetricDescription, type Registry } from '../../lib/metrics.ts'

/** Upper bounds of the buckets. One more bucket takes all longer requests. */
export const durationBoundsMs: readonly number[] = [0.5, 1, 2.5, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000, 30_000]

/** The durations of the requests of one upstream, or of the app. */
export interface Durations {
  door: string
  upstream: string
  /** Requests by bucket, not cumulative. */
  buckets: Float64Array
  seconds: { count: number }
}

type Series = Pick<Durations, 'buckets' | 'seconds'> & { labels: object }

export function bucketOf(durationMs: number): number {
  let bucket = 0
  while (bucket < durationBoundsMs.length && durationMs > durationBoundsMs[bucket]!) bucket++
  return bucket
}

/** Registers a custom histogram, because prom-client's own hashes the labels for every observation and cannot be given precomputed counts. */
export function registerDurations(registry: Registry, description: MetricDescription, read: () => Series[]): void {
  registerCollected(registry, 'histogram', description, () => read().flatMap(each => valuesOf(description.name, each)))
}

function valuesOf(name: string, { labels, buckets, seconds }: Series) {
  if (buckets.every(count => count === 0)) return []
  const value = (part: string, number: number, more = {}) => ({
    metricName: `${name}_${part}`,
    labels: { ...labels, ...more },
    value: number,
  })
  let total = 0
  const cumulative = Array.from(buckets, (count, i) =>
    value('bucket', (total += count), { le: i < durationBoundsMs.length ? durationBoundsMs[i]! / 1000 : '+Inf' }),
  )
  return [...cumulative, value('sum', seconds.count), value('count', total)]
}
