/**
 * Reports what the records of the hosts show, and the histories (mesh/apply/history.ts) lack. `config write`
 * closes items and sets expiries without a history.
 */
import { type Applied, importTargets, partsOfShareKey } from '../../../mesh/apply/applied-files.ts'
import { type History, endOf, expiriesOf, isBarred, isWithdrawn, memberCaller } from '../../../mesh/apply/history.ts'
import { closedWithoutWithdrawal, importHistory, memberHistory, recordedCallers, shareHistory } from '../../../mesh/apply/open-items.ts'
import { type Draft, pairOf } from './draft.ts'

/** Reports a recorded share that is closed, unless a file has closed it. */
export function reportClosedShare(draft: Draft, key: string): void {
  if (draft.open.shares[key]?.isOpen) return
  const stillOpen = draft.openShares.get(pairOf(key))?.map(each => partsOfShareKey(each).callerName) ?? []
  reportEnd(draft, shareHistory(draft.open, key), partsOfShareKey(key).callerName, stillOpen)
}

/** Like `reportClosedShare`, for a member that is recorded for the share `key`. */
export function reportClosedMember(draft: Draft, key: string, member: string): void {
  const share = draft.open.shares[key]
  if (share?.isOpen && !share.members.includes(member)) reportEnd(draft, memberHistory(draft.open, key, member), memberCaller, [])
}

/** Like `reportClosedShare`, for the callers of an import that are `among` the given ones, or for all. */
export function reportClosedImport(draft: Draft, record: Applied, target: string, among?: readonly string[]): void {
  const { closed } = recordedCallers(record, draft.open, target)
  const stillOpen = storedCallers(draft, target).filter(each => !closed.includes(each))
  for (const caller of closedWithoutWithdrawal(record, draft.open, target))
    if (among?.includes(caller) ?? true) reportEnd(draft, importHistory(draft.open, target), caller, stillOpen)
}

function storedCallers({ open }: Draft, target: string): string[] {
  return [open.imports, open.allPeers].flatMap(items => items[target]?.callers ?? [])
}

function reportEnd(draft: Draft, history: History, caller: string, stillOpen: string[]): void {
  const isKnown = isWithdrawn(history, caller) || isBarred(history, caller, draft.situation.nowMs)
  if (!isKnown) draft.report({ kind: 'ended', id: history.id, caller, stillOpen })
}

/** Attributes an expiry that no file has set, such as that of a renewal, to the recorded value of `for`. */
export function reportExpiries(draft: Draft): void {
  for (const [key, { ttl }] of Object.entries(draft.applied.shares)) {
    const [{ isOpen, expiresAt: at } = {}, history] = [draft.open.shares[key], shareHistory(draft.open, key)]
    const { callerName: caller } = partsOfShareKey(key)
    if (!isOpen || !ttl || !at || expiriesOf(history, caller).some(each => endOf(each) === at)) continue
    draft.report({ kind: 'expiry', id: history.id, caller, ttl, at })
  }
}

/** Reports the closed and the departed items of the records of format 9, unless they already have a history. */
export function carryOver(draft: Draft): void {
  const { applied, open, situation } = draft
  const isNew = ({ id }: History) => situation.open.histories?.[id] === undefined
  for (const record of [applied, ...situation.others.map(each => each.applied)].filter(each => !each.isCarriedOver)) {
    for (const [key, { members = [] }] of Object.entries(record.shares)) {
      if (isNew(shareHistory(open, key))) reportClosedShare(draft, key)
      for (const member of members) if (isNew(memberHistory(open, key, member))) reportClosedMember(draft, key, member)
    }
    for (const target of importTargets(record)) if (isNew(importHistory(open, target))) reportClosedImport(draft, record, target)
    for (const [key, state] of Object.entries(record.departed)) {
      const isShare = key.includes(' ')
      const history = isShare ? shareHistory(open, key) : importHistory(open, key)
      if (!isNew(history)) continue
      if (isShare) reportDepartedShare(draft, key, state)
      else if (storedCallers(draft, key).length === 0) reportEnd(draft, history, '*', [])
    }
  }
  Object.assign(applied, { departed: {}, isCarriedOver: true })
}

function reportDepartedShare(draft: Draft, key: string, { isClosed, ttl, expiresAt }: Applied['departed'][string]): void {
  if (isClosed) return reportClosedShare(draft, key)
  if (draft.open.shares[key]?.isOpen || !expiresAt) return
  const subject = { id: shareHistory(draft.open, key).id, caller: partsOfShareKey(key).callerName }
  draft.report({ kind: 'withdrawn', ...subject, expiresAt })
  if (ttl) draft.report({ kind: 'expiry', ...subject, ttl, at: expiresAt })
}
