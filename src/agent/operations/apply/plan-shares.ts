/** The part of a plan (plan.ts) that concerns apps and their shares. */
import { isLoopbackHost } from '../../../lib/net/address.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { defaultHost } from '../../../mesh/match/host-rewrite.ts'
import { parseAppUrl } from '../../../mesh/catalog/app-url.ts'
import { hostSource } from '../../../mesh/catalog/source-address.ts'
import { type Applied, partsOfShareKey, peerOf, serviceOf, shareKey } from '../../../mesh/apply/applied-files.ts'
import { endOf, expiriesOf, hasPassed, isWithdrawn, memberCaller } from '../../../mesh/apply/history.ts'
import { hasTerms, isSameTerms, memberHistory, shareHistory } from '../../../mesh/apply/open-items.ts'
import type { AppSettings } from '../../../wire/sharing/apply.ts'
import { type Draft, pairOf, recordedApp } from './draft.ts'
import { reportClosedMember, reportClosedShare } from './found-events.ts'
import type { AppItem, ShareItem } from './listed-items.ts'
import { type ShareAction, type Step, recordShare } from './steps.ts'

interface Withdrawal {
  key: string
  step: Step
}

export function planShares(draft: Draft): void {
  const { applied, listed } = draft
  withdrawMembers(draft)
  const withdrawals = Map.groupBy(withdrawShares(draft), each => partsOfShareKey(each.key).app)
  removeApps(draft, withdrawals)
  const ended = endedShares(draft)
  for (const { name, file, flags, settings } of listed.apps.values()) {
    if (settings.URL) applied.addresses[name] = { url: settings.URL, flags }
    if (recordedApp(applied, name)) applied.apps[name]!.file = file
  }
  for (const item of ended) recordShare(applied, item)
  const live = [...listed.shares.values()].filter(item => !ended.has(item) && draft.hasPeer(item.caller, `The share of ${item.app}`))
  for (const [name, shares] of Map.groupBy(live, each => each.app)) shareApp(draft, name, shares, withdrawals.get(name) ?? [])
}

/**
 * Finds the listed shares that were revoked or have expired. Without a history, the record and the stored denials show that. Naming another
 * caller of a revoked partner does not make a share new.
 */
function endedShares(draft: Draft): Set<ShareItem> {
  const { applied, open, listed, situation } = draft
  const pairs = Map.groupBy(Object.keys(applied.shares), pairOf)
  const wasClosed = (key: string) => !open.shares[key]?.isOpen && !isWithdrawn(shareHistory(open, key), partsOfShareKey(key).callerName)
  const hasEnded = (item: ShareItem) =>
    item.key in open.shares ||
    (item.key in applied.shares && wasClosed(item.key)) ||
    pairs.get(pairOf(item.key))?.every(wasClosed) ||
    draft.isBarred(shareHistory(open, item.key), serviceOf(item.caller)) ||
    hasPassed(knownExpiry(draft, item), situation.nowMs)
  return new Set([...listed.shares.values()].filter(item => !open.shares[item.key]?.isOpen && hasEnded(item)))
}

/** A member is exported to a peer, so it stays while any share with that peer lists it. */
function withdrawMembers(draft: Draft): void {
  const { applied, listed, situation } = draft
  const listedMembers = (key: string) => {
    const { file, members = [] } = applied.shares[key] ?? {}
    return listed.shares.get(key)?.members ?? (draft.isUnlisted(key, file) ? [] : members)
  }
  const keys = [...listed.shares.keys(), ...Object.keys(applied.shares)]
  const wanted = new Set(keys.flatMap(key => listedMembers(key).map(member => `${member}@${peerOf(key)}`)))
  for (const [key, recorded] of Object.entries(applied.shares)) {
    const isUnwanted = (member: string) => !wanted.has(`${member}@${peerOf(key)}`)
    const isLeaving = (member: string) => isUnwanted(member) && situation.open.shares[key]?.members.includes(member)
    for (const member of recorded.members?.filter(isUnwanted) ?? []) {
      reportClosedMember(draft, key, member)
      if (draft.releases(recorded.file, other => other.shares[key]?.members?.includes(member) === true))
        draft.report({ kind: 'released', id: memberHistory(draft.open, key, member).id, caller: memberCaller })
    }
    recorded.members &&= recorded.members.filter(member => isLeaving(member) || listedMembers(key).includes(member))
    for (const member of recorded.members?.filter(isLeaving) ?? [])
      draft.add(`The withdrawal of ${member} from ${peerOf(key)}`, recorded.file, { kind: 'unshare-member', key, member })
  }
}

