/** Reports the items that the last run of `isthmus apply` could not apply, and those that have since been closed or changed. */
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import { shellWord, shellWords } from '../../../lib/text/shell-word.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { quotaText } from '../../../mesh/config/quotas.ts'
import {
  type Applied,
  type AppliedEntry,
  type AppliedShare,
  importTargets,
  listsItem,
  partsOfShareKey,
  peerOf,
} from '../../../mesh/apply/applied-files.ts'
import { type History, isBarred, isWithdrawn, memberCaller } from '../../../mesh/apply/history.ts'
import {
  type OpenItems,
  type OpenShare,
  closedWithoutWithdrawal,
  hasImportTerms,
  hasTerms,
  importHistory,
  memberHistory,
  recordedCallers,
  shareHistory,
} from '../../../mesh/apply/open-items.ts'
import { skippedWarning } from '../../../wire/sharing/apply.ts'
import { openItems } from '../../mesh/sharing/open-items.ts'
import type { TrafficScene } from '../../mesh/traffic/traffic-rows.ts'
import type { Found } from './problems.ts'

export async function fileProblems(entries: readonly AppliedEntry[], scene: TrafficScene, by: Authorizer): Promise<Iterable<Found>> {
  return entries.length === 0 ? [] : ofFiles(entries, await openItems(scene.tables, scene.datacenter), scene, by)
}

function* ofFiles(entries: readonly AppliedEntry[], open: OpenItems, scene: TrafficScene, by: Authorizer): Generator<Found> {
  for (const { node, applied } of entries) {
    const advice = `Unless "up --apply" follows the file, afterwards run on ${node}: isthmus apply ${shellWord(applied.file)}`
    for (const text of applied.failures) yield { kind: 'file-failed', severity: 'critical', text, advice: `Correct that. ${advice}` }
    for (const text of applied.waiting) yield { kind: 'file-waiting', text, advice: `Add what is missing. ${advice}` }
    for (const { text, advice: remedy } of applied.skipped?.map(skippedWarning) ?? [])
      yield { kind: 'file-skipped', text, advice: `${remedy} ${advice}` }
    // A run in progress records an item before it opens it, and closes it before it forgets it.
    if (applied.leaseEndMs > scene.nowMs) continue
    for (const each of [...endedItems(applied, open), ...changedItems(applied, open, node), ...unevenItems(node, applied, entries, open)])
      if (!each.service || by.allows('intention', 'read', each.service)) yield each
  }
}

/** Finds the recorded items that were revoked or have expired. */
export function* endedItems(applied: Applied, open: OpenItems): Generator<Found> {
  const peers = new Set([...open.peers.map(each => each.name), '*'])
  const ended = (what: string, file: string | undefined, peer: string, command: AdviceText, isDenied = false): Found => ({
    kind: 'file-differs',
    peer: peer.replace('*', ''),
    text: `${file ?? applied.file} lists ${what}, which has ended and stays closed.`,
    advice: advised`Remove it from the file${isDenied || (file ?? applied.file) !== applied.file ? '' : '; listing it again later restores it'}. To restore it now, ${peers.has(peer) ? '' : `connect ${peer} again, and `}run: ${command}`,
  })
  for (const [key, { file, flags, members = [] }] of Object.entries(applied.shares)) {
    const { app, caller, peer } = partsOfShareKey(key)
    const [share, pair] = [open.shares[key], [app, '--with', caller]]
    if (share?.isOpen) {
      for (const member of members.filter(
        each => !share.members.includes(each) && !mayReturn(memberHistory(open, key, each), memberCaller),
      ))
        yield {
          ...ended(`the member ${member} of ${app} for ${peer}`, file, peer, isthmus`share ${pair} --members ${member}`),
          service: app,
        }
      continue
    }
    if (isWithdrawnShare(open, key)) continue
    const address = Object.hasOwn(applied.addresses, app) ? applied.addresses[app] : undefined
    const hasMoved = address && !open.apps.some(each => each.name === app && each.url === address.url)
    const restore = isthmus`share ${pair} --replace ${shellWords(flags)} ${hasMoved ? shellWords(address.flags) : []}`
    const group = open.groups?.[key]
    const byGroup = group && {
      text: `${file ?? applied.file} lists ${app} for ${caller}, which has ended. The sameness group ${group} allows that caller on its own terms.`,
      advice: advised`Removing it from the file revokes that access too. To apply the file's terms, run: ${restore}`,
    }
    yield { ...ended(`${app} for ${caller}`, file, peer, restore, share?.isDenied), ...byGroup, service: app }
  }
  for (const target of importTargets(applied).filter(each => hasImportEnded(applied, open, each))) {
    const { file, flags = applied.ports[target] } = applied.imports[target] ?? {}
    const what = `the ${target in applied.ports ? 'port for' : 'import of'} ${target}`
    yield ended(what, file, peerOf(target), isthmus`import ${target} ${shellWords(flags ?? '')}`)
  }
}

