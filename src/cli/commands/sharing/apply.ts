/** `isthmus apply`: makes files say which apps a host shares, and what it imports. The agent does the work (agent/operations/apply/README.md). */
import type { Command } from 'commander'
import { realpathSync } from 'node:fs'
import { resolve } from 'node:path'
import { readListing } from '../../../agent/operations/apply/read-files.ts'
import type { AgentClient } from '../../../api-client/client.ts'
import { visibleLines } from '../../../lib/text/escaped-text.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { UserError } from '../../../lib/user-error.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { type ApplyRequest, type ApplyResult, type Listing, applyPath, skippedWarning } from '../../../wire/sharing/apply.ts'
import { statusPath } from '../../../wire/views/status.ts'
import { agentCommand, say } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { hostOperation } from '../../host-operation.ts'
import { hostOfClient } from '../up/host.ts'

export function registerApply(program: Command, context: CliContext): void {
  const summary = 'Share and import what a YAML file or a directory lists'
  agentCommand<{ dryRun?: boolean }>(program, 'apply <path>', summary, context, async call => {
    const { client, args, flags } = call
    const given = absolutePath(args[0]!, context)
    const followed = hostOfClient(client, context)?.settings.apply
    const path = followed && isSameTarget(followed, given) ? followed : given
    if (followed && followed !== path && !flags.dryRun)
      throw new UserError(`This host follows ${followed}. Edit that, or change to this path: isthmus up --apply ${shellWord(path)}`)
    const listing = await readAndWarn(path, context)
    const applying = requestApply(call, { listing, isDryRun: flags.dryRun })
    if (listing.error !== undefined) {
      // The agent only records the mistake, so that `check` fails until it is corrected.
      await applying.catch(() => {})
      throw new UserError(`${listing.error}\nNothing was changed.`)
    }
    const result = await applying
    if (result.Diff.length === 0) result.Warnings.push(...(await outagesOf(listing, client)))
    printApplied(result, context)
    if (flags.dryRun) say(context, 'Dry run: nothing was changed.')
    else if (result.Diff.length === 0) say(context, 'Nothing was changed.')
  })
    .option('--dry-run', 'show the changes without making them')
    .addHelpText('after', '\nA host has one file or directory. Applying another path withdraws the items that only the former one lists.')
}

/**
 * Keeps the symbolic links by which the shell has reached the working directory, which `resolve` alone would replace by their present
 * targets. A deployment may switch such a link later.
 */
export function absolutePath(path: string, { env }: CliContext): string {
  const logical = resolve(env['PWD'] ?? '', path)
  return isSameTarget(logical, resolve(path)) ? logical : resolve(path)
}

export function isSameTarget(one: string, other: string): boolean {
  try {
    return realpathSync(one) === realpathSync(other)
  } catch {
    return false
  }
}

/** Reads the files, and warns of those that are skipped. */
export async function readAndWarn(path: string, context: CliContext): Promise<Listing> {
  const listing = await readListing(path)
  for (const { text, advice } of listing.skipped.map(skippedWarning))
    context.stderr.write(`Warning: ${visibleLines(`${text} ${advice}`)}\n`)
  return listing
}

/** A first run with many items takes minutes, so the request has no timeout. Each of its steps has one. */
export function requestApply(call: Parameters<typeof hostOperation>[0], request: ApplyRequest): Promise<ApplyResult> {
  return hostOperation(call, 'apply', 'PUT', applyPath, request, 0)
}

/** Describes the listed items whose calls fail. An item is tried only when its entry changes, so no step reports them. */
async function outagesOf({ files }: Listing, client: AgentClient): Promise<string[]> {
  const names = new Set(
    files.flatMap(({ apps, imports }) => [...apps.map(each => nameKey(each.name)), ...imports.map(each => each.target)]),
  )
  const { Problems, Partners } = await client.json('GET', statusPath)
  return [...Problems, ...Partners.flatMap(each => each.Problems)]
    .filter(each => each.Severity === 'critical' && (names.has(nameKey(each.Service)) || names.has(nameKey(each.Destination))))
    .map(each => `${each.Text} ${each.Advice}`)
}

/** Throws if an item has failed. */
export function printApplied({ Diff, Warnings, Failures, Waiting }: ApplyResult, context: CliContext): void {
  for (const line of Diff) say(context, line)
  const delayed = Waiting.map(text => `${text} "up --apply" retries it; otherwise, repeat this command later.`)
  for (const text of [...Warnings, ...delayed]) context.stderr.write(`Warning: ${visibleLines(text)}\n`)
  if (Failures.length > 0) throw new UserError(Failures.join('\n'))
}
