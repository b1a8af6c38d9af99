/**
 * Remembers how the latest calls of the app, to each upstream and from each denied caller have ended, because the window of a report says
 * nothing about rare calls. It compares samples of the counters, so a request costs nothing.
 */
import { LRUCache } from 'lru-cache'
import { isHttpLike } from '../../mesh/config/protocol.ts'
import { isRefusal, type Plan, type SidecarPlan } from '../../mesh/plan/plan.ts'
import { names, type UpstreamName } from '../../mesh/snapshot/snapshot.ts'
import { type CallCounts, type CallOutcome, outcomeLimits, reportLimits, type UpstreamCounts } from '../../wire/proxies/traffic-report.ts'
import { wasServed } from './peer-calls.ts'
import { countedBetween, type TrafficSample } from './traffic-sample.ts'

interface Row extends UpstreamName {
  side: CallOutcome['side']
  succeededAtMs?: number
  failedAtMs?: number
  /** The number of calls in a row that have failed. */
  streak: number
  /** The revision of the plan that the last failed call had. */
  failedRevision?: number
  isRecovered?: boolean
  failure?: CallOutcome['failure']
}

interface Calls {
  good: number
  bad: number
  failure: CallOutcome['failure']
}

export class CallOutcomes {
  readonly #rows = new LRUCache<string, Row>({ maxSize: reportLimits.outcomes, sizeCalculation: () => 1 })
  #plan: Pick<Plan, 'revision'> & { authorizer?: object } = { revision: 0 }

  /** True if the next sample is needed soon, to tell the calls before a change of the plan from those after it. */
  isBehind(plan: Plan | undefined): boolean {
    return plan !== undefined && plan.revision !== this.#plan.revision
  }

  /** Call it for each new sample. `isActive` is false if no counter has changed. */
  add(before: TrafficSample, after: TrafficSample, plan: Plan, isActive: boolean): void {
    if (plan.kind === 'sidecar' && isActive) this.#count(before, after, plan)
    const authorizer = plan.kind === 'sidecar' ? plan.authorizer : undefined
    // Other intentions or imports may allow the calls now.
    for (const row of this.isBehind(plan) ? this.#rows.values() : [])
      if (row.side === 'caller' ? authorizer !== this.#plan.authorizer : isImportedSince(row, plan)) row.failure = undefined
    this.#plan = { revision: plan.revision, ...(authorizer && { authorizer }) }
  }

  report(nowMs: number): CallOutcome[] {
    const age = (atMs: number | undefined) => (atMs === undefined ? undefined : Math.max(0, Math.round(nowMs - atMs)))
    return Array.from(this.#rows.values(), row => {
      const { side, service, peer, partition, succeededAtMs, failedAtMs, isRecovered, streak, failure } = row
      const ages = { succeededMs: age(succeededAtMs), failedMs: age(failedAtMs) }
      return { side, service, peer, partition, ...ages, isRecovered, failure: streak >= outcomeLimits.streak ? failure : undefined }
    }).filter(each => Math.min(each.succeededMs ?? Infinity, each.failedMs ?? Infinity) < outcomeLimits.forgetMs)
  }

  #count(before: TrafficSample, after: TrafficSample, plan: SidecarPlan): void {
    const { inbound, upstreams, denied, deniedCallers } = countedBetween(before, after, plan)
    const note = (side: Row['side'], name: UpstreamName, calls: Calls) => this.#note(side, name, calls, after.atMs)
    note('app', { service: '', peer: '' }, ofApp(inbound, denied, plan.l7))
    const answered = answeredBetween(before, after)
    for (const [key, rows] of Map.groupBy(upstreams, each => names.of(each)))
      note('upstream', rows[0]!, ofUpstream(rows, isHttpUpstream(key, plan) || Boolean(after.counts.get(key)?.requests), answered.get(key)))
    const denials = new Map(deniedCallers.toReversed().map(each => [names.of(each), each]))
    const served = servedCallers(before, after)
    const known = [...this.#rows.values()].filter(each => each.side === 'caller')
    for (const [key, name] of new Map([...known, ...denials.values()].map(each => [names.of(each), each]))) {
      const { count: bad = 0, reason = '' } = denials.get(key) ?? {}
      note('caller', name, { good: Number(served.has(key)), bad, failure: { reason } })
    }
  }

  #note(side: Row['side'], name: UpstreamName, { good, bad, failure }: Calls, atMs: number): void {
    if (good <= 0 && bad <= 0) return
    const key = `${side} ${names.of(name)}`
    const row = this.#rows.get(key) ?? {
      side,
      service: name.service,
      peer: name.peer,
      ...(name.partition && { partition: name.partition }),
      streak: 0,
    }
    this.#rows.set(key, row)
    const { revision } = this.#plan
    if (good > 0) row.succeededAtMs = atMs
    if (bad > 0) Object.assign(row, { failedAtMs: atMs, failedRevision: revision, isRecovered: undefined, failure })
    // One success among occasional failures is no recovery, unless the rules have changed in between.
    else if (row.streak >= outcomeLimits.streak || (row.failedRevision ?? revision) !== revision) row.isRecovered = true
    row.streak = good > 0 ? 0 : row.streak + bad
  }
}

