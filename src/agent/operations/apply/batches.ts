/**
 * Groups the steps that open new shares on equal terms, so that one request opens many of them. A request shares each of its services with
 * each of its callers, so a batch has either one service or one caller.
 */
import { serviceOf } from '../../../mesh/apply/applied-files.ts'
import { maxShareNames } from '../../../wire/sharing/shares.ts'
import type { ShareAction, Step } from './steps.ts'

export type ShareStep = Step & ShareAction

/** Returns all steps in their order, except that a batch takes the place of its first step. */
export function batchesOf(steps: readonly Step[]): ([Step] | ShareStep[])[] {
  const grouped = (shares: ShareStep[], by: 'app' | 'caller') => [
    ...Map.groupBy(shares, ({ item }) => JSON.stringify([item[by], item.terms, item.ttl])).values(),
  ]
  const byApp = grouped(steps.filter(isPlainNewShare), 'app')
  // The shares of one app need the same steps. Those of several apps may be joined only if they need none.
  const isLone = ([first, second]: ShareStep[]) => !second && first!.needs.length === 0
  const groups = [...byApp.filter(each => !isLone(each)), ...grouped(byApp.filter(isLone).flat(), 'caller')]
  const batches = new Map<Step, ShareStep[]>()
  for (const group of groups)
    for (let at = 0; at < group.length; at += maxShareNames) {
      const batch = group.slice(at, at + maxShareNames)
      for (const step of batch) batches.set(step, batch)
    }
  return [...new Set(steps.map(step => batches.get(step) ?? ([step] as [Step])))]
}

/** A wildcard keeps its place, because opening it earlier would admit a caller before that caller has its own, narrower terms. */
function isPlainNewShare(step: Step): step is ShareStep {
  if (step.kind !== 'share' || step.isOpen || step.app) return false
  return step.expiry === 'as listed' && step.members.length === 0 && serviceOf(step.item.caller) !== '*'
}
