/** Prints the results of `check` and `preflight` by subject, and fails the command if any result has failed. */
import { plainText } from '../../../../lib/text/advice.ts'
import { visible } from '../../../../lib/text/escaped-text.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { checkFormat, say } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import type { Result } from './result.ts'
import { withFlags, type Adviser } from '../../../with-flags.ts'

export interface ResultFlags {
  format: string
  strict?: boolean
}

type Subject = [subject: string, results: Result[]]

export async function printResults(
  subjects: AsyncIterable<Subject> | Iterable<Subject>,
  flags: ResultFlags,
  context: CliContext,
  adviser?: Adviser,
): Promise<void> {
  const isJson = checkFormat(flags.format) === 'json'
  const all: (Result & { Subject: string })[] = []
  for await (const [Subject, results] of subjects) {
    for (const each of results) each.Next &&= adviser ? withFlags(each.Next, adviser) : plainText(each.Next)
    all.push(...results.map(each => ({ Subject, ...each })))
    if (!isJson && results.length > 0) say(context, [Subject, ...results.flatMap(linesOf)].map(visible).join('\n'))
  }
  const count = (state: Result['State']) => all.filter(each => each.State === state).length
  say(
    context,
    isJson ? JSON.stringify(all, undefined, 2) : `\n${count('ok')} ok, ${count('warning')} with a warning, ${count('failed')} failed`,
  )
  if (count('failed') > 0 || (flags.strict && count('warning') > 0)) throw new UserError('')
}

function linesOf({ State, Text, Next }: Result): string[] {
  const [first, ...more] = Text.split('\n')
  return [
    `  ${State.padEnd(8)} ${first}`,
    ...[...more, ...(Next ? [`next: ${plainText(Next)}`] : [])].map(line => `${' '.repeat(11)}${line}`),
  ]
}
