/** Names the nodes, proxies and peers whose clock differs from the leading server's. Each host verifies certificates by its own clock. */
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import type { AclToken } from '../../../mesh/acl/records.ts'
import type { PeerClock } from '../../../mesh/peering/peering.ts'
import { shortTime, skewLimitsMs } from '../../../mesh/diagnostics/traffic-summary.ts'
import type { Found } from './problems.ts'
import { proxyNames } from '../../mesh/traffic/registered-proxies.ts'
import type { TrafficScene } from '../../mesh/traffic/traffic-rows.ts'

/** A proxy is named only if its clock differs from its node's, as when it runs on another host than the agent that it is registered with. */
export function* clockProblems(
  { heard, nowMs, tables }: Pick<TrafficScene, 'heard' | 'nowMs' | 'tables'>,
  by: Authorizer,
): Generator<Found> {
  // The proxy whose clock is furthest off comes first.
  const proxies = heard
    .flatMap(each => each.reports)
    .flatMap(({ proxy, report, ageMs }) => (report.nowMs === undefined ? [] : { proxy, aheadMs: report.nowMs + ageMs - nowMs }))
    .sort((a, b) => Math.abs(b.aheadMs) - Math.abs(a.aheadMs))
  const nodes = new Map<string, { node: string; aheadMs: number }>()
  const note = (node: string, aheadMs: number) => nodes.set(node.toLowerCase(), { node, aheadMs })
  for (const [node, itsMs] of heard.flatMap(each => each.nodeClocks ?? [])) note(node, itsMs - nowMs)
  // A proxy's traffic report is more recent than the time that its node reported, so the most accurate proxy stands for the node.
  for (const { proxy, aheadMs } of proxies) note(proxy.split('\n')[0]!, aheadMs)
  for (const { clock } of heard) if (clock) note(clock.node, clock.nowMs - nowMs)
  for (const { node, aheadMs } of nodes.values()) if (by.allows('node', 'read', node)) yield* skewProblem(node, aheadMs)

  const named = new Set<string>()
  for (const { proxy, aheadMs } of proxies) {
    const [key = '', id = ''] = proxy.split('\n')
    const { node, aheadMs: nodeAheadMs } = nodes.get(key)!
    if (Math.abs(aheadMs - nodeAheadMs) < skewLimitsMs.warning || named.has(proxy) || !by.allows('node', 'read', node)) continue
    named.add(proxy)
    yield* skewProblem(`${proxyText(node, id, tables, by)} on ${node}`, aheadMs)
  }
}

function proxyText(node: string, id: string, tables: TrafficScene['tables'], by: Authorizer): string {
  const registered = tables.serviceOf(node, id)
  const names = registered && proxyNames(node, registered)
  if (!names || !by.allows('service', 'read', names.service)) return 'a proxy'
  return `the ${names.kind === 'sidecar' && !names.isGateway ? 'sidecar of' : 'gateway'} ${names.service}`
}

export function* peerClockProblems(clocks: readonly PeerClock[], by: Authorizer): Generator<Found> {
  if (!by.allows('peering', 'read')) return
  for (const { peer, skewMs } of clocks) {
    if (skewMs !== undefined) yield* skewProblem(`the peer ${peer}`, skewMs, peer)
    else
      yield {
        kind: 'clock-skew',
        severity: 'critical',
        peer,
        text: `The certificate of the peer ${peer} is expired or not yet valid by the clock of the leading server.`,
        advice: 'Check the clock of this server and of the peer, and enable NTP on both.',
      }
  }
}

function* skewProblem(name: string, aheadMs: number, peer = ''): Generator<Found> {
  const ms = Math.abs(aheadMs)
  if (ms < skewLimitsMs.warning) return
  yield {
    kind: 'clock-skew',
    severity: ms < skewLimitsMs.critical ? 'warning' : 'critical',
    peer,
    text: `The clock of ${name} is ${shortTime(ms)} ${aheadMs < 0 ? 'behind' : 'ahead of'} that of the leading server.`,
    advice: 'Enable NTP on both: calls may fail when they differ by more than 30 minutes.',
  }
}

/** The credentials that a server has expired although their end is still ahead. */
export interface EarlyTokens {
  acl: readonly AclToken[]
  join: readonly { id: string; expiresAt: number }[]
}

export function expiredEarly(end: string): string {
  return `has expired although it ends at ${end}: the clock of a server was ahead, or is behind now`
}

export function* earlyTokenProblems({ acl, join }: EarlyTokens, by: Authorizer): Generator<Found> {
  const found = (name: string, end: string, command: AdviceText): Found => ({
    kind: 'expired-early',
    severity: 'critical',
    text: `${name} ${expiredEarly(end)}`,
    advice: advised`if the clock is right now: ${command}`,
  })
  for (const { accessorId: id, description, expirationTime = '' } of by.allows('acl', 'read') ? acl : [])
    yield found(
      `the token ${id}${description ? ` (${description})` : ''}`,
      expirationTime,
      isthmus`acl token reinstate --accessor-id ${id}`,
    )
  for (const { id, expiresAt } of by.allows('operator', 'read') ? join : [])
    yield found(`the join token ${id}`, new Date(expiresAt).toISOString(), isthmus`join-token reinstate ${id}`)
}
