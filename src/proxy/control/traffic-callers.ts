/**
 * Computes the usage by caller for a traffic report. Each peer gets an equal number of the report's rows, and a peer's total stays correct
 * however many service names its callers use.
 */
import { busiestCallers, reportLimits, type CallerCounts } from '../../wire/proxies/traffic-report.ts'
import type { CallerUsage, Usage } from '../telemetry/caller-usage.ts'

export type CallerSample = Map<Usage, CallerCounts>

const totals = ['requests', 'errors', 'clientErrors', 'connections', 'failedConnections', 'receivedBytes', 'sentBytes'] as const

/** Copies the counters of all callers. For a caller without new traffic, the object of the previous sample is reused. */
export function sampleCallers(callers: CallerUsage, previous: CallerSample | undefined): CallerSample {
  const sample: CallerSample = new Map()
  for (const usage of callers.read()) {
    const before = previous?.get(usage)
    sample.set(usage, before && !hasNewTraffic(usage, before) ? before : countsOf(usage))
  }
  return sample
}

function hasNewTraffic(usage: Usage, before: CallerCounts): boolean {
  return (
    requestsOf(usage) !== before.requests ||
    usage.connections !== before.connections ||
    usage.failedConnections !== before.failedConnections ||
    usage.receivedBytes !== before.receivedBytes ||
    usage.sentBytes !== before.sentBytes
  )
}

function requestsOf({ byClass }: Usage): number {
  return byClass.reduce((sum, { count }) => sum + count, 0)
}

export function callersBetween(before: CallerSample, after: CallerSample): { callers?: CallerCounts[] } {
  const active = [...after]
    .filter(([usage, counts]) => counts !== before.get(usage))
    .map(([usage, counts]) => added(counts, before.get(usage), -1))
    .filter(each => totals.some(key => each[key] > 0))
  const callers = busiestCallers(active, rest => ({ ...rest.reduce((sum, each) => added(sum, each, 1)), service: '' }))
  return callers.length === 0 ? {} : { callers: callers.slice(0, reportLimits.usage) }
}

export function callerNames({ labels }: Usage): Pick<CallerCounts, 'service' | 'peer' | 'partition'> {
  const { caller, peer, caller_partition: partition } = labels
  return { service: caller === '*' ? '' : caller, peer, ...(partition && { partition }) }
}

function countsOf(usage: Usage): CallerCounts {
  const { byClass, buckets, connections, failedConnections, receivedBytes, sentBytes } = usage
  return {
    ...callerNames(usage),
    requests: requestsOf(usage),
    errors: byClass[0].count + byClass[5].count,
    clientErrors: byClass[4].count,
    connections,
    failedConnections,
    receivedBytes,
    sentBytes,
    // `Array.from` is used because a spread would box each number, at twice the memory.
    buckets: Array.from(buckets),
  }
}

function added(counts: CallerCounts, other: CallerCounts | undefined, sign: 1 | -1): CallerCounts {
  if (other === undefined) return counts
  const sum = { ...counts, buckets: counts.buckets.map((count, i) => count + sign * other.buckets[i]!) }
  for (const key of totals) sum[key] += sign * other[key]
  return sum
}
