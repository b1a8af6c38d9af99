/**
 * Withdraws imports and origins at an agent of 0.4.0 or earlier, which has no route for `import` and `unimport`. Opening anything needs an
 * upgraded agent, but closing must not wait for one.
 */
import { AnswerError, doing } from '../../../api-client/errors.ts'
import { encode } from '../../../lib/shape.ts'
import { UserError } from '../../../lib/user-error.ts'
import { closesPorts, commandWithdrawals, demandListed, stillAllowed, unimport, type Withdrawal } from '../../../mesh/access/unimport.ts'
import { ImportedServices, normaliseImports } from '../../../mesh/config/imported-services.ts'
import { diffLine } from '../../../mesh/sharing/differences.ts'
import { importDiff, importsByName, type ImportTarget } from '../../../mesh/sharing/import-items.ts'
import { type AccessReport, readAccessHeader } from '../../../wire/sharing/access-report.ts'
import { type ImportEdit, importEditPath } from '../../../wire/sharing/apply.ts'
import { type PortResult, portsPath } from '../../../wire/sharing/apps.ts'
import type { ImportResult } from '../../../wire/sharing/import-requests.ts'
import type { AgentCall } from '../../command.ts'
import { KnownNames } from '../../known-names.ts'
import { type ImportFlags, readImportEntries } from './import-requests.ts'

type Call = AgentCall<ImportFlags>

export async function unimportAtEarlierAgent(call: Call, targets: readonly ImportTarget[]): Promise<ImportResult> {
  const { client, flags } = call
  const withdrawals = commandWithdrawals(targets, { callers: flags.for, hosts: flags.host })
  const [before, peerings] = await Promise.all([readImportEntries(client), new KnownNames(client).peerings()])
  const ports = new Map<Withdrawal, string[]>()
  for (const each of withdrawals.filter(closesPorts)) ports.set(each, await servicesWithPorts(call, each))
  const known = { isPeer: (name: string) => peerings?.includes(name) ?? true, ports: (each: Withdrawal) => ports.get(each) ?? [] }
  for (const each of withdrawals) demandListed(before, each, known)

  const results: ImportResult[] = []
  for (const withdrawal of withdrawals) {
    // The ports close first, so that the report of the imports does not name them as refused upstreams.
    if (known.ports(withdrawal).length > 0)
      results.push(await doing(`closing the ports to ${withdrawal.peer}`, closePorts(call, withdrawal, flags.dryRun)))
    const stored = importsByName(await readImportEntries(client))
    for (const entry of unimport(stored, withdrawal)) results.push(await writeEntry(call, stored(entry.name), normaliseImports(entry)))
  }
  return { ...joined(results), StillAllowed: stillAllowed(before, withdrawals) }
}

export async function removeOriginsAtEarlierAgent({ client, flags }: Call, targets: readonly ImportTarget[]): Promise<ImportResult> {
  const results: ImportResult[] = []
  for (const { peer, services } of targets)
    for (const service of services) {
      const body: ImportEdit = { target: `${service}@${peer}`, isForAllPeers: flags.allPeers, origins: [], dryRun: flags.dryRun }
      results.push(await doing(`changing the imports of ${peer}`, client.json('PUT', importEditPath, { body })))
    }
  return joined(results)
}

function closePorts({ client }: Call, { peer, services }: Withdrawal, DryRun: boolean | undefined): Promise<PortResult> {
  return client.json('DELETE', portsPath, { body: { Peer: peer, Services: services, DryRun } })
}

/** A server without ports, or a token that may only read, finds none. */
async function servicesWithPorts(call: Call, withdrawal: Withdrawal): Promise<string[]> {
  try {
    return (await closePorts(call, withdrawal, true)).Closed ?? []
  } catch (error) {
    if (error instanceof AnswerError && error.status < 500) return []
    throw error
  }
}

async function writeEntry({ client, flags }: Call, before: ImportedServices | undefined, next: ImportedServices): Promise<ImportResult> {
  const Diff = importDiff(before, next).map(diffLine)
  if (Diff.length === 0 || flags.dryRun) return { Diff, Warnings: [] }
  const request = { query: { cas: before?.modifyIndex ?? 0 }, body: encode(ImportedServices, next) }
  if (!(await doing(`changing the imports of ${next.name}`, client.json('PUT', '/v1/config', request))))
    throw new UserError(`The imports of ${next.name} were changed at the same time, so the withdrawal is incomplete. Repeat the command.`)
  const [header] = client.accessHeaders.splice(0)
  return { Diff, Warnings: [], Access: header === undefined ? undefined : readAccessHeader(header) }
}

function joined(results: readonly ImportResult[]): ImportResult {
  const reports = results.flatMap(each => each.Access ?? [])
  const all = (list: 'Unconfirmed' | 'Open' | 'Refused') => reports.flatMap(each => each[list] ?? [])
  const Access: AccessReport = {
    IsEnforced: reports.every(each => each.IsEnforced),
    Confirmed: Math.max(0, ...reports.map(each => each.Confirmed)),
    Unconfirmed: all('Unconfirmed'),
    Open: all('Open'),
    Refused: all('Refused'),
    Omitted: reports.reduce((sum, each) => sum + each.Omitted, 0),
  }
  return { Diff: [...new Set(results.flatMap(each => each.Diff))], Warnings: [], Access }
}
