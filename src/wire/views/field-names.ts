/** The agent words its errors and warnings for the command line. A form of the web UI shows them with its own fields in place of the flags. */
import { commandLine } from '../../lib/text/advice.ts'
import { readCommandsHeader } from '../../lib/text/commands-header.ts'

const labels = new Map([
  ['--app', 'Address'],
  ['--app-ca', 'Trusted certificates'],
  ['--app-server-name', 'Name to verify'],
  ['--host-header', 'Host header'],
  ['--source-address', 'Source address'],
  ['--path', 'Only these paths'],
  ['--method', 'Only these methods'],
  ['--rate', 'Requests per second'],
  ['--listen', 'Port'],
  ['--invited-as', 'Invited as'],
  ['--allow-origin', 'Web sites that may use it'],
])

const withoutField = new Set(['--replace', '--renew', '--new-keys', '--protocol', '--all-peers'])

/** Matches a flag, which may have a placeholder in capitals, a file name, or a value with a digit or a dot. */
const flagPattern = /(?<!\S)(--[a-z-]+)(?: (?:[A-Z]{3,}\b|\S+\.pem\b)| (\S*[\d.]\S*\w))?/g

/** The agent's response to a request that it has refused, with the commands in its text. */
export class Refusal extends Error {
  readonly commands: string[][] | undefined
  readonly status: number

  constructor(text: string, { status, headers }: { status: number; headers: Iterable<[string, string]> }) {
    super(text)
    this.status = status
    this.commands = readCommandsHeader(Object.fromEntries(headers))
  }
}

/** Replaces the flags in a text. `commands` are the commands that the agent has listed for it, and stay as they are. */
export function withFieldNames(text: string, commands: readonly string[][] = []): string {
  const lines = commands.map(commandLine)
  const isInCommand = (at: number) =>
    lines.some(line => {
      const start = text.lastIndexOf(line, at)
      return start >= 0 && at < start + line.length
    })
  const unmatched = new Set<string>()
  const named = text.replace(flagPattern, (found, flag: string, value: string | undefined, at: number) => {
    if (isInCommand(at)) return found
    if (withoutField.has(flag)) unmatched.add(flag)
    const label = labels.get(flag)
    return label ? `${value ? `${value} in ` : ''}"${label}"` : found
  })
  return unmatched.size === 0 ? named : `${named} (Only the isthmus command has ${[...unmatched].join(' and ')}.)`
}
