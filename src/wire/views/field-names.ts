/** The agent words its errors and warnings for the command line. A form of the web UI shows them with its own fields in place of the flags. */
import { dialSteps, errorDetailHeader, type ErrorReason, readErrorHeaders } from '../../lib/errors.ts'
import { commandLine } from '../../lib/text/advice.ts'
import { sentence } from '../../lib/text/sentence.ts'
import { tokenRefusalText } from '../../mesh/peering/token-refusal.ts'

const labels = new Map([
  ['--app', 'Address'],
  ['--app-ca', 'Trusted certificates'],
  ['--app-server-name', 'Name to verify'],
  ['--host-header', 'Host header'],
  ['--source-address', 'Source address'],
  ['--path', 'Only these paths'],
  ['--except', 'Except these paths'],
  ['--method', 'Only these methods'],
  ['--rate', 'Requests per second'],
  ['--listen', 'Port'],
  ['--invited-as', 'Invited as'],
  ['--allow-origin', 'Web sites that may use it'],
])

const withoutField = new Set(['--replace', '--renew', '--new-keys', '--protocol', '--all-peers'])

/** Matches a flag, which may have a placeholder in capitals, a file name, or a value with a digit or a dot. */
const flagPattern = /(?<!\S)(--[a-z-]+)(?: (?:[A-Z]{3,}\b|\S+\.pem\b)| (\S*[\d.]\S*\w))?/g

/** The agent's response to a request that it has refused. The message is for people, even where the response has Consul's text. */
export class Refusal extends Error {
  readonly commands: string[][] | undefined
  readonly reason: ErrorReason | undefined
  readonly status: number

  constructor(text: string, { status, headers }: { status: number; headers: Iterable<[string, string]> }) {
    const fields = Object.fromEntries(headers)
    const { reason, commands } = readErrorHeaders(fields)
    super(forPeople(text, reason, decodeURIComponent(fields[errorDetailHeader.toLowerCase()] ?? '')))
    this.status = status
    this.reason = reason
    this.commands = commands
  }
}

function forPeople(text: string, reason: ErrorReason | undefined, detail: string): string {
  if (detail && dialSteps.some(step => step === reason)) return `Cannot reach the other cluster at ${detail}`
  if (reason === 'peering-token-refused') return tokenRefusalText(detail, 'the partner')
  if (reason === 'malformed-token')
    return 'This is not a complete invitation or peering token. Paste the whole text that the partner has sent.'
  if (reason === 'name-in-use') return `${sentence(detail)} Confirm that it is the same partner, or choose another name.`
  if (reason === 'changed') return 'This was changed in the meantime, and nothing was saved. Check the change, and try again.'
  if (reason === 'no-gateway')
    return 'Partners reach this cluster through its mesh gateways, and none is registered. Start one, and try again.'
  if (detail && reason !== 'other-invitee') return detail
  // Consul's list of problems (`multiError`).
  return text
    .replace(/\d+ errors? occurred:\n/, '')
    .replaceAll('\t* ', '')
    .trim()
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
