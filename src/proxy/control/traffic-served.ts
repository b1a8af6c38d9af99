/**
 * Samples the calls that other services and subsets have served, whichever name the app dialled, the targets and instances that calls avoid, the open
 * calls, and the connections that remain at failover targets.
 */
import { names } from '../../mesh/snapshot/snapshot.ts'
import { reportLimits, type Counts, type TrafficReport, type UpstreamCounts } from '../../wire/proxies/traffic-report.ts'
import type { Avoided, ProxyMetrics, ServedTallies } from '../telemetry/metrics.ts'
import { callerNames } from './traffic-callers.ts'
import { namesOf, shortened } from './traffic-targets.ts'

/** `answered` is the number of TCP connections that got a response. */
export type ServedSample = Map<ServedTallies, Counts & { answered: number }>

export function sampleServed(tallies: Iterable<ServedTallies>): ServedSample {
  const sample: ServedSample = new Map()
  for (const served of tallies) {
    const [none, , , , clientErrors, serverErrors] = served.byClass
    sample.set(served, {
      requests: served.byClass.reduce((sum, { count }) => sum + count, 0),
      errors: none.count + serverErrors.count,
      clientErrors: clientErrors.count,
      connections: served.connections.count,
      failedConnections: served.failedConnections.count,
      buckets: Array.from(served.buckets),
      answered: served.answered,
    })
  }
  return sample
}

/** Returns what other services or subsets served between two samples, by the upstreams that name no peer. `difference` subtracts two counts. */
export function servedBetween(
  before: ServedSample,
  after: ServedSample,
  difference: (after: Counts, before: Counts | undefined) => Counts,
): Map<string, NonNullable<UpstreamCounts['servedBy']>> {
  const byUpstream = new Map<string, NonNullable<UpstreamCounts['servedBy']>>()
  for (const [served, total] of after) {
    if (names.parse(served.upstream).peer !== '') continue
    const counts = difference(total, before.get(served))
    if (counts.requests + counts.connections + counts.failedConnections === 0) continue
    const target = { ...namesOf(names.of(served.target)), ...(served.subset && { subset: served.subset }) }
    const all = [...(byUpstream.get(served.upstream) ?? []), { ...target, ...counts }]
    byUpstream.set(
      served.upstream,
      all.sort((a, b) => b.requests + b.connections - a.requests - a.connections).slice(0, reportLimits.served),
    )
  }
  return byUpstream
}

/** Returns what the calls to an upstream avoid, left targets first. */
export function avoidedBy(upstream: string, all: readonly Avoided[]): Pick<UpstreamCounts, 'avoided'> {
  const avoided = all
    .filter(each => each.upstream === upstream)
    .sort((a, b) => Number(a.endpoint !== undefined) - Number(b.endpoint !== undefined))
    .slice(0, reportLimits.targets)
    .map(({ target, name, endpoint, cause, nextTrialMs }) =>
      Object.assign(namesOf(names.of(target)), { name: shortened(name), endpoint: endpoint && shortened(endpoint), cause, nextTrialMs }),
    )
  return avoided.length === 0 ? {} : { avoided }
}

/** Returns the open calls, the largest numbers first. */
export function openIn({ gauges, callers }: ProxyMetrics): Pick<TrafficReport, 'open'> {
  const ofCallers = callers.read().map(usage => ({ side: 'caller' as const, ...callerNames(usage), count: usage.open }))
  const atPeers = Array.from(gauges.openAtPeers.values(), read => {
    const { count, ...target } = read()
    return { side: 'upstream' as const, ...namesOf(names.of(target)), count }
  })
  const open = [...ofCallers, ...atPeers].filter(each => each.count > 0).sort((a, b) => b.count - a.count)
  return open.length === 0 ? {} : { open: open.slice(0, reportLimits.usage) }
}

/** Returns the TCP connections that remain at failover targets, the largest numbers first. */
export function remainingIn({ gauges }: ProxyMetrics): Pick<TrafficReport, 'remaining'> {
  const remaining = [...gauges.remainingTunnels.values()]
    .flatMap(read => read())
    .sort((a, b) => b.count - a.count)
    .slice(0, reportLimits.upstreams)
    .map(({ upstream, target, name, count }) => ({
      upstream: namesOf(upstream),
      target: namesOf(names.of(target)),
      name: shortened(name),
      count,
    }))
  return remaining.length === 0 ? {} : { remaining }
}
