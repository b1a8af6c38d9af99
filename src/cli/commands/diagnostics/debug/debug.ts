/** `isthmus debug`: writes one text file for another company's support. It has only the fields that are named here. */
import type { Command } from 'commander'
import { release } from 'node:os'
import type { AgentClient } from '../../../../api-client/client.ts'
import { isNothingAnswers } from '../../../../api-client/errors.ts'
import { replaceFile } from '../../../../lib/host/replace-file.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { buildName, dataFormat } from '../../../../lib/version.ts'
import { isSameName } from '../../../../mesh/names/service-name.ts'
import { logsPath } from '../../../../wire/proxies/proxy-queries.ts'
import { partnerStateTexts, type PartnerStatus, type Status, type StatusProblem } from '../../../../wire/views/status.ts'
import { agentCommand, say } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import { printNotes } from '../../../known-names.ts'
import { probeImports } from '../check/import-probes.ts'
import { completeStatus, statusOfPartner } from '../status.ts'
import { Disclosure } from './disclosure.ts'

const maxLogLines = 200

export function registerDebug(program: Command, context: CliContext): void {
  const what = "Write a report without secrets, for a partner's support"
  agentCommand<{ output?: string }>(program, 'debug [partner]', what, context, async ({ client, flags, args: [name] }) => {
    const time = new Date().toISOString()
    const status = await completeStatus(client).catch((error: unknown) => {
      if (!isNothingAnswers(error)) throw error
      context.stderr.write('Warning: no agent answers, so the report has only the versions.\n')
    })
    const own = [
      `isthmus ${buildName}, data format ${dataFormat}`,
      `Node ${process.version} on ${process.platform} ${release()} ${process.arch}`,
    ]
    const body = status
      ? await clusterSections(client, status, name?.toLowerCase())
      : section('Problems', ['No agent answers on this host.'])
    const text = [`isthmus debug report of ${time}`, ...section('Versions', own), ...body, ''].join('\n')
    if (flags.output === '-') return void context.stdout.write(text)
    const path = flags.output ?? `isthmus-debug-${time.slice(0, 19).replaceAll(/[-:]/g, '')}.txt`
    try {
      replaceFile(path, text, 0o644)
    } catch (error) {
      throw new UserError(`Cannot write ${path} (${(error as NodeJS.ErrnoException).code}). Choose another file with --output.`, 1, {
        cause: error,
      })
    }
    say(context, `Wrote ${path}. Read it before you send it.`)
    if (name === undefined && status && status.Partners.length > 1)
      printNotes(context, ['it names all partners; for one of them, run: isthmus debug PARTNER'])
  }).option('--output <file>', 'the file to write, or - for standard output; default: isthmus-debug-TIME.txt')
}

function section(title: string, lines: readonly string[]): string[] {
  return ['', title, ...(lines.length === 0 ? ['none'] : lines).map(line => `  ${line}`)]
}

async function clusterSections(client: AgentClient, all: Status, name: string | undefined): Promise<string[]> {
  const { Name, Version, Time, Partners, Problems } = name === undefined ? all : statusOfPartner(all, name)
  const disclosure = new Disclosure(
    name,
    all.Partners.flatMap(each => (Partners.includes(each) ? [] : each.Name)),
    Name,
  )
  const filtered = (lines: readonly string[]) => lines.map(line => disclosure.text(line))
  const problemLine = ({ Severity, Kind, Text }: StatusProblem) => `${Severity} ${Kind}: ${disclosure.text(Text)}`
  // The text of a general problem may describe what others use, so a partner gets only its kind and, if that is shared, its service.
  const isShared = (service: string) => Partners.some(each => each.Shares.some(row => isSameName(row.Service, service)))
  const general = ({ Severity, Kind, Service }: StatusProblem) =>
    Service === '' || Kind.startsWith('gateway-') || Kind === 'proxy-down' || isShared(Service)
      ? `${Severity} ${Kind}${isShared(Service) ? ` of ${Service}` : ''}`
      : []
  const probes: string[] = []
  for (const each of Partners) probes.push(...(await probeLines(client, each)))
  const logs = await client.json('GET', logsPath).catch(() => undefined)
  const logLines = logs?.flatMap(each => each.lines.flatMap(line => disclosure.logLine(line) ?? []))
  const processes = new Set([`server ${Version}`, ...(logs ?? []).map(each => `${each.role} ${each.version}`)])
  return [
    ...section(`Cluster ${Name}`, filtered([`clock ${Time}`, ...processes])),
    ...section('Problems', [
      ...(name === undefined ? Problems.map(problemLine) : filtered(Problems.flatMap(general))),
      ...Partners.flatMap(each => each.Problems.map(problemLine)),
    ]),
    ...Partners.flatMap(each => section(`Partner ${each.Name}`, filtered(partnerLines(each)))),
    ...section('Probes', filtered(probes)),
    ...section('Recent warnings', logLines?.sort().slice(-maxLogLines) ?? ['not available with this token or agent']),
  ]
}

/** Allowed paths are left out, because the path of a webhook may be its secret. */
function partnerLines({ State, Version, Shares, Imports }: PartnerStatus): string[] {
  const times = (end: string, last: string) => `${end && `, ends ${end}`}, last success ${last || 'not recorded'}`
  return [
    `${partnerStateTexts[State]}, version ${Version ?? 'unknown'}`,
    ...Shares.map(row => `its ${row.Caller || '-'} calls our ${row.Service}: ${row.State}${times(row.ExpiresAt, row.LastCall)}`),
    ...Imports.map(
      row =>
        `our ${row.Caller || '-'} calls its ${row.Service}: share ${row.Share}, import ${row.Consent}${times(row.EndsAt, row.LastCall)}`,
    ),
  ]
}

async function probeLines(client: AgentClient, { Name, Imports }: PartnerStatus): Promise<string[]> {
  if (Imports.length === 0) return []
  const found = await probeImports(client, Name, Imports).catch(() => undefined)
  if (!found) return [`${Name}: not available with this token or agent`]
  return [
    ...found.probes.map(
      ({ service, at, code, text, fault = text }) => `${service}@${Name} through ${at}: ${code ? `${code}: ${fault}` : 'ok'}`,
    ),
    ...found.unreachable.map(({ service, report }) => `${service}@${Name}: ${report.code}`),
  ]
}
