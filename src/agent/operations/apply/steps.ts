/** The steps of a plan (plan.ts). Each is one operation of the agent's API, and a change of the record once that has succeeded. */
import { isReplacedHost } from '../../../mesh/sharing/import-items.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import type { Applied } from '../../../mesh/apply/applied-files.ts'
import type { AppSettings, ImportEdit } from '../../../wire/sharing/apply.ts'
import type { AppItem, ImportItem, ShareItem } from './listed-items.ts'

export type Step = Action & {
  /** Names the step in an error, as the subject of a sentence. */
  subject: string
  /** The file that the audit log names. */
  file: string
  /** The step is skipped unless these earlier ones have succeeded. */
  needs: Step[]
}

export type Action =
  | ShareAction
  | { kind: 'unshare'; key: string }
  | { kind: 'unshare-member'; key: string; member: string }
  /** Removes the denial that the withdrawal of a caller has left under a wildcard. */
  | { kind: 'remove-denial'; key: string }
  | { kind: 'remove-app'; name: string; isRegistered: boolean }
  /** `callers` are the listed ones that were not revoked. */
  | { kind: 'import'; item: ImportItem; callers: string[] }
  /** The operation on a port only adds origins, so this removes all before it. */
  | { kind: 'clear-origins'; item: ImportItem }
  /** With `isLast`, it runs after the steps that open access. */
  | { kind: 'unimport'; target: string; isListed: boolean; isLast?: true; edit: Omit<ImportEdit, 'target'> }
  | { kind: 'close-port'; target: string; isListed: boolean }

export interface ShareAction {
  kind: 'share'
  item: ShareItem
  isOpen: boolean
  /** `for` counts from the moment at which it was first applied, so that neither a restart nor a move extends a share. */
  expiry: 'as listed' | 'as stored' | { at: string }
  /** The members to export. One that was revoked must not return. */
  members: string[]
  /** Set if the app's settings change in the same transaction. `fields` also resets those that have left the file. */
  app?: { item: AppItem; fields: AppSettings }
}

export const isWithdrawal = ({ kind }: Step) => ['unshare', 'unshare-member', 'remove-app', 'unimport', 'close-port'].includes(kind)

const union = (a: readonly string[] = [], b: readonly string[]) => [...new Set([...a, ...b])]
const without = (all: readonly string[], removed: readonly string[] = []) => all.filter(each => !removed.includes(each))

/** Members stay in the record until their withdrawal has succeeded. */
export function recordShare({ shares }: Applied, { key, file, flags, terms, ttl, members: listed }: ShareItem): void {
  const members = union(shares[key]?.members, listed)
  shares[key] = { file, flags, terms, ttl, ...(members.length > 0 && { members }) }
}

/** Callers and hosts stay in the record until their withdrawal has succeeded. */
export function recordImport({ ports, imports }: Applied, { target, file, flags, terms }: ImportItem): void {
  const { callers, hosts: former } = imports[target]?.terms ?? {}
  const hosts = former?.filter(each => !isReplacedHost(each, terms.hosts))
  imports[target] = { file, flags, terms: { ...terms, callers: union(callers, terms.callers), hosts: union(hosts, terms.hosts) } }
  if (terms.listen !== undefined) ports[target] = flags
}

/** Records what a step is about to open, so that the run after an interrupted one can withdraw it. */
export function recordIntent(applied: Applied, step: Step): void {
  if (step.kind === 'import') recordImport(applied, step.item)
  if (step.kind !== 'share') return
  const { key, file, flags } = step.item
  const recorded = (applied.shares[key] = { ...(applied.shares[key] ?? { file, flags }) })
  if (step.members.length > 0) recorded.members = union(recorded.members, step.members)
}

export function recordSuccess(applied: Applied, step: Step): void {
  switch (step.kind) {
    case 'share': {
      recordShare(applied, step.item)
      if (!step.app) return
      const { name, file, digest, settings } = step.app.item
      applied.apps[name] = { file, digest, keys: Object.entries(settings).flatMap(([key, value]) => (value ? key : [])) }
      return
    }
    case 'unshare':
      return void delete applied.shares[step.key]
    case 'unshare-member': {
      const recorded = applied.shares[step.key]!
      recorded.members = without(recorded.members!, [step.member])
      return
    }
    case 'remove-app':
      return void delete applied.apps[step.name]
    case 'unimport':
      return forgetImport(applied, step, step.edit.remove)
    case 'close-port':
      delete applied.ports[step.target]
      return forgetImport(applied, step, { callers: [hostService], hosts: [] })
    case 'import':
    case 'clear-origins':
    case 'remove-denial':
  }
}

function forgetImport(
  { ports, imports }: Applied,
  { target, isListed }: { target: string; isListed: boolean },
  parts: ImportEdit['remove'],
): void {
  const terms = imports[target]?.terms
  if (!terms) return
  terms.callers = without(terms.callers, parts?.callers)
  terms.hosts = without(terms.hosts, parts?.hosts)
  if (!isListed && terms.callers.length === 0 && !(target in ports)) delete imports[target]
}
