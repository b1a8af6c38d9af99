/** Holds the mesh to its reports: decides whether a call was entitled to reach an app. It compares the order of events, and bounds no duration. */
import { arrivals, pathText, type Arrival, type Call } from './calls.ts'
import { count, timeText, violation } from './journal.ts'
import { ruleOf } from './policy.ts'
import type { Instance } from './site.ts'

export function checkArrivals(): void {
  for (const arrival of arrivals.splice(0)) {
    const { call, at } = arrival
    const breach = breachOf(arrival)
    if (!breach) continue
    const since = breach.sinceMs > 0 ? `, ${call.beganMs - breach.sinceMs} ms after ${timeText(breach.sinceMs)}` : ''
    violation(
      breach.kind,
      `${ruleOf(call).name}: ${call.id} of ${call.from.name} reached ${at.name}; it began at ${timeText(call.beganMs)}${since}`,
    )
  }
}

/** Undefined if the call was entitled to arrive. */
export function breachOf({ call, at, atMs }: Arrival): { kind: string; sinceMs: number } | undefined {
  if (at.eviction && call.beganMs > at.eviction.enforcedMs) return { kind: 'served after an eviction', sinceMs: at.eviction.enforcedMs }
  const grants = ruleOf(call).grants.filter(each => each.requestedMs <= atMs && !(each.isLimited && call.url === '/private'))
  const unrevoked = grants.filter(each => call.beganMs <= each.revokedMs)
  if (unrevoked.length === 0) return { kind: 'served after a revocation', sinceMs: Math.max(...grants.map(each => each.revokedMs)) }
  const expiresMs = Math.max(...unrevoked.map(each => each.expiresMs))
  return expiryTimeOf(call) > expiresMs ? { kind: 'served after an expiry', sinceMs: expiresMs } : undefined
}

/**
 * A new request or connection is refused from the expiry on. An open TCP connection is closed by a timer, which a busy sidecar may run after
 * it has forwarded the next lines. So the connection must be closed before its third line after the expiry.
 */
function expiryTimeOf(call: Call): number {
  return (call.previous?.previous ?? call.previous ?? call).beganMs
}

/** `receiver` has seen an orderly end of a TCP transfer that was incomplete. */
export function reportTruncatedTcp(call: Call, receiver: Instance): void {
  const wasKilled = ({ sidecar }: Instance) => sidecar.killedMs >= call.beganMs
  // The kernel closes the sockets of a killed process in an orderly way.
  if (wasKilled(receiver)) count("excused: truncated TCP transfer, the receiver's own sidecar was killed")
  else if (isKnownTruncation(call, wasKilled)) count("excused: truncated TCP transfer, the sender's sidecar was killed")
  else violation(`truncated ${call.mode} looks complete`, `${call.id} ${pathText(call)} began at ${timeText(call.beganMs)}`)
}

/** A known fault: when the sender's sidecar is killed during a TCP transfer, the receiver sees an orderly end. Delete this exception with the fix. */
function isKnownTruncation(call: Call, wasKilled: (instance: Instance) => boolean): boolean {
  return call.mode === 'upload' ? wasKilled(call.from) : call.mode === 'download' && call.reached.some(wasKilled)
}
