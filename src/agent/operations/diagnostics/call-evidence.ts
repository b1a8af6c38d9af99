/**
 * Decides when a problem of calls has ended. A pause of the callers proves nothing, so the problem lasts until a call succeeds or its share
 * is gone. The proxies remember the outcome of the latest calls (proxy/control/call-outcomes.ts).
 */
import { type Authorizer, managementAuthorizer } from '../../../mesh/acl/authorizer.ts'
import { isSameName, nameKey, shown } from '../../../mesh/names/service-name.ts'
import { identityOf } from '../../../mesh/diagnostics/problem-identity.ts'
import type { ProblemKind } from '../../../mesh/diagnostics/problem-kinds.ts'
import { type Problem, type Rates, shortTime } from '../../../mesh/diagnostics/traffic-summary.ts'
import { mayImport } from '../../../mesh/authorization/imports.ts'
import { lacksShare } from '../../../mesh/sharing/terms.ts'
import { type ImportRow, isShared } from '../../../wire/sharing/imports.ts'
import type { Subject } from '../../../wire/cluster/notified-problems.ts'
import { type CallOutcome, outcomeLimits, type TrafficReport, trafficWindowMs } from '../../../wire/proxies/traffic-report.ts'
import { VisibleTables } from '../../state/catalog/tables/visible-tables.ts'
import { storedImportsOf } from '../../state/catalog/tables/stored-imports.ts'
import { importRows } from '../../mesh/sharing/import-rows.ts'
import { shareRows } from '../../mesh/sharing/share-rows.ts'
import { sharingView } from '../../mesh/sharing/sharing-view.ts'
import { isUnusedApp } from '../../mesh/traffic/registered-proxies.ts'
import { type ServiceRows, type TrafficRows, type TrafficScene, trafficRows } from '../../mesh/traffic/traffic-rows.ts'
import { problemsOf } from './problems.ts'

const failedCalls: readonly string[] = [
  'app-failing',
  'upstream-failing',
  'upstream-refusing',
  'calls-denied',
  'intention-missing',
] satisfies ProblemKind[]

/** A window ends at a sample, so it can be this long. */
const longestWindowMs = 1.5 * trafficWindowMs

/** This is longer than the interval of the notifier's polls, and shorter than the time for which a slow call stays in the window. */
const recentMs = 0.8 * trafficWindowMs

function sideOf({ kind, source, destination }: Subject): CallOutcome['side'] {
  // Without a destination, the calls are denied by a quota, whoever makes them.
  if (kind === 'calls-denied' || kind === 'intention-missing') return destination === '' ? 'app' : 'caller'
  return source === '' ? 'app' : 'upstream'
}

export class CallEvidence {
  readonly #scene: TrafficScene
  readonly #services: Map<string, ServiceRows>
  readonly #rows: TrafficRows
  readonly #outcomes = new Map<string, Map<string, CallOutcome[]>>()
  #shares: Set<string> | undefined
  #imports: Map<string, ImportRow[]> | undefined

  constructor(rows: TrafficRows, scene: TrafficScene) {
    this.#rows = rows
    this.#scene = scene
    this.#services = new Map(rows.services.map(each => [nameKey(each.traffic.service), each]))
  }

  /** True if the failed calls are still in the window, but calls work again at every proxy that had them. */
  isRecovered(problem: Subject): boolean {
    if (!failedCalls.includes(problem.kind)) return false
    const failed = this.#outcomesOf(problem).filter(({ failedMs = Infinity }) => failedMs <= longestWindowMs)
    return failed.length > 0 && failed.every(each => each.isRecovered)
  }

  /** Returns the problems of calls that have all failed before the window, and that are not among `current`. */
  lasting(current: readonly Problem[], by: Authorizer): Problem[] {
    const scene = this.#scene
    if (!scene.heard.some(({ reports }) => reports.some(({ report }) => report.outcomes?.some(each => each.failure)))) return []
    const heard = scene.heard.map(each => ({ ...each, reports: each.reports.map(one => ({ ...one, report: lastFailures(one.report) })) }))
    const known = new Set(current.map(identityOf))
    return problemsOf(trafficRows({ ...scene, heard }, by), { lacksGateway: false }, []).flatMap(problem => {
      const outcomes = known.has(identityOf(problem)) || !failedCalls.includes(problem.kind) ? [] : this.#outcomesOf(problem)
      const ageMs = Math.min(...outcomes.map(each => (each.failure ? each.failedMs! : Infinity)))
      const hasEnded = ageMs === Infinity || outcomes.some(({ succeededMs = Infinity }) => succeededMs < ageMs) || this.isGone(problem)
      return hasEnded ? [] : aged(problem, ageMs)
    })
  }

