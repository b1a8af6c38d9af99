// The accuracy of percentiles, from a proxy's histogram to the summary.
import t from 'tap'
import { RateSum } from '../../../../src/agent/mesh/traffic/rate-sum.ts'
import { bucketOf, durationBoundsMs } from '../../../../src/proxy/telemetry/durations.ts'

function ratesOf(durationsMs: number[]) {
  const boundsMs = [...durationBoundsMs]
  const buckets = [...boundsMs, Infinity].map((_, i) => durationsMs.filter(ms => bucketOf(ms) === i).length)
  const sum = new RateSum()
  const counts = { requests: durationsMs.length, errors: 0, clientErrors: 0, connections: 0, failedConnections: 0, buckets }
  sum.add(counts, { windowMs: 1000, boundsMs })
  return sum.rates
}

t.test('each duration is counted in the first bucket whose bound includes it', async t => {
  const durations = [0, 1e9, ...durationBoundsMs.flatMap(ms => [ms, ms * 1.0001]), ...Array.from({ length: 30 }, (_, i) => 2 ** i / 16)]
  t.same(
    durations.filter(ms => bucketOf(ms) !== durationBoundsMs.filter(bound => bound < ms).length),
    [],
  )
})

t.test('percentiles are within 10% from 0.3 ms to 2 minutes', async t => {
  const edges = durationBoundsMs.flatMap(ms => [ms, ms * 1.0001]).filter(ms => ms >= 0.3 && ms <= 120_000)
  const isWrong = (ms: number) => {
    const { p50Ms, p99Ms } = ratesOf([ms])
    return [p50Ms!, p99Ms!].some(each => Math.abs(each / ms - 1) > 0.1)
  }
  t.same([262, ...edges].filter(isWrong), [])
})
