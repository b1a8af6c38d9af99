/** Adds up the usage that the processes of a service report, by caller. */
import type { CallerTraffic, History, UsageRates } from '../../../mesh/diagnostics/traffic-summary.ts'
import { busiestCallers, historyLimits, type CallerCounts, type TrafficReport } from '../../../wire/proxies/traffic-report.ts'
import { RateSum, rounded } from './rate-sum.ts'

export interface ReportedUsage {
  counts: CallerCounts
  report: TrafficReport
}

export function usageRates(parts: readonly ReportedUsage[]): UsageRates {
  const sum = new RateSum()
  for (const { counts, report } of parts) sum.add(counts, report)
  const bytes = (key: 'receivedBytes' | 'sentBytes') =>
    Math.round(parts.reduce((total, { counts, report }) => total + (counts[key] * 1000) / report.windowMs, 0))
  return { ...sum.rates, receivedBytes: bytes('receivedBytes'), sentBytes: bytes('sentBytes') }
}

export function historySum(parts: readonly History[] = []): { history?: History } {
  const sum = (key: keyof History) =>
    Array.from({ length: historyLimits.points }, (_, i) => rounded(parts.reduce((total, each) => total + (each[key][i] ?? 0), 0)))
  return parts.length === 0 ? {} : { history: { calls: sum('calls'), errors: sum('errors') } }
}

export function callerRows(usage: readonly ReportedUsage[]): CallerTraffic[] {
  const byCaller = new Map<string, ReportedUsage[]>()
  for (const each of usage) {
    const { service, peer, partition = '' } = each.counts
    const key = `${peer}\0${partition}\0${service}`
    if (!byCaller.has(key)) byCaller.set(key, [])
    byCaller.get(key)!.push(each)
  }
  const rows = busiestCallers([...byCaller.values()].map(rowOf), rest => ({ ...rowOf(rest.flatMap(each => each.parts)), service: '' }))
  return rows.map(({ parts: _parts, ...row }) => row)
}

function rowOf(parts: ReportedUsage[]) {
  const { service, peer, partition } = parts[0]!.counts
  return { service, peer, ...(partition && { partition }), ...usageRates(parts), parts }
}
