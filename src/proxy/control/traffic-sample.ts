/** Takes samples of a proxy's counters, and computes what was counted between two samples. This adds no cost to requests. */
import type { Plan } from '../../mesh/plan/plan.ts'
import { reportLimits, type CallCounts, type Counts, type FailureCause, type TrafficReport } from '../../wire/proxies/traffic-report.ts'
import type { Avoided, ProxyMetrics } from '../telemetry/metrics.ts'
import { callersBetween, sampleCallers, type CallerSample } from './traffic-callers.ts'
import { avoidedBy, sampleServed, servedBetween, type ServedSample } from './traffic-served.ts'
import { deniedBetween, missingTarget, namesOf, remoteTarget, shortened, targetsInUse } from './traffic-targets.ts'

export interface TrafficSample {
  atMs: number
  /** Counts by the upstream name that the app dials. The key `inbound` has the calls that the proxy receives. */
  counts: Map<string, Counts>
  callers: CallerSample
  /** Denial counts by the labels of their metric series. */
  denials: Map<Record<string, string>, number>
  /** Failures by the same names as `counts`, then by door (listener direction) and reason. */
  failures: Map<string, Map<string, FailureCause>>
  unanswered: Map<string, number>
  served: ServedSample
  subsets: ServedSample
  avoided: readonly Avoided[]
  transfers: Map<string, number>
  abandoned: Map<string, number>
  refusedHost: TrafficReport['refusedHost']
  appRefusesAll: boolean
  unbound: readonly string[]
  remoteDenials: ProxyMetrics['remoteDenials']
  /** The index of the target in use, by chain and resolver. */
  failovers: Map<string, number>
}

const inbound = ''

export function takeSample(metrics: ProxyMetrics, atMs: number, previous?: TrafficSample): TrafficSample {
  const counts = new Map<string, Counts>()
  const row = (name: string) => counts.get(name) ?? counts.set(name, noCounts()).get(name)!
  // A gateway's request counts twice: as an inbound request, and as a request to its upstream.
  const rows = (door = '', upstream = '') => (door === 'gateway' && upstream !== '' ? [row(inbound), row(upstream)] : [row(upstream)])
  for (const [{ door, upstream, class: status }, count] of metrics.counted('isthmus_proxy_requests_total')) {
    for (const each of rows(door, upstream)) {
      each.requests += count
      if (status === '4xx') each.clientErrors += count
      else if (status === '5xx' || status === 'none') each.errors += count
    }
  }
  for (const { door, upstream, buckets } of metrics.durations.values()) {
    if (!counts.has(upstream)) continue
    for (const each of rows(door, upstream)) each.buckets = added(buckets, each.buckets, 1)
  }
  for (const [{ door }, count] of metrics.counted('isthmus_proxy_connections_total'))
    if (door !== 'outbound') row(inbound).connections += count
  for (const [{ upstream, outcome }, count] of metrics.counted('isthmus_proxy_dials_total'))
    if (upstream) row(upstream)[outcome === 'ok' ? 'connections' : 'failedConnections'] += count
  const failures: TrafficSample['failures'] = new Map()
  for (const [{ door, upstream = '', reason = '' }, count, { detail, mark, target }] of metrics.failures()) {
    row(upstream)
    const cause = { reason, detail, count, ...(mark && { mark }), ...remoteTarget(target) }
    failures.set(upstream, (failures.get(upstream) ?? new Map()).set(`${door} ${reason}`, cause))
  }
  const unanswered: TrafficSample['unanswered'] = new Map()
  for (const [{ upstream = '' }, count] of metrics.counted('isthmus_proxy_unanswered_connections_total')) {
    row(upstream)
    unanswered.set(upstream, count)
  }
  const served = sampleServed(metrics.allServed())
  // The connections of a discovery chain are otherwise counted only under the names of its targets.
  for (const { upstream } of served.keys()) row(upstream)
  const denials = new Map(metrics.counted('isthmus_proxy_denials_total'))
  const remoteDenials = new Map([...metrics.remoteDenials].map(([upstream, byTarget]) => [upstream, new Map(byTarget)]))
  const failovers = new Map([...metrics.gauges.failover].map(([resolver, read]) => [resolver, read()]))
  const callers = sampleCallers(metrics.callers, previous?.callers)
  return {
    atMs,
    counts,
    callers,
    denials,
    failures,
    unanswered,
    served,
    subsets: sampleServed(metrics.allSubsetCalls()),
    avoided: metrics.avoided(),
    abandoned: new Map(metrics.abandoned),
    transfers: new Map(metrics.transfers),
    refusedHost: metrics.hostRefusals.recent,
    appRefusesAll: metrics.hostRefusals.refusesAll,
    unbound: metrics.gauges.unbound(),
    remoteDenials,
    failovers,
  }
}

/**
 * Returns what was counted between two samples. If there are more upstreams than a report allows, the failing and the busiest ones are
 * kept.
 */
