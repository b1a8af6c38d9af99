/** `isthmus apply`: makes one file say which apps a host shares, and which ports it imports. */
import type { Command } from 'commander'
import { resolve } from 'node:path'
import { messageOf } from '../../../lib/errors.ts'
import { visibleLines } from '../../../lib/text/escaped-text.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { UserError } from '../../../lib/user-error.ts'
import { agentCommand, say } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { demandOwnAgent } from '../../host-operation.ts'
import { hostOfClient } from '../up/host.ts'
import { type AccessFile, parseAccessFile, readAccessText } from './access-file.ts'
import { appliedRecords, recordFailures } from './applied-record.ts'
import { type ApplyResult, reconcile } from './reconcile.ts'

export function registerApply(program: Command, context: CliContext): void {
  const summary = 'Share the apps and open the ports that a YAML file lists'
  agentCommand<{ dryRun?: boolean }>(program, 'apply <file>', summary, context, async ({ client, args, flags }) => {
    const path = resolve(args[0]!)
    demandOwnAgent(client, 'apply')
    const followed = hostOfClient(client, context)?.settings.apply
    if (followed && followed !== path && !flags.dryRun)
      throw new UserError(`This host follows ${followed}. Edit that file, or change to this one: isthmus up --apply ${shellWord(path)}`)
    const file = await readAccessFile(path).catch(async (error: unknown) => {
      const isOwn = !flags.dryRun && (await appliedRecords(client)).some(each => each.file === path)
      if (isOwn) await recordFailures(client, path, [messageOf(error)])
      throw new UserError(`${messageOf(error)}\nNothing was changed.`, 1, { cause: error })
    })
    const result = await reconcile(client, path, file, { isDryRun: flags.dryRun })
    if (result.Diff.length === 0) result.Warnings.push(...result.Outages)
    printApplied(result, context)
    if (flags.dryRun) say(context, 'Dry run: nothing was changed.')
    else if (result.Diff.length === 0) say(context, 'Nothing was changed.')
  }).option('--dry-run', 'show the changes without making them')
}

export async function readAccessFile(path: string): Promise<AccessFile> {
  return parseAccessFile(await readAccessText(path), path)
}

/** Throws if an item has failed. */
export function printApplied({ Diff, Warnings, Failures, Waiting }: ApplyResult, context: CliContext): void {
  for (const line of Diff) say(context, line)
  const delayed = Waiting.map(text => `${text} "up --apply" retries it; otherwise, repeat this command later.`)
  for (const text of [...Warnings, ...delayed]) context.stderr.write(`Warning: ${visibleLines(text)}\n`)
  if (Failures.length > 0) throw new UserError(Failures.join('\n'))
}
