/**
 * Renders the metrics of many sidecars as one Prometheus text, in pieces: rendering 200 sidecars at once would stall requests for 300 ms,
 * and leave megabytes in the old heap.
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { Registry } from '../../lib/metrics.ts'

const pieceLength = 16 * 1024

/**
 * Merges the registries, which must share no series. The text format requires that the series of a family are adjacent, under one HELP and
 * TYPE.
 */
export async function* metricsText(registries: readonly Registry[]): AsyncGenerator<string> {
  for (const name of new Set(registries.flatMap(each => each.getMetricsAsArray().map(metric => metric.name)))) {
    let piece = ''
    let hasHead = false
    for (const registry of registries) {
      const family = registry.getSingleMetric(name) ? await registry.getSingleMetricAsString(name) : ''
      const seriesAt = family.indexOf('\n', family.indexOf('\n') + 1)
      if (seriesAt < 0) continue
      piece += hasHead ? family.slice(seriesAt) : family
      hasHead = true
      if (piece.length < pieceLength) continue
      yield piece
      piece = ''
      await nextTurn()
    }
    if (hasHead) yield `${piece}\n\n`
    await nextTurn()
  }
}
