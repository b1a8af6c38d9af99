/** Reports the limits at which proxies have refused calls, and hosts whose memory is too small for their partners. */
import { listed } from '../../../lib/text/listed.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { isHostOfUp } from '../../../mesh/catalog/single-host.ts'
import { hasEnded } from '../../../mesh/peering/peering.ts'
import { limitTextOf } from '../../../mesh/failures/proxy-limits.ts'
import { shortTime } from '../../../mesh/diagnostics/traffic-summary.ts'
import { trafficWindowMs, type ReachedLimit } from '../../../wire/proxies/traffic-report.ts'
import type { ServiceRows, TrafficRows, TrafficScene } from '../../mesh/traffic/traffic-rows.ts'
import { nodesOf, type Found } from './problems.ts'

/** The memory of a host of `isthmus up` whose partners are all active, in MiB. docs/performance.md has the measurements. */
const hostMemory = { base: 192, perPartner: 1.3 } as const

type Refusal = ReachedLimit & { node: string }

export function* limitProblems({ services }: TrafficRows, scene: TrafficScene, by: Authorizer): Generator<Found> {
  const memoryByNode = new Map<string, number>()
  for (const rows of services) {
    const { reports = [] } = rows
    const refusals = reports.flatMap(({ limits = [], node }) => limits.map(each => ({ ...each, node })))
    for (const same of Map.groupBy(refusals, each => each.limit).values()) yield* ofLimit(rows, same, scene, by)
    for (const { node, memoryBytes } of reports) if (memoryBytes) memoryByNode.set(node, memoryBytes)
  }
  if (by.allows('peering', 'read')) yield* ofMemory(memoryByNode, scene)
}

/** `refusals` are those of one service at one limit. */
function* ofLimit({ traffic: { service } }: ServiceRows, refusals: Refusal[], { tables }: TrafficScene, by: Authorizer): Generator<Found> {
  refusals.sort((a, b) => b.count - a.count)
  const { limit, value } = refusals[0]!
  const known = limitTextOf(limit)
  if (known === undefined) return
  const mayName = by.allows('peering', 'read') && by.allows('intention', 'read', service)
  const peers = mayName ? [...new Set(refusals.map(each => each.peer))].filter(Boolean) : []
  const ageMs = Math.min(...refusals.map(each => each.ageMs))
  const isCurrent = ageMs < trafficWindowMs
  const subject = `The proxy of ${service} on ${nodesOf(refusals)}`
  const calls = peers.length > 0 ? ` in calls with ${listed(peers, 3)}` : ''
  const isOfUp = refusals.every(each => isHostOfUp(tables.node(each.node).value?.meta))
  yield {
    kind: 'limit-reached',
    severity: isCurrent && !known.isWarning ? 'critical' : 'warning',
    service,
    peer: peers.length === 1 ? peers[0]! : '',
    text: `${subject} ${isCurrent ? 'has reached' : 'reached'} ${known.name(value)}${calls}${isCurrent ? '' : `, last ${shortTime(ageMs)} ago`}.`,
    advice: (isOfUp && known.adviceOfUp?.(value)) || known.advice,
  }
}

function* ofMemory(memoryByNode: ReadonlyMap<string, number>, { tables, peerings }: TrafficScene): Generator<Found> {
  const partners = peerings.filter(each => !each.isGuest && !hasEnded(each) && each.state !== 'PENDING').length
  const neededMiB = Math.round(hostMemory.base + hostMemory.perPartner * partners)
  for (const [node, bytes] of memoryByNode) {
    const mebibytes = Math.round(bytes / 2 ** 20)
    if (mebibytes >= neededMiB || !isHostOfUp(tables.node(node).value?.meta)) continue
    yield {
      kind: 'memory-small',
      text: `${node} has ${mebibytes} MiB of memory, but needs about ${neededMiB} MiB while all of its ${partners} partners are active.`,
      advice: 'Give the host more memory, or the system may kill a proxy, which ends the calls of all partners.',
    }
  }
}