function* changedItems(applied: Applied, open: OpenItems, node: string): Generator<Found> {
  const changed = (what: string, peer: string, file = applied.file): Found => ({
    kind: 'file-differs',
    peer: peer.replace('*', ''),
    text: `The terms of ${what} differ from those in ${file}, which replace them whenever it is applied.`,
    advice: `To keep them, write them into the file. To discard them, run on ${node}: isthmus apply ${shellWord(applied.file)}`,
  })
  const withdrawn = (what: string, peer: string, file = applied.file): Found => ({
    ...changed(what, peer),
    text: `${file} on ${node} lists ${what}, which the files of another host have withdrawn.`,
    advice: `Remove it from the file, or it opens again when the file is applied. For that, run on ${node}: isthmus apply ${shellWord(applied.file)}`,
  })
  for (const [key, recorded] of Object.entries(applied.shares)) {
    const { app, caller, peer } = partsOfShareKey(key)
    const share = open.shares[key]
    if (isWithdrawnShare(open, key)) yield { ...withdrawn(`${app} for ${caller}`, peer, recorded.file), service: app }
    else if (share?.isOpen && differs(share, recorded)) yield { ...changed(`${app} for ${caller}`, peer, recorded.file), service: app }
  }
  for (const [target, { file, terms }] of Object.entries(applied.imports)) {
    if (hasImportEnded(applied, open, target) || hasImportTerms(open, node, target, terms)) continue
    const describe = recordedCallers(applied, open, target).closed.length > 0 ? withdrawn : changed
    yield describe(`the import of ${target}`, peerOf(target), file)
  }
}

/** Finds the items that have left the files of `node`, and are open because another host lists them. */
function* unevenItems(node: string, applied: Applied, entries: readonly AppliedEntry[], open: OpenItems): Generator<Found> {
  for (const key of applied.listedElsewhere ?? []) {
    const share = open.shares[key] && partsOfShareKey(key)
    const isOpen = (other: Applied) => (share ? open.shares[key]!.isOpen : !key.includes(' ') && !hasImportEnded(other, open, key))
    const hosts = entries.filter(each => each.node !== node && listsItem(each.applied, key) && isOpen(each.applied)).map(each => each.node)
    if (hosts.length === 0) continue
    yield {
      kind: 'file-differs',
      ...(share && { service: share.app }),
      peer: peerOf(key).replace('*', ''),
      text: `${share ? `${share.app} for ${share.caller}` : `The import of ${key}`} has left the files on ${node}, but stays open, because those on ${hosts.join(', ')} list it.`,
      advice: 'Make the files of these hosts equal.',
    }
  }
}

/** True if the files of another host have withdrawn this caller, so that the next run opens it. */
const mayReturn = (history: History, caller: string) => isWithdrawn(history, caller) && !isBarred(history, caller, Date.now())

const isWithdrawnShare = (open: OpenItems, key: string) =>
  !(key in open.shares) && mayReturn(shareHistory(open, key), partsOfShareKey(key).callerName)

function hasImportEnded(applied: Applied, open: OpenItems, target: string): boolean {
  const isEnded = (caller: string) => isBarred(importHistory(open, target), caller, Date.now())
  return closedWithoutWithdrawal(applied, open, target).length > 0 || recordedCallers(applied, open, target).closed.some(isEnded)
}

function differs(share: OpenShare, { terms, ttl, stored }: AppliedShare): boolean {
  if (terms) return !hasTerms(share, terms, ttl)
  // A record of format 8 has only this text, until the file is applied again.
  const { paths, methods, limits } = share.terms ?? { paths: 'other rules' }
  return stored !== undefined && stored !== [paths, methods, quotaText(limits), share.expiresAt && 'expires'].join('|')
}
