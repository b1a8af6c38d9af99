/** `isthmus import` and `isthmus unimport`: decide which local services may call a peer's services, and under which host names. */
import type { Command } from 'commander'
import type { AgentClient } from '../../api-client/client.ts'
import { doing } from '../../api-client/errors.ts'
import { UserError } from '../../lib/user-error.ts'
import { checkImportedServices, type ImportedServices, type ImportedService } from '../../mesh/config/imported-services.ts'
import { validOrigin } from '../../mesh/match/allowed-origin.ts'
import { hostKey } from '../../mesh/names/imported-hosts.ts'
import { hostConflict, mayImport, importCommand } from '../../mesh/authorization/imports.ts'
import { isSameName, nameKey } from '../../mesh/names/service-name.ts'
import { type ImportParts, importDiff, withImport, withOrigins, withoutParts } from '../../mesh/sharing/import-items.ts'
import { readAccessHeader, type AccessReport } from '../../wire/access-report.ts'
import { printAccess } from '../access-report.ts'
import { agentCommand, commaSeparated, say, withFormat, type AgentCall } from '../command.ts'
import type { CliContext } from '../context.ts'
import { editEntry } from '../edit-entry.ts'
import { KnownNames, printNotes } from '../known-names.ts'
import { listImports, unsharedNotes } from './import-list.ts'
import { hostService } from '../../mesh/catalog/single-host.ts'
import { demandImported, demandNoOrigins } from './import-origins.ts'
import { type PortFlags, closePortsOf, openPort, servicesWithPorts } from './import-ports.ts'

interface Flags extends PortFlags {
  peer?: string[]
}

/** An item as the HTTP API has it. */
interface Item {
  Name?: string
  Callers?: string[] | null
  Hosts?: string[] | null | undefined
  AllowedOrigins?: string[] | null | undefined
}

/**
 * Computes the new items of one peer's imported-services entry. `items` is undefined if the entry does not exist, and `services` are the
 * services that the command names. Returns undefined to leave a missing entry missing.
 */
type Edit = (items: ImportedService[] | undefined, services: string[], peer: string) => ImportedService[] | undefined

const unconfirmed = 'The change is stored, but a proxy named above has not confirmed it, so its calls may still pass. Stop that proxy.'
const dryRun = ['--dry-run', 'show the changes without making them'] as const

export function registerImport(program: Command, context: CliContext): void {
  const summary = "Let your services call a peer's, or list who can and on which terms"
  const add = agentCommand<Flags>(program, 'import', summary, context, addImports)
  withFormat(add)
    .argument('[service...]', "SERVICE@PEER; SERVICE may end in *, and the peer '*' stands for all peers without imports of their own")
    .option(
      '--listen <[address:]port>',
      'open a port of this host that leads to the service, or auto for a free one; default address: 127.0.0.1',
    )
    .option(
      '--allow-origin <origin>',
      "admit the web pages of a site, such as https://app.example, or '*'; repeatable; '' removes all",
      commaSeparated,
    )
    .option('--for <caller>', "a local service or edge gateway that may call, or '*' for all; comma-separated or repeated", commaSeparated)
    .option(
      '--host <host>',
      "a host name that leads to the service, or a pattern such as '{service}.west.example'; repeatable",
      commaSeparated,
    )
    .option(...dryRun)

  const remove = agentCommand<Flags>(
    program,
    'unimport',
    'Withdraw imports and close their ports, also on open connections',
    context,
    unimport,
  )
  withFormat(remove)
    .argument('[service...]', 'SERVICE@PEER, as it was imported')
    .option('--for <caller>', 'remove only these callers; comma-separated or repeated', commaSeparated)
    .option('--host <host>', 'remove only these host names; repeatable', commaSeparated)
    .option('--peer <name>', "refuse all calls to this peer; '*' for all peers without imports of their own", commaSeparated)
    .option(...dryRun)
}

async function addImports(call: AgentCall<Flags>): Promise<void> {
  const { flags, args, client, context } = call
  const given = flags.for ?? flags.host ?? flags.listen ?? flags.allowOrigin
  if ((given ?? flags.dryRun) === undefined) return listImports(call)
  if (args.length === 0 || !given || flags.for?.length === 0 || flags.host?.length === 0)
    throw new UserError(
      'Write it as: isthmus import SERVICE@PEER... --for SERVICE [--host HOST], or: isthmus import SERVICE@PEER --listen PORT',
    )
  const targets = byPeer(args)
  const isEnforced = flags.listen === undefined ? await storeImports(call, targets) : await openPort(call, targets)
  const known = new KnownNames(client)
  const peers = [...targets.keys()].filter(each => each !== '*')
  printNotes(context, [...(await known.serviceNotes(flags.for ?? [], { onlyTypos: true })), ...(await known.peeringNotes(peers))])
  for (const peer of peers) printNotes(context, await unsharedNotes(client, peer, targets.get(peer)!))
  if (flags.allowOrigin?.length !== 0 || flags.dryRun) return
  await demandNoOrigins(client, await readEntries(client), targets)
  if (!isEnforced) throw new UserError(unconfirmed)
}

