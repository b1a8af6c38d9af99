/** Adds connection flags such as --http-addr to the `isthmus` commands in a message, so that the user can paste and run them. */
import type { AgentClient } from '../api-client/client.ts'
import { type AdviceText, commandLine } from '../lib/text/advice.ts'
import { UserError } from '../lib/user-error.ts'

/** The commands that earlier releases advise for the same agent. Others, such as `check`, are advised for other clusters and hosts. */
const earlierCommands = [
  'sidecar|gateway|share|unshare|remove-app|import|unimport|evict|force-leave|members|audit|invite(?= [a-z\\d])|accept',
  'peering (?:read|establish|offboard|update|forget-copy|generate-token(?= --name))',
  '(?:guest|config|snapshot|join-token|connect ca|acl token|operator autopilot|operator key) [a-z-]+',
  'intention create|acl (?:mode|report|set-agent-token)|(?<=See why: isthmus )why',
]
export const earlierCommand = new RegExp(String.raw`\bisthmus (?:${earlierCommands.join('|')})\b`, 'g')

/** The agent whose advice is printed. */
export interface Adviser {
  client: Pick<AgentClient, 'omitsCommands'>
  sameAgent: string
}

/** An earlier release lists no commands, so its text is searched for them, up to the first JSON object, which is a config entry. */
function earlierWithFlags(text: string, flags: string): string {
  return text.replace(/^.*?(?=\{"|$)/s, head => head.replace(earlierCommand, found => `${found}${flags}`))
}

/** Appends the flags to each command of the advice. */
export function withFlags(advice: AdviceText, { client, sameAgent: flags }: Adviser): string {
  if (typeof advice === 'string') return client.omitsCommands ? earlierWithFlags(advice, flags) : advice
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
  if (error instanceof UserError)
    error.message = withFlags(commands.length > 0 ? { text: error.message, commands } : error.message, adviser)
  return error
}
