/**
 * Prints which proxies enforce an access change, and which access is still open. The report goes to standard error, so that standard output
 * stays the same as Consul's.
 */
import { adviceOf, withCommands } from '../lib/text/advice.ts'
import { visibleLines } from '../lib/text/escaped-text.ts'
import { UserError } from '../lib/user-error.ts'
import { readAccessHeader, reportLines, type AccessReport, type Removal } from '../wire/sharing/access-report.ts'
import type { AgentCall } from './command.ts'
import { withFlags, type Adviser } from './with-flags.ts'

type Output = Adviser & Pick<AgentCall, 'context'>

export function printAccess({ context, ...adviser }: Output, reports: readonly AccessReport[]): void {
  const lines = reports.flatMap(each => reportLines(each)).map(line => withFlags(adviceOf(line), adviser))
  for (const line of new Set(lines)) context.stderr.write(`${line}\n`)
}

export function printWarnings({ context, ...adviser }: Output, warnings: readonly string[] = [], commands?: string[][]): void {
  for (const text of warnings) context.stderr.write(`Warning: ${withFlags(withCommands(visibleLines(text), commands), adviser)}\n`)
}

export function printAccessHeaders(output: Output, headers: readonly string[]): void {
  printAccess(
    output,
    headers.flatMap(each => readAccessHeader(each) ?? []),
  )
}

/** Prints what was removed, and the access report. Throws `failure` if the report says that the removal is not enforced yet. */
export function printRemoval(call: AgentCall<{ format: string }>, removal: Removal, failure: string): void {
  const { Removed, Warnings, Access } = removal
  const lines = [...Removed.map(each => `- ${each}`), ...(Access ? [] : ['Dry run: nothing was changed.'])]
  call.context.stdout.write(`${call.flags.format === 'json' ? JSON.stringify(removal) : lines.join('\n')}\n`)
  printWarnings(call, Warnings)
  if (Access) printAccess(call, [Access])
  if (Access?.IsEnforced === false) throw new UserError(failure)
}