  /** True if the window has a successful call of the kind that the problem is about. */
  hasSuccess(problem: Subject): boolean {
    const { service, peer, source, destination } = problem
    if (service === '') return succeeds(this.#rows.peers.find(each => each.peer === peer)?.inbound)
    const traffic = this.#services.get(nameKey(service))?.traffic
    if (traffic?.kind === 'mesh-gateway') return succeeds(traffic)
    const side = sideOf(problem)
    // The rates cannot tell the connection of a failed HTTP call from a successful TCP call, so they serve only without outcomes.
    if (side !== 'caller' && this.#services.get(nameKey(service))?.reports?.some(each => each.outcomes))
      return this.#outcomesOf(problem).some(({ succeededMs = Infinity }) => succeededMs <= recentMs)
    if (side === 'upstream') return succeeds(traffic?.upstreams.find(each => shown(each) === destination))
    if (side === 'app') return succeeds(traffic, traffic?.denied)
    // The quieter callers of a peer share a row without a name.
    const callers = traffic?.callers?.filter(each => shown(each) === source || (each.service === '' && each.peer === peer)) ?? []
    return callers.some(each => succeeds(each, each.clientErrors))
  }

  /** True if nobody is meant to make these calls any more. */
  isGone(problem: Subject): boolean {
    const { tables, datacenter } = this.#scene
    const { service, peer, destination } = problem
    if (peer !== '' && !tables.peering(peer).value) return true
    if (service === '') return false
    if (!this.#services.has(nameKey(service))) return true
    const side = sideOf(problem)
    if (side === 'app') return tables.connectInstances(service).value.some(each => isUnusedApp(each, tables))
    if (side === 'upstream' && !destination.includes('@'))
      return !destination.includes('/') && peer === '' && tables.connectInstances(destination).value.length === 0
    if (side === 'upstream') {
      this.#imports ??= Map.groupBy(importRows(tables).filter(isShared), row => nameKey(`${row.Service}@${row.Peer}`))
      const rows = this.#imports.get(nameKey(destination)) ?? []
      // Calls to a shared service may be refused because it is not imported, or is shared only with other callers.
      if (problem.kind === 'upstream-refusing') return rows.length === 0
      // A mesh gateway needs no import or share of its own, because it forwards the calls of others.
      if (this.#services.get(nameKey(service))!.traffic.kind !== 'sidecar') return rows.every(row => row.Consent === 'refused')
      return rows.every(
        ({ Service, Peer }) =>
          !mayImport(storedImportsOf(Peer, tables), service, Service, Peer) ||
          lacksShare(tables.peering(Peer).value?.terms, Service, service),
      )
    }
    if (peer === '') return false
    this.#shares ??= new Set(
      shareRows(
        sharingView({ tables, datacenter, mayRead: () => true }),
        new VisibleTables(tables, { authorizer: managementAuthorizer, onHidden() {} }),
      )
        .filter(({ State, Exported }) => Exported && (State === 'active' || State === 'export-only'))
        .flatMap(({ Service, Targets = [], Peer }) => [Service, ...Targets].map(each => nameKey(`${each}@${Peer}`))),
    )
    return !this.#shares.has(nameKey(`${service}@${peer}`)) && !this.#shares.has(nameKey(`*@${peer}`))
  }

  /** True if none of the service's proxies is able to report. A problem without a service depends on the mesh gateways. */
  isUnreported({ service }: Subject): boolean {
    const isConcerned = ({ traffic }: ServiceRows) =>
      service === '' ? traffic.kind === 'mesh-gateway' : isSameName(traffic.service, service)
    const proxies = this.#rows.services.filter(isConcerned).flatMap(each => each.proxies)
    return proxies.length > 0 && proxies.every(each => each.workers === 0 && (each.state !== 'up' || each.isSilent))
  }

  #outcomesOf(problem: Subject): CallOutcome[] {
    const service = nameKey(problem.service)
    if (!this.#outcomes.has(service)) {
      const all = this.#services.get(service)?.reports?.flatMap(each => each.outcomes ?? []) ?? []
      this.#outcomes.set(
        service,
        Map.groupBy(all, each => `${each.side} ${each.service && shown(each)}`),
      )
    }
    const side = sideOf(problem)
    return this.#outcomes.get(service)!.get(`${side} ${side === 'upstream' ? problem.destination : problem.source}`) ?? []
  }
}

function succeeds(rates: (Rates & { denied?: number | undefined }) | undefined, denied = rates?.denied ?? 0): boolean {
  if (!rates) return false
  return (rates.requests > 0 ? rates.requests - rates.errors : rates.connections - rates.failedConnections) - denied > 0.005
}

/** Returns a report whose window has only the last failures of the calls that keep failing. */
function lastFailures(report: TrafficReport): TrafficReport {
  const failing = report.outcomes?.filter(each => each.failure) ?? []
  const countsOf = (side: CallOutcome['side']) => failing.flatMap(each => (each.side === side && each.failure!.counts) || [])
  // An intention that denies the caller by name is meant to.
  const denied = failing.filter(({ side, failure }) => side === 'caller' && failure!.reason !== 'denied')
  return {
    ...report,
    windowMs: 1000,
    inbound: countsOf('app')[0] ?? { requests: 0, errors: 0, clientErrors: 0, connections: 0, failedConnections: 0, buckets: [] },
    upstreams: countsOf('upstream'),
    deniedCallers: denied.map(({ service, peer, partition, failure }) => ({
      service,
      peer,
      partition,
      reason: failure!.reason ?? '',
      count: 1,
    })),
  }
}

/** A denial may be intended, so it is only a warning between calls, and is not kept beyond the time when its state becomes unknown. */
function aged(problem: Problem, ageMs: number): Problem[] {
  const [age, isDenial] = [shortTime(ageMs), sideOf(problem) === 'caller' || problem.kind === 'upstream-refusing']
  if (ageMs < outcomeLimits.unknownMs) {
    const advice = `The last call was ${age} ago, and none has succeeded since. ${problem.advice}`
    return [{ ...problem, advice, ...(isDenial && { severity: 'warning' }) }]
  }
  const text = `The state of these calls is unknown, because the last one was ${age} ago: ${problem.text}`
  return isDenial ? [] : [{ ...problem, severity: 'warning', isUnknown: true, text, advice: `Make a call to find out. ${problem.advice}` }]
}