/** Returns false if a proxy has not confirmed the change. */
async function storeImports(call: AgentCall<Flags>, targets: Map<string, string[]>): Promise<boolean> {
  const { flags, client } = call
  const origins = flags.allowOrigin?.map(validOrigin)
  const isOnlyOrigins = !flags.for && !flags.host
  if (isOnlyOrigins && origins?.length) {
    const entries = await readEntries(client)
    for (const [peer, services] of targets) for (const service of services) demandImported(entries, service, peer)
  }
  const diff = await change(call, targets, (items, services) => {
    // Removing origins must not create an entry, which would refuse the calls that it does not list.
    if (items === undefined && isOnlyOrigins && origins?.length === 0) return undefined
    const imported = services.reduce((all, name) => withImport(all, name, partsOf(flags)), items ?? [])
    return origins ? services.reduce((all, name) => withOrigins(all, name, origins), imported) : imported
  })
  printEnd(call, diff, `${isOnlyOrigins ? 'Nothing was changed' : 'Already imported'}. To see the imports: isthmus import`)
  return client.accessHeaders.every(each => readAccessHeader(each)?.IsEnforced !== false)
}

function partsOf(flags: Flags): ImportParts {
  return { callers: flags.for, hosts: flags.host }
}

/** Never deletes an imported-services entry, because without one, every local service may call the peer. */
async function unimport(call: AgentCall<Flags>): Promise<void> {
  const { flags, args, client } = call
  // Reject an empty flag value, as from an unset shell variable, because it would remove more than was meant.
  if (args.length > 0 === (flags.peer !== undefined) || [flags.for, flags.host, flags.peer].some(each => each?.length === 0))
    throw new UserError('Write it as: isthmus unimport SERVICE@PEER... [--for SERVICE] [--host HOST], or: isthmus unimport --peer PEER')
  const targets = flags.peer ? new Map(flags.peer.map(peer => [nameKey(peer), []])) : byPeer(args)
  const known = new KnownNames(client)
  const peerings = await known.peerings()
  const stillAllowed = new Map<string, string[]>()
  const dropsHost = flags.for ? flags.for.includes(hostService) : !flags.host
  const ports = new Map<string, string[]>()
  for (const [peer, services] of dropsHost ? targets : []) {
    const named = (await servicesWithPorts(call, peer)).filter(name => flags.peer ?? services.some(each => isSameName(each, name)))
    if (named.length > 0) ports.set(peer, named)
  }
  const diff = await change(call, targets, (items, services, peer) => {
    if (items === undefined && peer !== '*' && peerings?.includes(peer) === false)
      throw new UserError(`There is no peering ${peer}, so nothing was withdrawn; "isthmus peering list" shows the names`)
    if (items === undefined && (!flags.peer || flags.for || flags.host))
      throw new UserError(
        `${peer} has no imports, so nothing was withdrawn: without an entry for it or for *, every local service may call it. ` +
          'To allow only some: isthmus import SERVICE@PEER --for SERVICE. To allow none: isthmus unimport --peer PEER',
      )
    const chosen = (items ?? []).filter(item => flags.peer ?? services.some(name => isSameName(name, item.name)))
    // A port stays held if its import is removed in another way.
    const hasPort = (name: string) => ports.get(peer)?.includes(nameKey(name))
    demandListed(
      chosen,
      services.filter(name => !hasPort(name)),
      peer,
      flags,
    )
    const kept = (items ?? []).flatMap(item => (chosen.includes(item) ? withoutParts(item, partsOf(flags)) : item))
    stillAllowed.set(peer, coveredBy(kept, chosen, peer))
    return kept
  })
  const unenforced: AccessReport[] = []
  for (const peer of ports.keys()) {
    const { Diff, Access } = await closePortsOf(call, peer, targets.get(peer)!)
    const lines = Diff.filter(line => !diff.includes(line))
    if (flags.format !== 'json') say(call.context, lines.join('\n'))
    diff.push(...lines)
    if (Access?.IsEnforced === false) unenforced.push(Access)
  }
  printEnd(call, diff, 'Nothing is imported from that peer, so no local service may call it.')
  printNotes(call.context, await known.peeringNotes([...targets.keys()].filter(each => each !== '*')))
  const reports = [...client.accessHeaders.splice(0).flatMap(each => readAccessHeader(each) ?? []), ...unenforced]
  // The imports were reported while their ports were still open.
  const stale = [...ports].flatMap(([peer, names]) => names.map(service => importCommand(hostService, { service, peer })))
  for (const report of reports) report.Refused &&= report.Refused.filter(({ Advice }) => !stale.some(each => Advice?.endsWith(each)))
  printAccess(call, reports)
  const isEnforced = reports.every(each => each.IsEnforced)
  const open = [...stillAllowed.values()].flat()
  if (isEnforced && open.length === 0) return
  if (isEnforced)
    throw new UserError(`A wider import still lets ${open.join(', and ')}. Replace it with narrower ones; "isthmus import" lists them.`)
  throw new UserError(unconfirmed)
}

