/** The part of a plan (plan.ts) that concerns imports and their ports. Callers and hosts that no file has listed are left alone. */
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import { type Applied, importTargets } from '../../../mesh/apply/applied-files.ts'
import { portCaller } from '../../../mesh/apply/history.ts'
import { closedWithoutWithdrawal, hasImportTerms, importHistory, recordedCallers, storedImport } from '../../../mesh/apply/open-items.ts'
import { splitHost } from '../../../mesh/names/imported-hosts.ts'
import { isReplacedHost } from '../../../mesh/sharing/import-items.ts'
import type { Draft } from './draft.ts'
import { reportClosedImport } from './found-events.ts'
import type { ImportItem } from './listed-items.ts'
import { type Step, recordImport } from './steps.ts'

export function planImports(draft: Draft): void {
  const { applied, listed } = draft
  const listedHosts = new Set([...listed.imports.values()].flatMap(each => each.terms.hosts))
  for (const target of importTargets(applied)) {
    const { file, terms } = applied.imports[target] ?? {}
    if (!draft.isUnlisted(target, file)) continue
    const subject = `The withdrawal of the import of ${target}`
    reportLeaving(draft, target, recordedCallers(applied, draft.open, target).all)
    // As after `unimport`, the hosts stay, because their calls would otherwise go to the addresses that DNS returns.
    const remove = { callers: terms?.callers ?? [], hosts: terms?.hosts.filter(each => listedHosts.has(each)) ?? [] }
    const edit = { isForAllPeers: terms?.isForAllPeers, remove, ...(terms?.origins.length && !terms.listen && { origins: [] }) }
    const hasPort = target in applied.ports
    if (hasPort) draft.add(subject, file, { kind: 'close-port', target, isListed: false })
    if (!hasPort || remove.callers.length + remove.hosts.length > 0)
      draft.add(subject, file, { kind: 'unimport', target, isListed: false, edit })
  }
  // A host must not leave the mesh while its ports change, so it gets the new ports before it loses the former ones.
  const withPorts = new Set([...listedHosts].map(splitHost).flatMap(({ host, port }) => (port === undefined ? [] : host)))
  const leavesLast = (host: string) => !listedHosts.has(host) && splitHost(host).port !== undefined && withPorts.has(splitHost(host).host)
  const items = Array.from(listed.imports.values(), item => ({ item, former: applied.imports[item.target]?.terms.hosts ?? [] }))
  const replacesHost = ({ item, former }: (typeof items)[number]) => Number(former.some(each => isReplacedHost(each, item.terms.hosts)))
  for (const { item } of items.sort((a, b) => replacesHost(b) - replacesHost(a))) planImport(draft, item, leavesLast)
  for (const { item, former } of items) {
    const { target, file } = item
    const edit = { remove: { callers: [], hosts: former.filter(leavesLast) } }
    if (edit.remove.hosts.length > 0)
      draft.add(`The withdrawal of a port of ${target}`, file, { kind: 'unimport', target, isListed: true, isLast: true, edit })
  }
}

function planImport(draft: Draft, item: ImportItem, leavesLast: (host: string) => boolean): void {
  const { applied, open, situation } = draft
  const { node } = situation
  const { target, file, terms } = item
  const former = applied.imports[target]?.terms
  if (former) applied.imports[target]!.file = file
  const wanted = [...terms.callers, ...(terms.listen ? [hostService] : [])]
  const leaving = recordedCallers(applied, open, target).all.filter(each => !wanted.includes(each))
  reportLeaving(draft, target, leaving)
  const ended = endedCallers(draft, item, wanted)
  const hasEnded = terms.listen ? ended.includes(hostService) : ended.length === wanted.length
  const changesList = !hasEnded && former !== undefined && former.isForAllPeers !== terms.isForAllPeers
  const needs = withdrawParts(draft, item, changesList, leavesLast)

  const callers = terms.callers.filter(each => !ended.includes(each))
  const opening = wanted.filter(each => !ended.includes(each) && !isOpen(draft, item, each))
  const port = open.ports[target]?.find(each => each.node === node)
  const isInEffect = opening.length === 0 && (!terms.listen || port !== undefined)
  const isLeftAlone = isInEffect && situation.unchanged?.has(file) && isSameJson(former, terms)
  if (hasEnded) return recordImport(applied, { ...item, terms: { ...terms, isForAllPeers: (former ?? terms).isForAllPeers } })
  if (needs.length === 0 && (isLeftAlone || hasImportTerms(open, node, target, { ...terms, callers }))) return recordImport(applied, item)
  const subject = `The ${terms.listen ? 'port for' : 'import of'} ${target}`
  if (!draft.hasPeer(target, subject)) return
  for (const caller of opening) draft.warnIfRevoked(`the import of ${target} for ${caller}`, importHistory(open, target), caller)
  const origins = port?.origins ?? []
  if (terms.listen && terms.origins.length > 0 && origins.some(each => !terms.origins.includes(each)))
    needs.push(draft.add(subject, file, { kind: 'clear-origins', item }))
  draft.add(subject, file, { kind: 'import', item, callers }, needs)
}

