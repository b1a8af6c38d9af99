/** Adds up what the proxies of a service report about the targets of one upstream. */
import { shown } from '../../../mesh/names/service-name.ts'
import type { AvoidedTarget, Counts, Target, TrafficReport, UpstreamCounts } from '../../../wire/proxies/traffic-report.ts'
import { RateSum } from './rate-sum.ts'

export class TargetSum {
  /** Set if a proxy sends all calls of this upstream to one service of a peer or of another partition. */
  only: Target | undefined
  /** Denied requests per second, keyed by the qualified name of the target. */
  readonly denials = new Map<string, { target: Target; rate: number }>()
  readonly failovers = new Set<string>()
  /** The calls that other services have served, by qualified name. */
  readonly served = new Map<string, { target: Target; sum: RateSum }>()
  /** The calls that are not in `served`. */
  readonly direct = new RateSum()
  /** The requests that subsets have served, by subset and qualified name. */
  readonly subsets = new Map<string, { target: Target; subset: string; sum: RateSum }>()
  /** The left targets and ejected instances, each with the earliest trial of any proxy. */
  readonly avoided = new Map<string, AvoidedTarget>()

  add(counts: UpstreamCounts, report: Pick<TrafficReport, 'windowMs' | 'boundsMs'>): void {
    const { target, deniedBy = [], failovers = [], servedBy = [], subsets = [], avoided = [] } = counts
    this.direct.add(servedBy.reduce(without, counts), report)
    this.only ??= target
    for (const { count, ...by } of deniedBy) {
      const rate = (this.denials.get(shown(by))?.rate ?? 0) + (count * 1000) / report.windowMs
      this.denials.set(shown(by), { target: by, rate })
    }
    for (const each of failovers) this.failovers.add(each)
    for (const each of servedBy) {
      this.served.getOrInsertComputed(shown(each), () => ({ target: each, sum: new RateSum() })).sum.add(each, report)
    }
    for (const { service, peer, subset = '', ...ofSubset } of subsets) {
      const create = () => ({ target: { service, peer }, subset, sum: new RateSum() })
      this.subsets.getOrInsertComputed(JSON.stringify([subset, service, peer]), create).sum.add(ofSubset, report)
    }
    for (const each of avoided) {
      const key = `${each.name}\0${each.endpoint ?? ''}`
      if ((each.nextTrialMs ?? Infinity) <= (this.avoided.get(key)?.nextTrialMs ?? Infinity)) this.avoided.set(key, each)
    }
  }
}

/** The connections of the result may be negative, because a report has the dials of each target in a row of their own. */
function without(all: Counts, part: Counts): Counts {
  return {
    requests: all.requests - part.requests,
    errors: all.errors - part.errors,
    clientErrors: all.clientErrors - part.clientErrors,
    connections: all.connections - part.connections,
    failedConnections: all.failedConnections - part.failedConnections,
    buckets: all.buckets.map((count, i) => count - (part.buckets[i] ?? 0)),
  }
}
