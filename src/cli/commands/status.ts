/** `isthmus status`: shows each partner with its shares, imports, last calls and problems. Text may come from peers, so all of it is escaped. */
import type { Command } from 'commander'
import { doing } from '../../api-client/errors.ts'
import { visible } from '../../lib/text/escaped-text.ts'
import { UserError } from '../../lib/user-error.ts'
import { isSameName } from '../../mesh/names/service-name.ts'
import { shortTime } from '../../mesh/records/traffic-summary.ts'
import type { AppRow } from '../../wire/apps.ts'
import {
  partnerStateTexts,
  shareAccessText,
  statusPath,
  warningsOf,
  type ImportStatus,
  type PartnerStatus,
  type Status,
  type StatusProblem,
} from '../../wire/status.ts'
import { agentCommand, checkFormat, say, table, withFormat, type AgentCall } from '../command.ts'
import type { CliContext } from '../context.ts'
import { printNotes } from '../known-names.ts'
import { shareTexts } from './import-list.ts'
import { completeSummary } from './top/top.ts'

export function registerStatus(program: Command, context: CliContext): void {
  withFormat(agentCommand(program, 'status [partner]', 'Show each partner: its connection, shares, last call and problems', context, print))
}

async function print({ client, flags, args: [name], context }: AgentCall<{ format: string }>): Promise<void> {
  const format = checkFormat(flags.format)
  // Proxies report their failures only on demand, so the problems would be incomplete without this wait.
  await completeSummary(client, { limit: 1 })
  const status = await doing('reading the status', client.json<Status>('GET', statusPath))
  if (name !== undefined) {
    status.Partners = status.Partners.filter(each => isSameName(each.Name, name))
    const shared = status.Partners.flatMap(each => each.Shares.flatMap(row => [row.Service, ...(row.Targets ?? [])]))
    status.Apps = status.Apps?.filter(app => shared.some(each => each === '*' || isSameName(each, app.Name)))
    if (status.Partners.length === 0) throw new UserError(`there is no partner ${name}; "isthmus status" lists them`)
  }
  const lines = format === 'json' ? JSON.stringify(status, undefined, 2).split('\n') : statusLines(status)
  say(context, lines.map(visible).join('\n'))
  if (client.wasFiltered) printNotes(context, ['the token may not read everything, so shares, ports, calls and problems may be missing'])
}

function statusLines({ Name, Time, Partners, Problems, Apps = [] }: Status): string[] {
  const problems = Partners.reduce((sum, each) => sum + each.Problems.length + warningsOf(each).length, Problems.length)
  const counted = (count: number, noun: string) => `${count || 'no'} ${noun}${count === 1 ? '' : 's'}`
  return [
    `${Name}: ${counted(Partners.length, 'partner')}, ${counted(problems, 'problem')}`,
    ...Problems.flatMap(problemLines),
    ...Partners.flatMap(each => partnerLines(each, Date.parse(Time))),
    ...(Partners.length === 0 ? ['To add one: isthmus invite NAME, or isthmus accept FILE'] : []),
    ...appTable(Apps),
  ]
}

function appTable(apps: readonly AppRow[]): string[] {
  const rows = apps.map(({ Name, URL, Node, IsShared }) => [Name, URL, Node, IsShared ? 'yes' : 'no'].map(visible))
  return rows.length === 0 ? [] : ['', ...table([['App', 'Address', 'Host', 'Shared'], ...rows]).split('\n')]
}

function partnerLines({ Name, State, LastCall, Shares, Imports, Expiries, Problems, Warnings }: PartnerStatus, nowMs: number): string[] {
  const when = (time: string) => (time ? relativeTime(Date.parse(time) - nowMs) : '-')
  const section = (head: string[], rows: string[][]) =>
    rows.length === 0 ? [] : table([head, ...rows.map(row => row.map(visible))]).split('\n')
  const details = [
    ...section(
      ['It calls', 'Caller', 'Access', 'Expires', 'Last success'],
      Shares.map(row => [row.Service, row.Caller || '-', shareAccessText(row), when(row.ExpiresAt), when(row.LastCall)]),
    ),
    ...section(
      ['We call', 'Caller', 'Access', 'Expires', 'Last success', 'At'],
      Imports.map(row => [
        row.Service,
        row.Caller || '-',
        importText(row),
        when(row.EndsAt),
        when(row.LastCall),
        [...row.Listen, ...row.Hosts].join(', ') || '-',
      ]),
    ),
    ...(Shares.length + Imports.length === 0 ? ['Nothing is shared in either direction.'] : []),
    ...Expiries.map(({ What, At }) => `The ${What} ${Date.parse(At) > nowMs ? 'expires' : 'expired'} ${when(At)}.`),
    ...warningsOf({ Warnings, Shares }).map(each => `Problem: ${each}`),
  ]
  const called = LastCall
    ? `, last called ${when(LastCall)}`
    : Shares.length > 0 || State === 'guest'
      ? ', no successful call recorded'
      : ''
  return ['', `${Name}: ${partnerStateTexts[State]}${called}`, ...details.map(line => `  ${line}`), ...Problems.flatMap(problemLines)]
}

function importText({ Consent, Share, Access, Limits }: ImportStatus): string {
  return [Consent === 'refused' && 'not imported', ...(Share === 'active' ? [Access, Limits] : [shareTexts[Share]])]
    .filter(Boolean)
    .join('; ')
}

function problemLines({ Text, Advice }: StatusProblem): string[] {
  return [`  Problem: ${Text}`, `    ${Advice}`]
}

function relativeTime(ms: number): string {
  const length = Math.abs(ms) < 120_000 ? '<2m' : shortTime(Math.abs(ms))
  return ms > 0 ? `in ${length}` : `${length} ago`
}