function isHttpUpstream(name: string, { chains, upstreams }: SidecarPlan): boolean {
  return isHttpLike(chains.get(name)?.resource.protocol ?? upstreams.get(name)?.resource.protocol ?? 'tcp')
}

function isImportedSince(row: Row, plan: Plan): boolean {
  if (row.failure?.counts?.cause?.reason !== 'not-imported' || plan.kind !== 'sidecar') return false
  const key = names.of(row)
  return !isRefusal(plan.upstreams.get(key)?.problem) && plan.names.get(key)?.refusal === undefined
}

function ofApp(counts: CallCounts, denied: number, isHttp: boolean): Calls {
  const { requests, errors, connections, cause } = counts
  const bad = isHttp ? errors : (cause?.count ?? 0)
  return { good: (isHttp ? requests : connections) - bad - denied, bad, failure: { counts: { service: '', peer: '', ...counts } } }
}

/**
 * `rows` are those of one upstream: a discovery chain has its connections in rows of its targets. `answered` is the number of TCP
 * connections that got a response, which is known only for peers.
 */
function ofUpstream(rows: readonly UpstreamCounts[], isHttp: boolean, answered: number | undefined): Calls {
  const sum = (of: (row: UpstreamCounts) => number) => rows.reduce((total, row) => total + of(row), 0)
  const unserved = ({ unanswered = 0, abandoned = 0 }: UpstreamCounts) => unanswered + abandoned
  const denied = ({ deniedBy = [] }: UpstreamCounts) => deniedBy.reduce((total, { count }) => total + count, 0)
  const failed = (row: UpstreamCounts) =>
    isHttp ? Math.max(row.errors, row.cause?.count ?? 0) + denied(row) : unserved(row) + (row.cause?.count ?? 0)
  const bad = sum(failed)
  const good = isHttp ? sum(row => row.requests) - bad : (answered ?? sum(row => row.connections - unserved(row)))
  const counts = rows.find(row => failed(row) > 0)
  return {
    good,
    bad,
    failure: counts && { counts: { ...counts, servedBy: undefined, subsets: undefined, avoided: undefined, failovers: undefined } },
  }
}

/** Returns the number of TCP connections that got a response, for each upstream that names a peer. */
function answeredBetween(before: TrafficSample, after: TrafficSample): Map<string, number> {
  const byUpstream = new Map<string, number>()
  for (const [served, { answered }] of after.served) {
    const { upstream } = served
    if (names.parse(upstream).peer !== '')
      byUpstream.set(upstream, (byUpstream.get(upstream) ?? 0) + answered - (before.served.get(served)?.answered ?? 0))
  }
  return byUpstream
}

function servedCallers(before: TrafficSample, after: TrafficSample): Set<string> {
  return new Set([...after.callers].flatMap(([usage, counts]) => (wasServed(before.callers.get(usage), counts) ? names.of(counts) : [])))
}
