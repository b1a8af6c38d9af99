/**
 * Reads the revocations of releases up to 0.6.0. Those stored marks in the histories, of which the most specific one applies, and denials
 * wherever another rule admitted a revoked caller. Only the denials closed calls, so a mark must not close a call that the entries allow.
 */
import type { Entries } from './entry-changes.ts'
import { type History, historyId, isBarred, isWithdrawn, subjectOf } from '../apply/history.ts'
import type { StoredSource } from '../sharing/share-state.ts'
import { asWritten } from '../sharing/group-expansion.ts'
import { revocationsOf } from '../revocation/closed-calls.ts'
import { type Call, callKey, covers, type Revocation, widestFirst } from '../revocation/revocation.ts'
import { shareCall } from './revoked-shares.ts'
import { WrittenAccess } from './written-access.ts'

type Mark = Call & { isRevoked: boolean }

export function olderRevocations(entries: Entries, histories: readonly History[]): Revocation[] {
  // A call must stay open under either default policy.
  const access = new WrittenAccess(entries, { defaultAction: 'allow' })
  const marks = histories.flatMap(({ id, marks: own = [] }) => own.map((each): Mark => ({ ...subjectOf(id), ...each })))
  const [shares, imports] = [marks.filter(each => each.kind === 'share'), marks.filter(each => each.kind === 'import')]
  const denied = deniedCalls(access.entries, histories)
  const deniedKeys = new Set(denied.map(callKey))
  const converted = (calls: readonly Call[], own: readonly Mark[]) => {
    const byService = Map.groupBy(own, each => (each.service.endsWith('*') ? '*' : each.service))
    const [closed, open]: [Revocation[], Call[]] = [[], []]
    for (const call of calls) {
      const covering = [call.service, '*'].flatMap(each => byService.get(each) ?? []).filter(each => covers(each, call))
      const mark = covering.sort(widestFirst).at(-1)
      const isOverriding = deniedKeys.has(callKey(call))
      if (access.allows(call) || (mark?.isRevoked === false && !isOverriding)) open.push(call)
      else if (mark || isOverriding)
        closed.push({ ...call, ...(call.kind === 'share' && { former: 'unknown' }), ...(isOverriding && { isOverriding }) })
    }
    // Each stored revocation stays one, so that lifting a wildcard does not lift it.
    const stored = new Set([...deniedKeys, ...own.flatMap(each => (each.isRevoked ? callKey(each) : []))])
    return revocationsOf({ closed, open, isSeparate: call => stored.has(callKey(call)) })
  }
  const marksByPeer = Map.groupBy(shares, each => each.peer)
  const ofShares = [...Map.groupBy([...shares, ...denied], each => each.peer)].flatMap(([peer, named]) => {
    const byService = Map.groupBy(named, each => each.service)
    const forAll = byService.get('*') ?? []
    const services = new Set([...byService.keys(), ...(forAll.length > 0 ? access.services : [])])
    const calls = [...services].flatMap(each => access.sharedCalls(each, peer, [...forAll, ...(byService.get(each) ?? [])]))
    return converted(calls, marksByPeer.get(peer) ?? [])
  })
  const peers = new Set(imports.flatMap(({ peer }) => (peer === '*' ? access.importedPeers : peer)))
  const importsOf = (peer: string) => imports.filter(each => [peer, '*'].includes(each.peer))
  const importedCalls = [...peers].flatMap(peer => access.importedCalls(peer, importsOf(peer)))
  return [...ofShares, ...converted(importedCalls, imports)]
}

/** A file of `apply` also leaves such a denial when it withdraws a caller, and may remove it again. That is no revocation. */
function deniedCalls({ get, names }: Entries, histories: readonly History[]): Call[] {
  const byId = new Map(histories.map(each => [each.id, each]))
  const isOfFile = ({ service, peer, caller }: Call) => {
    const history = byId.get(historyId('share', service, peer))
    return history !== undefined && isWithdrawn(history, caller) && !isBarred(history, caller, 0)
  }
  return names('service-intentions')
    .flatMap(name => {
      const sources: StoredSource[] = asWritten(get('service-intentions', name))?.sources ?? []
      return sources.flatMap(each => (each.isRevoked && each.action === 'deny' && !each.samenessGroup ? shareCall(name, each) : []))
    })
    .filter(call => !isOfFile(call))
}