function withdrawShares(draft: Draft): Withdrawal[] {
  const { shares } = draft.applied
  const unlisted = Object.keys(shares).filter(key => draft.isUnlisted(key, shares[key]!.file))
  // Wildcards sort first. A caller that is withdrawn while one covers it gets a denial.
  return unlisted.sort().map(key => {
    const [{ app, caller, callerName }, { file }] = [partsOfShareKey(key), shares[key]!]
    const lists = (other: Applied) => key in other.shares
    reportClosedShare(draft, key)
    if (draft.releases(file, lists)) draft.report({ kind: 'released', id: shareHistory(draft.open, key).id, caller: callerName })
    if (draft.open.shares[key]?.isOpen)
      draft.warnOfOtherHosts(key, `${app} for ${caller}`, lists, `unshare ${app} --with ${shellWord(caller)}`)
    return { key, step: draft.add(`The withdrawal of ${app} from ${caller}`, file, { kind: 'unshare', key }) }
  })
}

function removeApps(draft: Draft, withdrawals: ReadonlyMap<string, Withdrawal[]>): void {
  const { apps, addresses, shares } = draft.applied
  const inUse = new Set(Object.entries(shares).flatMap(([key, { file }]) => (draft.isUnlisted(key, file) ? [] : partsOfShareKey(key).app)))
  for (const name of Object.keys(addresses)) if (!inUse.has(name) && !draft.listed.keys.has(name)) delete addresses[name]
  const addressed = new Set(draft.situation.listing.files.flatMap(file => file.apps.flatMap(app => (app.settings?.URL ? app.name : []))))
  for (const [name, { file, keys }] of Object.entries(apps)) {
    if (inUse.has(name) && keys.includes('URL') && !addressed.has(name) && !draft.mayBeInBrokenFile(file))
      draft.applied.waiting.push(`No file lists the address of the app ${name}, which stays while files list its shares.`)
    if (inUse.has(name) || !draft.isUnlisted(name, file)) continue
    const needs = withdrawals.get(name)?.map(each => each.step)
    draft.add(`The removal of the app ${name}`, file, { kind: 'remove-app', name, isRegistered: urlOf(draft, name) !== undefined }, needs)
  }
}

function shareApp(draft: Draft, name: string, shares: ShareItem[], withdrawals: Withdrawal[]): void {
  const [app, former, url] = [draft.listed.apps.get(name), recordedApp(draft.applied, name), urlOf(draft, name)]
  const changesApp = app !== undefined && (former?.digest !== app.digest || (app.settings.URL ?? url) !== url)
  const actions = shares.filter(item => needsStep(draft, item, changesApp)).map(item => actionOf(draft, item))
  const steps = new Map<string, Step>()
  if (changesApp) {
    // The address changes in one transaction with one share. Another one would meet the new app on its former terms.
    const edited = actions.filter(each => each.isOpen)
    const moves = app.settings.URL !== undefined && url !== undefined && (former !== undefined || url !== app.settings.URL)
    if (moves && edited.length > 1)
      return void draft.applied.failures.push(
        `The app ${name} is not applied: its address cannot change together with several of its shares. Change the shares first, and then the address.`,
      )
    const first = edited[0] ?? actions[0] ?? actionOf(draft, shares[0]!)
    const action = { ...first, app: { item: app, fields: withResets(app, former?.keys ?? []) } }
    const needs = moves ? withdrawals.map(each => each.step) : []
    steps.set(first.item.key, draft.add(`The app ${name}`, app.file, action, needs))
  }
  const ofApp = [...steps.values()]
  for (const action of actions) {
    const { key, caller, file } = action.item
    if (!steps.has(key)) steps.set(key, draft.add(`The share of ${name} with ${caller}`, file, action, ofApp))
  }
  // A caller that has left the files falls under a listed wildcard, once that has its terms.
  const { shares: open } = draft.situation.open
  const byKey = new Map(shares.map(each => [each.key, each]))
  for (const { key, step } of withdrawals.filter(each => open[each.key]?.isOpen)) {
    const wildcard = byKey.get(shareKey(name, `*@${peerOf(key)}`))
    const update = wildcard && steps.get(wildcard.key)
    if (wildcard && (update || hasTerms(open[wildcard.key]!, wildcard.terms, wildcard.ttl)))
      draft.add(step.subject, step.file, { kind: 'remove-denial', key }, update ? [step, update] : [step])
  }
}

