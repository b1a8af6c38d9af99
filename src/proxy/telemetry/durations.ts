/**
 * The histogram of request durations. A request increments one plain number. Traffic reports have all buckets, so that their percentiles are
 * accurate; a scrape adds them up to the few cumulative buckets of Prometheus.
 */
import { registerCollected, type MetricDescription, type Registry } from '../../lib/metrics.ts'

const scrapedBoundsMs = [0.5, 1, 2.5, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000, 30_000]

/** The largest ratio of a bucket's bounds. After the bounds are rounded, the middle of a bucket is within 9% of every duration in it. */
const bucketRatio = 1.16

/** Upper bounds of the buckets, which include `scrapedBoundsMs`. One more bucket takes all longer requests. */
export const durationBoundsMs: readonly number[] = [0.1, ...scrapedBoundsMs, 120_000].flatMap((toMs, i, all) => {
  const ratio = toMs / (all[i - 1] ?? toMs)
  const length = Math.max(1, Math.ceil(Math.log(ratio) / Math.log(bucketRatio)))
  return Array.from({ length }, (_, step) => Number((toMs / ratio ** (1 - (step + 1) / length)).toPrecision(3)))
})

/** The first bucket that can take a duration, by the number of leading zero bits of that duration in units of 1/16 ms. */
const firstBuckets = Uint8Array.from({ length: 33 }, (_, zeros) => durationBoundsMs.filter(ms => ms * 16 < 2 ** (31 - zeros)).length)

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
  let bucket = firstBuckets[Math.clz32(durationMs * 16)]!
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
  const totals = buckets.map(count => (total += count))
  const cumulative = scrapedBoundsMs.map(ms => value('bucket', totals[bucketOf(ms)]!, { le: ms / 1000 }))
  return [...cumulative, value('bucket', total, { le: '+Inf' }), value('sum', seconds.count), value('count', total)]
}
