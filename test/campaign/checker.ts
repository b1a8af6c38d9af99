/** Holds the mesh to its reports: decides whether a call was entitled to reach an app. It compares the order of events, and bounds no duration. */
import type { Socket } from 'node:net'
import { endedByReset } from '../../src/lib/node-internals/abortive-close.ts'
import { arrivals, pathText, type Arrival, type Call } from './calls.ts'
import { timeText, violation } from './journal.ts'
import { ruleOf, rulesOn, type Rule } from './policy.ts'

export function checkArrivals(): void {
  for (const arrival of arrivals.splice(0)) {
    const { call, at } = arrival
    const breach = breachOf(arrival)
    if (!breach) continue
    const since = breach.sinceMs > 0 ? `, ${call.beganMs - breach.sinceMs} ms after ${timeText(breach.sinceMs)}` : ''
    violation(
      breach.kind,
      `${breach.rule.name}: ${call.id} of ${call.from.name} reached ${at.name}; it began at ${timeText(call.beganMs)}${since}`,
    )
  }
}

/** Undefined if the call was entitled to arrive. */
export function breachOf(arrival: Arrival): { kind: string; sinceMs: number; rule: Rule } | undefined {
  const { call, at } = arrival
  if (at.eviction && call.beganMs > at.eviction.enforcedMs)
    return { kind: 'served after an eviction', sinceMs: at.eviction.enforcedMs, rule: ruleOf(call) }
  const evicted = 'eviction' in call.from && call.from.site === call.site ? call.from.eviction : undefined
  if (evicted && call.beganMs > evicted.enforcedMs)
    return { kind: 'called after an eviction', sinceMs: evicted.enforcedMs, rule: ruleOf(call) }
  for (const rule of rulesOn(call)) {
    const breach = breachOfRule(rule, arrival)
    if (breach) return { ...breach, rule }
  }
  return undefined
}

function breachOfRule(rule: Rule, { call, atMs }: Arrival): { kind: string; sinceMs: number } | undefined {
  const grants = rule.grants.filter(each => each.requestedMs <= atMs && !(each.isLimited && call.url === '/private'))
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

/** Call it at the end of a TCP transfer that was incomplete. Node reports a reset that arrives together with data as an end, too. */
export function reportTruncatedTcp(call: Call, socket: Socket): void {
  if (!endedByReset(socket))
    violation(`truncated ${call.mode} looks complete`, `${call.id} ${pathText(call)} began at ${timeText(call.beganMs)}`)
}