/** Records the share if it needs no step. With `isExact`, the terms of a command are discarded even if the file has not changed. */
function needsStep(draft: Draft, item: ShareItem, isExact: boolean): boolean {
  const { applied, open, situation } = draft
  const { key, terms, ttl, file } = item
  const [recorded, share] = [applied.shares[key], open.shares[key]]
  if (recorded) recorded.file = file
  if (!share?.isOpen || membersToExport(draft, item).length > 0) return true
  const isLeftAlone = !isExact && situation.unchanged?.has(file) && isSameTerms(recorded?.terms, terms) && recorded?.ttl === ttl
  if (!isLeftAlone && !(hasTerms(share, terms, ttl) && (ttl === undefined || share.expiresAt === knownExpiry(draft, item)))) return true
  recordShare(applied, item)
  return false
}

function actionOf(draft: Draft, item: ShareItem): ShareAction {
  const { isOpen = false, expiresAt } = draft.open.shares[item.key] ?? {}
  if (!isOpen) draft.warnIfRevoked(`${item.app} for ${item.caller}`, shareHistory(draft.open, item.key), serviceOf(item.caller))
  const at = knownExpiry(draft, item)
  const expiry = at === undefined ? 'as listed' : isOpen && at === expiresAt ? 'as stored' : { at }
  return { kind: 'share', item, isOpen, expiry, members: membersToExport(draft, item) }
}

/** Returns when the listed value of `for` ends, if it was applied before. */
function knownExpiry(draft: Draft, { key, caller, ttl }: ShareItem): string | undefined {
  const history = shareHistory(draft.open, key)
  if (!draft.open.shares[key]?.isOpen && draft.isRelisted(history, serviceOf(caller))) return undefined
  const expiry = expiriesOf(history, serviceOf(caller)).find(each => each.ttl === ttl)
  return expiry && endOf(expiry)
}

function membersToExport(draft: Draft, { key, members }: ShareItem): string[] {
  return members.filter(member => {
    const history = memberHistory(draft.open, key, member)
    const isNew = !draft.applied.shares[key]?.members?.includes(member)
    if (draft.open.shares[key]?.members.includes(member)) return isNew
    return (isNew || isWithdrawn(history, memberCaller)) && !draft.isBarred(history, memberCaller)
  })
}

/** Returns the address of an app on this host. */
function urlOf({ situation: { open, node } }: Draft, name: string): string | undefined {
  return open.apps.find(each => each.name === name && each.node === node)?.url
}

/** The operation keeps an omitted setting, so one that has left the file is set to its default. */
function withResets({ settings }: AppItem, formerKeys: readonly string[]): AppSettings {
  const { host = '' } = settings.URL ? parseAppUrl(settings.URL) : {}
  return {
    ...settings,
    ServerName: settings.ServerName ?? (formerKeys.includes('ServerName') ? '' : undefined),
    HostHeader: settings.HostHeader ?? (formerKeys.includes('HostHeader') ? defaultHost : undefined),
    ForwardCerts: settings.ForwardCerts ?? (formerKeys.includes('ForwardCerts') ? false : undefined),
    SourceAddress: settings.SourceAddress ?? (formerKeys.includes('SourceAddress') && isLoopbackHost(host) ? hostSource : undefined),
  }
}
