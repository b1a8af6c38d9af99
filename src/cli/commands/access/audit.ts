/** `isthmus audit`: prints the audit log, for people or as JSON lines. */
import type { Command } from 'commander'
import { doing } from '../../../api-client/errors.ts'
import { visible } from '../../../lib/text/escaped-text.ts'
import { actorText, auditPath, changeLines, subjectText, type AuditRecord } from '../../../wire/views/audit.ts'
import { agentCommand, checkFormat, say, wholeNumber, withFormat } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { printNotes } from '../../known-names.ts'

interface Flags {
  after?: number
  limit?: number
  format: string
}

const shownRecords = 50

export function registerAudit(program: Command, context: CliContext): void {
  const about = 'Show who changed peerings, intentions, tokens and the CA'
  const command = agentCommand<Flags>(program, 'audit', about, context, async ({ client, flags, args: [kind, name] }) => {
    const isJson = checkFormat(flags.format) === 'json'
    const query = { kind, name, after: flags.after, limit: flags.limit ?? (isJson ? 0 : shownRecords) }
    const records = await doing('reading the audit log', client.json('GET', auditPath, { query }))
    // `visible` writes control characters as JSON escapes, so JSON lines stay valid.
    for (const record of records) say(context, (isJson ? [JSON.stringify(record)] : linesOf(record)).map(visible).join('\n'))
    if (isJson) return
    if (records.length === 0) say(context, 'No recorded change matches.')
    if (records.length === shownRecords && flags.limit === undefined)
      printNotes(context, [`These are the newest ${shownRecords} records; --limit 0 shows all.`])
  })
  withFormat(command)
    .argument('[kind]', 'only this kind, such as peering, exported-services, service-intentions, token or ca-root')
    .argument('[name]', 'only the changes of this peer, service, policy or accessor ID')
    .option('--after <index>', 'only records with a greater Index, to continue an export', wholeNumber)
    .option('--limit <records>', `only the newest records; 0 for all (default: ${shownRecords}, and all as JSON lines)`, wholeNumber)
}

function linesOf(record: AuditRecord): string[] {
  const { Time, Operation, Action, Actor } = record
  const head = [
    Time.replace(/\.\d+/, ''),
    Operation && `${Operation}:`,
    Action,
    subjectText(record),
    `by ${actorText(Actor)}`,
    Actor.From && `from ${Actor.From}`,
  ]
  return [head.filter(Boolean).join(' '), ...changeLines(record).map(line => `  ${line}`)]
}
