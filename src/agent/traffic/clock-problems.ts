/** Names the nodes and peers whose clock differs from the leading server's. Each host verifies certificates by its own clock. */
import type { Authorizer } from '../../mesh/acl/authorizer.ts'
import type { PeerClock } from '../../mesh/peering/peering.ts'
import { shortTime, skewLimitsMs } from '../../mesh/records/traffic-summary.ts'
import type { HeardProxies } from '../../wire/traffic-report.ts'
import type { Found } from './problems.ts'

export function* clockProblems(heard: readonly HeardProxies[], nowMs: number, by: Authorizer): Generator<Found> {
  // A proxy's traffic report is more recent than the time that its node reported, so the proxy's time overrides the node's.
  const clocks = new Map(heard.flatMap(each => each.nodeClocks ?? []))
  for (const { clock, reports } of heard) {
    for (const { proxy, report, ageMs } of reports) if (report.nowMs !== undefined) clocks.set(proxy.split('\n')[0]!, report.nowMs + ageMs)
    if (clock) clocks.set(clock.node, clock.nowMs)
  }
  for (const [node, itsMs] of clocks) if (by.allows('node', 'read', node)) yield* skewProblem(node, itsMs - nowMs)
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