function isOpen({ open }: Draft, { target, terms }: ImportItem, caller: string): boolean {
  if (caller === hostService && terms.listen) return target in open.ports
  return storedImport(open, target, terms)?.callers.includes(caller) === true
}

/** Returns the listed callers that must stay closed. Naming other callers does not make a revoked import new. */
function endedCallers(draft: Draft, item: ImportItem, wanted: readonly string[]): string[] {
  const history = importHistory(draft.open, item.target)
  const { all, closed } = recordedCallers(draft.applied, draft.open, item.target)
  const revoked = closedWithoutWithdrawal(draft.applied, draft.open, item.target)
  // A caller that a file has withdrawn is recorded again when it is listed again. That must not end the revocation at the next run.
  const isRevoked = revoked.length > 0 && closed.length === all.length
  return wanted.filter(each => isRevoked || revoked.includes(each) || (!isOpen(draft, item, each) && draft.isBarred(history, each)))
}

/** Reports the recorded callers of an import that have left its file. */
function reportLeaving(draft: Draft, target: string, callers: readonly string[]): void {
  const { applied, open } = draft
  const { closed } = recordedCallers(applied, open, target)
  reportClosedImport(draft, applied, target, callers)
  for (const caller of callers) {
    const lists = (other: Applied) => recordedCallers(other, open, target).all.includes(caller)
    if (draft.releases(applied.imports[target]?.file, lists)) draft.report({ kind: 'released', id: importHistory(open, target).id, caller })
    const command = `unimport ${shellWord(target)} --for ${shellWord(caller)}`
    if (!closed.includes(caller)) draft.warnOfOtherHosts(target, `the import of ${target} for ${caller}`, lists, command)
  }
}

/** Withdraws what has left a listed import. Returns the steps that must succeed before the rest is stored. */
function withdrawParts(
  draft: Draft,
  { target, file, terms }: ImportItem,
  changesList: boolean,
  leavesLast: (host: string) => boolean,
): Step[] {
  const { applied, open } = draft
  const subject = `The withdrawal of a part of the import of ${target}`
  const needs: Step[] = []
  if (target in applied.ports && !terms.listen) {
    const keepsCaller = terms.callers.includes(hostService)
    if (keepsCaller && target in open.ports) draft.report({ kind: 'withdrawn', id: importHistory(open, target).id, caller: portCaller })
    if (!keepsCaller || target in open.ports) needs.push(draft.add(subject, file, { kind: 'close-port', target, isListed: true }))
    // A port that a command has closed stays in the record while its caller is listed, or that caller would count as new.
    else if (!closedWithoutWithdrawal(applied, open, target).includes(hostService)) delete applied.ports[target]
  }
  const former = applied.imports[target]?.terms
  if (!former) return needs
  const kept = changesList ? [] : [...terms.callers, ...(terms.listen ? [hostService] : [])]
  const remove = {
    callers: former.callers.filter(each => !kept.includes(each)),
    hosts: former.hosts.filter(each => !terms.hosts.includes(each) && !isReplacedHost(each, terms.hosts) && !leavesLast(each)),
  }
  // The origins of a port belong to the port, and not to the import.
  const losesOrigins = !former.listen && former.origins.length > 0 && (changesList || terms.listen !== undefined)
  if (remove.callers.length + remove.hosts.length === 0 && !losesOrigins) return needs
  const edit = { isForAllPeers: former.isForAllPeers, remove, ...(losesOrigins && { origins: [] }) }
  const step = draft.add(subject, file, { kind: 'unimport', target, isListed: true, edit })
  return changesList || losesOrigins ? [...needs, step] : needs
}
