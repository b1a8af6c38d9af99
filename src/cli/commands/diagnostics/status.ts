/** `isthmus status`: shows each partner with its shares, imports, last calls and problems. Text may come from peers, so all of it is escaped. */
import type { Command } from 'commander'
import type { AgentClient } from '../../../api-client/client.ts'
import { doing } from '../../../api-client/errors.ts'
import { compareText } from '../../../lib/collections/order.ts'
import { adviceOf } from '../../../lib/text/advice.ts'
import { visible } from '../../../lib/text/escaped-text.ts'
import { UserError } from '../../../lib/user-error.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { shortTime } from '../../../mesh/diagnostics/traffic-summary.ts'
import type { AppRow } from '../../../wire/sharing/apps.ts'
import {
  importAddresses,
  partnerStateTexts,
  shareAccessText,
  statusPath,
  type ImportStatus,
  type PartnerStatus,
  type Status,
  type StatusProblem,
  countText,
  problemCounts,
} from '../../../wire/views/status.ts'
import { agentCommand, checkFormat, say, table, withFormat, type AgentCall } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { printNotes } from '../../known-names.ts'
import { withFlags } from '../../with-flags.ts'
import { originLines, shareTexts } from '../sharing/import-list.ts'
import { completeSummary } from './top/top.ts'
import { hostProblems } from '../up/host-problems.ts'

export function registerStatus(program: Command, context: CliContext): void {
  withFormat(agentCommand(program, 'status [partner]', 'Show each partner: its connection, shares, last call and problems', context, print))
    .option('--problems', 'show only the problems and warnings, grouped where partners have the same')
    .option('--table', 'show one line for each partner')
}

export async function completeStatus(client: AgentClient): Promise<Status> {
  // Proxies report their failures only on demand, so the problems would be incomplete without this wait.
  await completeSummary(client, { limit: 1, causes: 'true' })
  return doing('reading the status', client.json('GET', statusPath))
}

/** Keeps only one partner, and the apps that are shared with it. */
export function statusOfPartner(status: Status, name: string): Status {
  const Partners = status.Partners.filter(each => isSameName(each.Name, name))
  if (Partners.length === 0) throw new UserError(`there is no partner ${name}; "isthmus status" lists them`)
  const shared = Partners.flatMap(each => each.Shares.flatMap(row => [row.Service, ...(row.Targets ?? [])]))
  return {
    ...status,
    Partners,
    VirtualPorts: undefined,
    Apps: status.Apps?.filter(app => shared.some(each => each === '*' || isSameName(each, app.Name))),
  }
}

async function print({
  client,
  flags,
  args: [name],
  context,
  sameAgent,
}: AgentCall<{ format: string; problems?: boolean; table?: boolean }>): Promise<void> {
  const format = checkFormat(flags.format)
  const all = await completeStatus(client)
  const local = await hostProblems(client, context)
  all.Problems = [...all.Problems.filter(each => !local.supersedes(each.Cause)), ...local.problems]
  const status = name === undefined ? all : statusOfPartner(all, name)
  const problems = [...status.Problems, ...status.Partners.flatMap(each => each.Problems)]
  for (const each of problems) each.Advice = withFlags(adviceOf(each), { sameAgent })
  const head = `${status.Name}: ${countText(status.Partners.length, 'partner')}, ${problemCounts(problems)}`
  if (flags.problems) status.Partners = status.Partners.filter(each => each.Problems.length > 0)
  const details = () => {
    if (flags.table) return partnerTable(status)
    return flags.problems ? groupedLines(problems) : statusLines(status, sameAgent)
  }
  const lines = format === 'json' ? JSON.stringify(status, undefined, 2).split('\n') : [head, ...details()]
  say(context, lines.map(visible).join('\n'))
  if (client.wasFiltered) printNotes(context, ['the token may not read everything, so shares, ports, calls and problems may be missing'])
}

/** Problems that differ only in their partner and in numbers are printed once. */
function groupedLines(problems: readonly StatusProblem[]): string[] {
  const pattern = ({ Severity, Peer, Service, Destination, Text }: StatusProblem) =>
    Peer
      ? `${Severity} ${Service} ${Destination.split('@')[0]} ${Text.replaceAll(/[\w-]+/g, word => (word === Peer || /^\d/.test(word) ? '' : word))}`
      : Text
  const sorted = problems.toSorted((a, b) => compareText(a.Severity, b.Severity))
  return [...Map.groupBy(sorted, pattern).values()].flatMap(([first, ...others]) => {
    const names = others.map(each => each.Peer).join(', ')
    const more = others.length === 0 ? [] : `Likewise for ${others.length} more: ${names}`.match(/\S.{0,110}(?= |$)/g)!
    return problemLines(first!).concat(more.map(line => `    ${line}`))
  })
}

