/** Reduces the problems to their causes. A consequence is hidden only by a critical problem, so that an outage never becomes a warning. */
import { listed } from '../../../lib/text/listed.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import type { Peering } from '../../../mesh/peering/peering.ts'
import { type ProblemKind, explains, peerOutages } from '../../../mesh/diagnostics/problem-kinds.ts'
import type { Problem } from '../../../mesh/diagnostics/traffic-summary.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { TrafficScene } from '../../mesh/traffic/traffic-rows.ts'

const failedCalls: readonly string[] = ['upstream-failing', 'upstream-slow', 'upstream-refusing'] satisfies ProblemKind[]

const isCritical = (each: Problem) => each.severity === 'critical'

/** Returns the keys of the local services that have no healthy instance. */
export function downServices(problems: readonly Problem[]): Set<string> {
  return new Set(problems.flatMap(each => (isCritical(each) && explains(each, 'no-healthy-endpoint') ? nameKey(each.service) : [])))
}

/** True if the peer's stream arrives through a mesh gateway of this cluster. */
export function dialsOurGateway({ peerId }: Peering, tables: Tables): boolean {
  return !peerId && tables.configEntry('mesh', 'mesh').value?.peering?.peerThroughMeshGateways === true
}

export function withoutConsequences(problems: readonly Problem[], { tables, peerings }: TrafficScene): Problem[] {
  const byPeer = Map.groupBy(problems.filter(isCritical), each => each.peer)
  const byName = new Map(peerings.map(each => [each.name, each]))
  const down = downServices(problems)
  const isGatewayDown = byPeer.get('')?.some(each => each.kind === 'gateway-down' || each.kind === 'gateway-silent')
  const closed = Map.groupBy(
    problems.filter(each => each.kind === 'upstream-closed'),
    each => nameKey(each.destination),
  )
  const downImports = new Set(problems.flatMap(each => (each.kind === 'import-down' ? nameKey(each.destination) : [])))
  const limited = new Set(problems.flatMap(each => (each.kind === 'limit-reached' ? each.service : [])))
  const outages = new Map([...byPeer].map(([peer, own]) => [peer, peerOutages.find(kind => own.some(each => each.kind === kind))]))
  const isConsequence = ({ kind, peer, service, source, destination, cause }: Problem): boolean => {
    const [peering, target, isCall] = [byName.get(peer), nameKey(destination), failedCalls.includes(kind)]
    // Without a destination, the calls are denied by a quota.
    if (kind === 'calls-denied') return destination === '' && limited.has(service)
    if (kind === 'app-failing') return down.has(nameKey(service))
    // A closed upstream replaces `import-down`, but names only its own caller.
    const isNamed = closed.get(target)?.some(each => each.source === source) ?? true
    if (isCall && (down.has(target) || (downImports.has(target) && isNamed))) return true
    if ((kind === 'import-down' || kind === 'import-unshared') && closed.has(target)) return true
    if (!peering) return false
    if (kind === 'peer-silent' && byPeer.get(peer)?.some(each => each.kind === 'clock-skew')) return true
    if (isGatewayDown && kind === 'peer-silent' && dialsOurGateway(peering, tables)) return true
    if (isGatewayDown && (kind === 'sessions-missing' || (isCall && peering.ways?.outgoing === 'reverse'))) return true
    const outage = outages.get(peer)
    // An upstream has a `cause` if it is closed because the peering is down. That is expected until the partner has accepted.
    if (kind === 'upstream-closed')
      return (
        outage === 'trust-refused' || (cause !== undefined && (outage !== undefined || (peering.state === 'PENDING' && !peering.peerId)))
      )
    if (outage === undefined) return false
    return isCall || kind === 'import-down' || kind === 'update-lost' || (peerOutages.includes(kind) && kind !== outage)
  }
  const kept = problems.filter(each => !isConsequence(each))
  return [...Map.groupBy(kept, each => `${each.peer} ${each.cause ?? each.text}`).values()].map(merged)
}

/** Problems with the same peer and cause become one. The first has the highest severity. */
function merged([first, ...rest]: Problem[]): Problem {
  const others = rest.filter(each => each.text !== first!.text)
  if (others.length === 0) return first!
  const names = others.map(each =>
    first!.source ? `${each.source || each.service} to ${each.destination || each.peer}` : each.destination || each.service,
  )
  return {
    ...first!,
    text: `${first!.text} The same ${first!.source ? 'cause fails the calls from' : 'applies to'} ${listed([...new Set(names)], 5)}.`,
  }
}
