/**
 * Statistics over rounds. Because the speed of a machine drifts, two proxies are compared round by round. The interval is that of the median of these ratios, by
 * percentile bootstrap with a fixed seed, so that the same rounds give the same report.
 */
import { seeded } from '../../test/support/seeded.ts'

export interface Summary {
  median: number
  p25: number
  p75: number
}

export interface Interval {
  median: number
  /** Bounds of the 95 % interval. */
  low: number
  high: number
}

const resamples = 4000

/** Interpolates linearly between neighbours. */
export function quantile(values: readonly number[], q: number): number {
  if (values.length === 0) return Number.NaN
  const sorted = [...values].sort((a, b) => a - b)
  const at = (sorted.length - 1) * q
  const below = Math.floor(at)
  return sorted[below]! + (sorted[Math.min(below + 1, sorted.length - 1)]! - sorted[below]!) * (at - below)
}

export function summarise(values: readonly number[]): Summary {
  return { median: quantile(values, 0.5), p25: quantile(values, 0.25), p75: quantile(values, 0.75) }
}

export function geometricMean(values: readonly number[]): number {
  return Math.exp(values.reduce((sum, each) => sum + Math.log(each), 0) / values.length)
}

/** The median, and its 95 % interval. */
export function bootstrap(values: readonly number[], seed = 1): Interval {
  const random = seeded(seed)
  const medians = Array.from({ length: resamples }, () =>
    quantile(
      values.map(() => values[Math.floor(random() * values.length)]!),
      0.5,
    ),
  )
  return { median: quantile(values, 0.5), low: quantile(medians, 0.025), high: quantile(medians, 0.975) }
}

/** Ratio of `ours` to `theirs` in each round. */
export function pairedRatio(ours: readonly number[], theirs: readonly number[]): Interval {
  return bootstrap(paired(ours, theirs).map(([our, their]) => our / their))
}

/** Difference between `ours` and `theirs` in each round. */
export function pairedDifference(ours: readonly number[], theirs: readonly number[]): Interval {
  return bootstrap(paired(ours, theirs).map(([our, their]) => our - their))
}

function paired(ours: readonly number[], theirs: readonly number[]): [number, number][] {
  return ours.slice(0, theirs.length).map((our, i) => [our, theirs[i]!])
}

/** Such as `1.20 (1.10-1.35)`. */
export function intervalText({ median, low, high }: Interval): string {
  return `${median.toFixed(2)} (${low.toFixed(2)}-${high.toFixed(2)})`
}