function statusLines({ Time, Partners, Problems, Apps, VirtualPorts = [] }: Status, sameAgent: string): string[] {
  return [
    ...Problems.flatMap(problemLines),
    ...Partners.flatMap(each => partnerLines(each, Date.parse(Time))),
    ...(Partners.length === 0 ? [`To add one: isthmus invite NAME${sameAgent}, or isthmus accept FILE${sameAgent}`] : []),
    ...appTable(Apps),
    ...portTable(VirtualPorts),
  ]
}

function partnerTable({ Time, Partners, Problems }: Status): string[] {
  const rows = Partners.map(each => [
    each.Name,
    partnerStateTexts[each.State],
    String(each.Shares.filter(row => row.State === 'active').length),
    String(each.Imports.filter(row => row.Consent !== 'refused').length),
    each.LastCall ? relativeTime(Date.parse(each.LastCall) - Date.parse(Time)) : '-',
    each.Version ?? '-',
    each.Problems.length > 0 ? problemCounts(each.Problems) : '-',
    each.Note ?? '-',
  ])
  const head = ['Partner', 'State', 'Shares', 'Imports', 'Last called', 'Version', 'Problems', 'Note']
  return [...Problems.flatMap(problemLines), '', ...table([head, ...rows.map(row => row.map(visible))]).split('\n')]
}

function appTable(apps: readonly AppRow[]): string[] {
  const rows = apps.map(({ Name, URL, Node, IsShared }) => [Name, URL, Node, IsShared ? 'yes' : 'no'].map(visible))
  return rows.length === 0 ? [] : ['', ...table([['App', 'Address', 'Host', 'Shared'], ...rows]).split('\n')]
}

function portTable(names: NonNullable<Status['VirtualPorts']>): string[] {
  const rows = names.flatMap(({ Name, Ports = [] }) => Ports.map(each => [`${Name}:${each.Port}`, each.Service].map(visible)))
  return rows.length === 0 ? [] : ['', ...table([['Port', 'Service'], ...rows]).split('\n')]
}

function partnerLines(
  { Name, State, LastCall, Shares, Imports, Expiries, Problems, Version, Note }: PartnerStatus,
  nowMs: number,
): string[] {
  const when = (time: string) => (time ? relativeTime(Date.parse(time) - nowMs) : '-')
  const section = (head: string[], rows: string[][]) =>
    rows.length === 0 ? [] : table([head, ...rows.map(row => row.map(visible))]).split('\n')
  const details = [
    ...(Note ? [`Note: ${Note}`] : []),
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
        importAddresses(row).join(', ') || '-',
      ]),
    ),
    ...originLines(Imports),
    ...(Shares.length > 0 ? [] : [Imports.length > 0 ? 'Nothing is shared with it.' : 'Nothing is shared in either direction.']),
    ...Expiries.map(({ What, At }) => `The ${What} ${Date.parse(At) > nowMs ? 'expires' : 'expired'} ${when(At)}.`),
  ]
  const called = LastCall
    ? `, last called ${when(LastCall)}`
    : Shares.length > 0 || State === 'guest'
      ? ', no successful call from it recorded'
      : ''
  const version = Version || State === 'connected' ? `, version ${Version ?? 'unknown'}` : ''
  return [
    '',
    `${Name}: ${partnerStateTexts[State]}${called}${version}`,
    ...details.map(line => `  ${line}`),
    ...Problems.flatMap(problemLines),
  ]
}

function importText({ Consent, Share, Access, Limits }: ImportStatus): string {
  return [Consent === 'refused' && 'not imported', ...(Share === 'active' ? [Access, Limits] : [shareTexts[Share]])]
    .filter(Boolean)
    .join('; ')
}

function problemLines({ Severity, Text, Advice }: StatusProblem): string[] {
  return [`  ${Severity === 'critical' ? 'Problem' : 'Warning'}: ${Text}`, `    ${Advice}`]
}

function relativeTime(ms: number): string {
  const length = Math.abs(ms) < 120_000 ? '<2m' : shortTime(Math.abs(ms))
  return ms > 0 ? `in ${length}` : `${length} ago`
}
