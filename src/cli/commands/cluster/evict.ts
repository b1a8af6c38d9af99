/** `isthmus evict`: removes a stray workload or host with its tokens. */
import type { Command } from 'commander'
import { doing } from '../../../api-client/errors.ts'
import { evictPath } from '../../../wire/sharing/access-report.ts'
import { printRemoval } from '../../access-report.ts'
import { agentCommand, checkFormat, withFormat } from '../../command.ts'
import type { CliContext } from '../../context.ts'

export function registerEvict(program: Command, context: CliContext): void {
  const description = 'Remove a stray workload or host with its tokens, and revoke its certificates'
  const command = agentCommand<{ dryRun?: boolean; format: string }>(program, 'evict', description, context, async call => {
    checkFormat(call.flags.format)
    const body = { Name: call.args[0]!, DryRun: call.flags.dryRun }
    const removal = await doing('evicting', call.client.json('POST', evictPath, { body }))
    printRemoval(call, removal, 'The eviction is stored, but the workload may still make or get calls, or return. Take the steps above.')
  })
  withFormat(command)
    .argument('<name>', 'a node; or the accessor of a token, or the id of a join token, for all that use it')
    .option('--dry-run', 'show what would be removed')
}
