/** Reports the items that the last run of `isthmus apply` could not apply. */
import { shellWord } from '../../lib/text/shell-word.ts'
import type { AppliedEntry } from '../../mesh/records/applied-files.ts'
import type { Found } from './problems.ts'

export function* fileProblems(entries: readonly AppliedEntry[]): Generator<Found> {
  for (const { node, applied } of entries) {
    const advice = `Unless "up --apply" follows the file, afterwards run on ${node}: isthmus apply ${shellWord(applied.file)}`
    for (const text of applied.failures) yield { kind: 'file-failed', severity: 'critical', text, advice: `Correct that. ${advice}` }
    for (const text of applied.waiting) yield { kind: 'file-waiting', text, advice: `Add what is missing. ${advice}` }
  }
}
