/**
 * Decides how to bring a host into line with its files. The plan is a pure function of the files, the record and what is open. Withdrawals
 * come first, and nothing is opened that was revoked or has expired.
 */
import { podCallersNote } from '../../../mesh/catalog/kubernetes.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import { type Applied, importTargets } from '../../../mesh/apply/applied-files.ts'
import type { ReportedEvent } from '../../../mesh/apply/history.ts'
import { Draft, type Situation } from './draft.ts'
import { carryOver, reportExpiries } from './found-events.ts'
import { planImports } from './plan-imports.ts'
import { planShares } from './plan-shares.ts'
import { type Step, isWithdrawal } from './steps.ts'

export interface Plan {
  /** The record before the first step. It has the failures and the waiting items that the plan has found. */
  applied: Applied
  /** These must be stored before the record, which may forget what they report. */
  events: ReportedEvent[]
  steps: Step[]
  warnings: string[]
}

const rankOf = (step: Step) => (step.kind === 'unimport' && step.isLast ? 2 : isWithdrawal(step) ? 0 : 1)

export function plan(situation: Situation): Plan {
  const draft = new Draft(situation)
  carryOver(draft)
  adoptFromOtherHosts(draft)
  reportExpiries(draft)
  planShares(draft)
  planImports(draft)
  const { applied, events, steps } = draft
  return {
    applied,
    events,
    steps: steps.toSorted((a, b) => rankOf(a) - rankOf(b)),
    warnings: [...draft.warnings, ...warningsOf(draft)],
  }
}

/** Copies what other hosts have applied of the listed items, so that a second host restores nothing that was closed without a history. */
function adoptFromOtherHosts({ applied, listed, situation }: Draft): void {
  for (const { applied: other, index, isRemoved } of situation.others) {
    // Nobody edits the files of a removed host. Its items are copied only once, so that removing and listing one again restores it.
    const adopts = (key: string) => {
      if (applied.inherited?.includes(`${index} ${key}`)) return false
      if (isRemoved) (applied.inherited ??= []).push(`${index} ${key}`)
      return true
    }
    for (const { key, file } of listed.shares.values())
      if (other.shares[key] && adopts(key)) applied.shares[key] ??= { ...other.shares[key], file }
    for (const target of importTargets(other).filter(each => listed.imports.has(each) && adopts(each))) {
      if (target in applied.ports || target in applied.imports) continue
      if (target in other.ports) applied.ports[target] = ''
      else applied.imports[target] = { ...structuredClone(other.imports[target]!), file: listed.imports.get(target)!.file }
    }
  }
}

function warningsOf({ listed, situation: { listing, applied, open } }: Draft): string[] {
  const callers = new Set([...listed.shares.values()].map(each => each.caller))
  const replaces = applied.file !== listing.path && Object.keys(applied.shares).length + importTargets(applied).length > 0
  const replaced = `${listing.path} replaces ${applied.file}, so the items that only the latter has are withdrawn. To keep both, put the files into one directory.`
  return [
    ...(replaces ? [replaced] : []),
    ...listing.files.flatMap(file => file.apps.flatMap(({ name, warning }) => (warning ? `${name} is shared as HTTP. ${warning}` : []))),
    ...open.peers.flatMap(({ name, isKubernetes }) => (isKubernetes && callers.has(`${hostService}@${name}`) ? podCallersNote(name) : [])),
  ]
}
