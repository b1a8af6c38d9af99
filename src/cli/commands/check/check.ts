/** `isthmus check`: runs the checks of checks.ts and prints them by subject. */
import type { Command } from 'commander'
import { visible } from '../../../lib/escaped-text.ts'
import { UserError } from '../../../lib/user-error.ts'
import { agentCommand, checkFormat, say, withFormat } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { runChecks } from './checks.ts'
import type { Result } from './result.ts'

export function registerCheck(program: Command, context: CliContext): void {
  const what = 'Check the agent, certificates, clocks, backups, peers and shares'
  const command = agentCommand<{ format: string; strict?: boolean }>(
    program,
    'check',
    what,
    context,
    async ({ client, flags, sameAgent }) => {
      const isJson = checkFormat(flags.format) === 'json'
      const all: (Result & { Subject: string })[] = []
      for await (const [Subject, results] of runChecks(client, sameAgent)) {
        all.push(...results.map(each => ({ Subject, ...each })))
        if (!isJson && results.length > 0) say(context, [Subject, ...results.flatMap(linesOf)].map(visible).join('\n'))
      }
      const count = (state: Result['State']) => all.filter(each => each.State === state).length
      say(
        context,
        isJson ? JSON.stringify(all, undefined, 2) : `\n${count('ok')} ok, ${count('warning')} with a warning, ${count('failed')} failed`,
      )
      if (count('failed') > 0 || (flags.strict && count('warning') > 0)) throw new UserError('')
    },
  )
  withFormat(command).option('--strict', 'exit with 1 for a warning, too; default: only if a check fails')
}

function linesOf({ State, Text, Next }: Result): string[] {
  const [first, ...more] = Text.split('\n')
  return [`  ${State.padEnd(8)} ${first}`, ...[...more, ...(Next ? [`next: ${Next}`] : [])].map(line => `${' '.repeat(11)}${line}`)]
}