export function countedBetween(
  before: TrafficSample,
  after: TrafficSample,
  plan: Plan | undefined,
): Pick<TrafficReport, 'inbound' | 'callers' | 'upstreams' | 'unbound' | 'refusedHost' | 'appRefusesAll' | 'denied' | 'deniedCallers'> {
  const since = (name: string): CallCounts => {
    const cause = mainCause(after.failures.get(name), before.failures.get(name))
    const unanswered = (after.unanswered.get(name) ?? 0) - (before.unanswered.get(name) ?? 0)
    const abandoned = (after.abandoned.get(name) ?? 0) - (before.abandoned.get(name) ?? 0)
    const transfers = (after.transfers.get(name) ?? 0) - (before.transfers.get(name) ?? 0)
    return {
      ...difference(after.counts.get(name), before.counts.get(name)),
      ...(cause && { cause: cause.reason === 'unreachable-target' ? { ...missingTarget(name, plan), ...cause } : cause }),
      ...(unanswered > 0 && { unanswered }),
      ...(abandoned > 0 && { abandoned }),
      ...(transfers > 0 && { transfers }),
    }
  }
  const chainOf = new Map(
    [...(plan?.chains ?? [])].flatMap(([name, { resource }]) => Object.values(resource.targets).map(to => [to, name])),
  )
  const served = servedBetween(before.served, after.served, difference)
  const subsets = servedBetween(before.subsets, after.subsets, difference)
  const upstreams = [...after.counts.keys()]
    .filter(name => name !== inbound)
    .map(name => ({
      ...namesOf(chainOf.get(name) ?? name),
      ...since(name),
      ...targetsInUse(name, plan, after.failovers),
      ...deniedBetween(before.remoteDenials.get(name), after.remoteDenials.get(name)),
      ...(served.has(name) && { servedBy: served.get(name) }),
      ...(subsets.has(name) && { subsets: subsets.get(name) }),
      ...avoidedBy(chainOf.get(name) ?? name, after.avoided),
    }))
    .filter(each => !isEmpty(each) || each.servedBy)
    .sort((a, b) => failed(b) - failed(a) || b.requests - a.requests)
  const callers = [...after.denials]
    .map(([labels, count]) => {
      const { caller = '', peer = '', reason = '', caller_partition: partition } = labels
      return {
        service: caller === '*' ? '' : shortened(caller),
        peer,
        ...(partition && { partition }),
        reason,
        count: count - (before.denials.get(labels) ?? 0),
      }
    })
    .filter(({ count }) => count > 0)
    .sort((a, b) => b.count - a.count)
  return {
    inbound: since(inbound),
    ...callersBetween(before.callers, after.callers),
    upstreams: upstreams.slice(0, reportLimits.upstreams),
    ...(after.unbound.length > 0 && { unbound: after.unbound.slice(0, reportLimits.upstreams).map(namesOf) }),
    ...(after.refusedHost && { refusedHost: after.refusedHost }),
    ...(after.appRefusesAll && { appRefusesAll: true }),
    denied: callers.reduce((sum, { count }) => sum + count, 0),
    deniedCallers: callers.slice(0, reportLimits.callers),
  }
}

export function isEmpty(counts: CallCounts): boolean {
  return counts.requests + counts.connections + failed(counts) === 0
}

function failed({ errors, failedConnections, cause, unanswered = 0, abandoned = 0 }: CallCounts): number {
  return errors + failedConnections + (cause?.count ?? 0) + unanswered + abandoned
}

/** Returns the most frequent failure cause between two samples. A client abort is only a symptom, so every other reason comes first. */
function mainCause(after?: Map<string, FailureCause>, before?: Map<string, FailureCause>): FailureCause | undefined {
  const isAbort = ({ reason }: FailureCause) => Number(reason === 'client-abort')
  const causes = [...(after ?? [])]
    .map(([key, each]) => ({ ...each, count: each.count - (before?.get(key)?.count ?? 0) }))
    // A malformed request is the caller's fault, and gets a 4xx status.
    .filter(({ count, reason }) => count > 0 && reason !== 'malformed-request')
    .sort((a, b) => isAbort(a) - isAbort(b) || b.count - a.count)
  const [main] = causes
  return main && { ...main, detail: shortened(main.detail), count: causes.reduce((sum, { count }) => sum + count, 0) }
}

function difference(after = noCounts(), before = noCounts()): Counts {
  return {
    requests: after.requests - before.requests,
    errors: after.errors - before.errors,
    clientErrors: after.clientErrors - before.clientErrors,
    connections: after.connections - before.connections,
    failedConnections: after.failedConnections - before.failedConnections,
    buckets: after.requests === before.requests ? [] : added(after.buckets, before.buckets, -1),
  }
}

function added(buckets: ArrayLike<number>, others: readonly number[], sign: 1 | -1): number[] {
  return Array.from(buckets, (count, i) => count + sign * (others[i] ?? 0))
}

function noCounts(): Counts {
  return { requests: 0, errors: 0, clientErrors: 0, connections: 0, failedConnections: 0, buckets: [] }
}
