/** `isthmus check`: runs the checks of checks.ts and prints them by subject. */
import type { Command } from 'commander'
import { agentCommand, withFormat } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import { runChecks } from './checks.ts'
import { printResults, type ResultFlags } from './print.ts'

export function registerCheck(program: Command, context: CliContext): void {
  const what = 'Check the agent, certificates, clocks, backups, peers and shares'
  const command = agentCommand<ResultFlags>(program, 'check', what, context, call =>
    printResults(runChecks(call.client, context), call.flags, context, call),
  )
  withFormat(command).option('--strict', 'exit with 1 for a warning, too; default: only if a check fails')
}
