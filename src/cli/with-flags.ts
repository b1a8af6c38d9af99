/** Adds connection flags such as --http-addr to the `isthmus` commands in a message, so that the user can paste and run them. */
import type { CliContext } from './context.ts'
import { readCommandsHeader } from '../lib/text/commands-header.ts'
import { type Answer, warnOf } from '../api-client/client.ts'
import { type AdviceText, commandLine, withCommands } from '../lib/text/advice.ts'
import { UserError } from '../lib/user-error.ts'

/** The agent whose advice is printed. */
export interface Adviser {
  sameAgent: string
}

/** Appends the flags to each command of the advice. */
export function withFlags(advice: AdviceText, { sameAgent: flags }: Adviser): string {
  if (typeof advice === 'string') return advice
  // One command can be the beginning of another, so the longest is tried first.
  const commands = advice.commands.map(words => ({ words, line: commandLine(words) })).sort((a, b) => b.line.length - a.line.length)
  let [result, rest] = ['', advice.text]
  while (rest !== '') {
    const found = commands.find(({ line }) => line !== '' && rest.startsWith(line) && !/^[.,:]*[\w@%+=/-]/.test(rest.slice(line.length)))
    // The last --partition counts, and that of the command must stay in effect.
    result += found ? found.line + (found.words.includes('--partition') ? flags.replace(/ --partition \S+/, '') : flags) : rest[0]
    rest = rest.slice(found?.line.length ?? 1)
  }
  return result
}

/** Adds the flags to the message of a `UserError`, which may quote the messages of its causes. Returns the error. */
export function errorWithFlags(error: unknown, adviser: Adviser): unknown {
  const commands: string[][] = []
  for (let each = error; each instanceof UserError; each = each.cause) commands.push(...(each.commands ?? []))
  if (error instanceof UserError) error.message = withFlags({ text: error.message, commands }, adviser)
  return error
}

/** Prints the warning of a response, if it has one, with the flags on the commands that it advises. */
export function printWarning(answer: Pick<Answer, 'headers'>, label: string, call: Adviser & { context: CliContext }): void {
  warnOf(answer, label, call.context, note => withFlags(withCommands(note, readCommandsHeader(answer.headers)), call))
}
