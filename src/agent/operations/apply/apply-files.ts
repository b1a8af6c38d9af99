/** One run of `isthmus apply`: reads the record and what is open, makes the plan, and executes it. README.md explains the design. */
import { plainText } from '../../../lib/text/advice.ts'
import type { Applied } from '../../../mesh/apply/applied-files.ts'
import { type ApplyResult, type Listing, historyPath, openItemsPath } from '../../../wire/sharing/apply.ts'
import { endedItems } from '../diagnostics/file-problems.ts'
import { type RecordOptions, withRecord } from './applied-record.ts'
import type { Situation } from './draft.ts'
import { Execution } from './execute.ts'
import type { OwnApi } from './own-api.ts'
import { plan } from './plan.ts'
import { type Step, isWithdrawal, recordSuccess } from './steps.ts'

export interface ApplyOptions extends RecordOptions, Pick<Situation, 'unchanged'> {
  /** Set if the host follows the path, and so repeats a run that `signal` has stopped. */
  isFollowed?: boolean
}

export interface Run extends ApplyResult {
  /** The files that have an item which is not applied. */
  unfinishedFiles: ReadonlySet<string>
}

/** Without a listing, only the failures of the last run are cleared, as for a host that stops following its files. */
export function applyFiles(api: OwnApi, listing: Listing | undefined, options: ApplyOptions): Promise<Run> {
  const { node, unchanged, signal, isDryRun = false, isFollowed } = options
  return withRecord(api, options, async record => {
    const execution = new Execution(api, record, isDryRun)
    const { diff, warnings, unfinishedFiles } = execution
    if (listing?.error !== undefined || !listing) {
      const { path = record.applied.file, error } = listing ?? {}
      const Failures = error === undefined ? [] : [`The last state stays: ${error}`]
      // A mistake in a path that the host has never applied is no problem of the host.
      if (isFollowed || record.applied.file === path)
        Object.assign(record.applied, { file: path, failures: Failures, waiting: [], skipped: listing?.skipped })
      return { Diff: [], Warnings: [], Failures, Waiting: [], unfinishedFiles }
    }
    record.applied.skipped = listing.skipped
    const recordFailure = (error: Error) => {
      if (isFollowed) record.applied.failures = [`The last state stays: ${error.message}`]
      throw error
    }
    const open = await api('GET', openItemsPath).catch(recordFailure)
    const { nowMs = Date.now() } = open
    execution.clockOffsetMs = nowMs - Date.now()
    const { applied, events, steps, warnings: planned } = plan({ node, listing, unchanged, ...record, open, nowMs })
    if (events.length > 0 && !isDryRun) await api('PUT', historyPath, { events }).catch(recordFailure)
    const ended = Array.from(endedItems(withoutWithdrawn(applied, steps), open), each => `${each.text} ${plainText(each.advice)}`)
    // The former failures last until this run has shown that they are over.
    record.applied = {
      ...applied,
      failures: [...new Set([...record.applied.failures, ...applied.failures])],
      waiting: record.applied.waiting,
    }
    // The record must know the state of an item before its withdrawal closes it.
    if (steps.length > 0) await record.save()
    await execution.run(steps, signal)
    const interrupted =
      signal.aborted && !isFollowed && unfinishedFiles.size > 0 ? [`The last run for ${listing.path} was interrupted.`] : []
    const [Failures, Waiting] = [
      [...applied.failures, ...execution.failures, ...interrupted],
      [...applied.waiting, ...execution.waiting],
    ]
    Object.assign(record.applied, { failures: Failures, waiting: Waiting })
    return { Diff: [...diff], Warnings: [...planned, ...warnings, ...ended], Failures, Waiting, unfinishedFiles }
  })
}

function withoutWithdrawn(applied: Applied, steps: readonly Step[]): Applied {
  const copy = structuredClone(applied)
  for (const step of steps.filter(isWithdrawal)) recordSuccess(copy, step)
  return copy
}