/** Lists the calls that the command removed from the imports, but that a remaining item, such as a wildcard, still allows. */
function coveredBy(kept: ImportedService[], changed: readonly ImportedService[], peer: string): string[] {
  return changed.flatMap(({ name, callers }) =>
    callers
      .filter(caller => !kept.some(each => each.name === name && each.callers.includes(caller)))
      .filter(caller => mayImport([entryOf(peer, kept)], caller, name, peer))
      .map(caller => `${caller} call ${name}@${peer}`),
  )
}

function entryOf(name: string, services: ImportedService[]): ImportedServices {
  return { kind: 'imported-services', name, services, createIndex: 0, modifyIndex: 0 }
}

function decodeItems(items: readonly Item[] | null | undefined): ImportedService[] {
  return (items ?? []).map(({ Name = '', Callers, Hosts, AllowedOrigins }) => ({
    name: Name,
    callers: Callers ?? [],
    hosts: Hosts ?? [],
    allowedOrigins: AllowedOrigins ?? [],
  }))
}

async function readEntries(client: AgentClient): Promise<ImportedServices[]> {
  const listing = client.json<{ Name: string; Services: Item[] | null }[]>('GET', '/v1/config/imported-services')
  return (await doing('reading the imports', listing)).map(each => entryOf(each.Name, decodeItems(each.Services)))
}

/** Throws if the command names a service, caller or host that the imports do not list, so that a typo does not look like a revocation. */
function demandListed(chosen: readonly ImportedService[], services: readonly string[], peer: string, flags: Flags): void {
  const [missing] = [
    ...services.filter(name => !chosen.some(item => isSameName(item.name, name))).map(name => `service ${name}`),
    ...(flags.for ?? []).filter(name => !chosen.some(item => item.callers.includes(name))).map(name => `such caller ${name}`),
    ...(flags.host ?? []).filter(host => !chosen.some(item => item.hosts?.includes(hostKey(host)))).map(host => `such host ${host}`),
  ]
  if (missing)
    throw new UserError(
      `The imports of ${peer} list no ${missing}, so nothing was withdrawn there, and a wildcard may still allow it; "isthmus import" lists them`,
    )
}

function byPeer(args: readonly string[]): Map<string, string[]> {
  const found = new Map<string, string[]>()
  for (const text of args.flatMap(each => each.split(','))) {
    const [, service, peer] = /^([^@]+)@([^@]+)$/.exec(text) ?? []
    if (!service || !peer) throw new UserError(`${JSON.stringify(text)} is not a service of a peer; write SERVICE@PEER, such as api@west`)
    found.set(nameKey(peer), [...(found.get(nameKey(peer)) ?? []), service])
  }
  return found
}

/** Edits the entry of each peer, prints the differences, and returns them. */
async function change({ client, flags, context }: AgentCall<Flags>, targets: Map<string, string[]>, edit: Edit): Promise<string[]> {
  const Diff: string[] = []
  const entries = await readEntries(client)
  for (const [peer, services] of targets) {
    let lines: string[] = []
    const write = editEntry<{ Services: Item[] | null }>(client, 'imported-services', peer, entry => {
      const before = 'ModifyIndex' in entry ? decodeItems(entry.Services) : undefined
      const items = edit(before, services, peer)
      if (items === undefined) return undefined
      // The agent validates the entry too, but a dry run never sends it to the agent.
      const next = entryOf(peer, items)
      const problem = checkImportedServices(next) ?? hostConflict([...entries.filter(each => each.name !== peer), next], [])
      if (problem !== undefined) throw new UserError(`Nothing was changed: ${problem.replace(/^Services\[\d+\]\./, '')}`)
      lines = importDiff(peer, before, next.services)
      const Services = next.services.map(({ name, callers, hosts, allowedOrigins }) => ({
        Name: name,
        Callers: callers,
        Hosts: hosts,
        // An earlier server refuses this field.
        ...(allowedOrigins?.length && { AllowedOrigins: allowedOrigins }),
      }))
      return lines.length === 0 || flags.dryRun ? undefined : { Services }
    })
    await doing(`changing the imports of ${peer}`, write)
    if (flags.format !== 'json' && lines.length > 0) say(context, lines.join('\n'))
    Diff.push(...lines)
  }
  return Diff
}

function printEnd({ flags, context }: AgentCall<Flags>, Diff: readonly string[], ifUnchanged: string): void {
  if (flags.format === 'json') say(context, JSON.stringify({ Diff }))
  else if (Diff.length === 0) say(context, ifUnchanged)
  else if (flags.dryRun) say(context, 'Dry run: nothing was changed.')
}
