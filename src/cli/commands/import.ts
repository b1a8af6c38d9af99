/** `isthmus import` and `isthmus unimport`: decide which local services may call a peer's services, and under which host names. */
import type { Command } from 'commander'
import { doing } from '../../api-client/errors.ts'
import { UserError } from '../../lib/user-error.ts'
import { checkImportedServices, type ImportedServices } from '../../mesh/config/imported-services.ts'
import { hostKey } from '../../mesh/names/imported-hosts.ts'
import { hostConflict, mayImport } from '../../mesh/authorization/imports.ts'
import { isSameName, nameKey } from '../../mesh/names/service-name.ts'
import { readAccessHeader } from '../../wire/access-report.ts'
import { printAccessHeaders } from '../access-report.ts'
import { agentCommand, commaSeparated, say, withFormat, type AgentCall } from '../command.ts'
import type { CliContext } from '../context.ts'
import { editEntry } from '../edit-entry.ts'
import { KnownNames, printNotes } from '../known-names.ts'
import { listImports, unsharedNotes } from './import-list.ts'
import { closePorts, parseListen, readPorts, refuseCuttingOff, withPort } from './import-ports.ts'
import type { HostPort } from '../../lib/net/address.ts'
import { hostService } from '../../mesh/catalog/single-host.ts'

interface Flags {
  for?: string[]
  host?: string[]
  peer?: string[]
  listen?: HostPort
  dryRun?: boolean
  format: string
}

interface Item {
  Name: string
  Callers: string[]
  Hosts: string[]
}

/**
 * Computes the new items of one peer's imported-services entry. `items` is undefined if the entry does not exist, and `services` are the
 * services that the command names.
 */
type Edit = (items: Item[] | undefined, services: string[], peer: string) => Item[]

const dryRun = ['--dry-run', 'show the changes without making them'] as const

export function registerImport(program: Command, context: CliContext): void {
  const summary = "Let your services call a peer's, or list who can and on which terms"
  const add = agentCommand<Flags>(program, 'import', summary, context, async call => {
    const { flags, args, client } = call
    if ((flags.for ?? flags.host ?? flags.listen ?? flags.dryRun) === undefined) return listImports(call)
    if (args.length === 0 || !(flags.for ?? flags.host ?? flags.listen) || flags.for?.length === 0 || flags.host?.length === 0)
      throw new UserError(
        'Write it as: isthmus import SERVICE@PEER... --for SERVICE [--host HOST], or: isthmus import SERVICE@PEER --listen PORT',
      )
    const targets = byPeer(args)
    if (flags.listen) await importAtPort(call, targets, flags.listen)
    else if ((await allow(call, targets, flags)).length === 0 && flags.format !== 'json')
      say(context, 'Already imported. To see the imports: isthmus import')
    const known = new KnownNames(client)
    const peers = [...targets.keys()].filter(each => each !== '*')
    printNotes(context, [...(await known.serviceNotes(flags.for ?? [], { onlyTypos: true })), ...(await known.peeringNotes(peers))])
    for (const peer of peers) printNotes(context, await unsharedNotes(client, peer, targets.get(peer)!))
  })
  withFormat(add)
    .argument('[service...]', "SERVICE@PEER; SERVICE may end in *, and the peer '*' stands for all peers without imports of their own")
    .option('--listen <[address:]port>', 'open a port of this host that leads to the service; default address: 127.0.0.1', parseListen)
    .option('--for <caller>', "a local service or edge gateway that may call, or '*' for all; comma-separated or repeated", commaSeparated)
    .option(
      '--host <host>',
      "a host name that leads to the service, or a pattern such as '{service}.west.example'; repeatable",
      commaSeparated,
    )
    .option(...dryRun)

  const remove = agentCommand<Flags>(program, 'unimport', 'Withdraw imports, also on open connections', context, unimport)
  withFormat(remove)
    .argument('[service...]', 'SERVICE@PEER, as it was imported')
    .option('--for <caller>', 'remove only these callers; comma-separated or repeated', commaSeparated)
    .option('--host <host>', 'remove only these host names; repeatable', commaSeparated)
    .option('--peer <name>', "refuse all calls to this peer; '*' for all peers without imports of their own", commaSeparated)
    .option(...dryRun)
}

function allow(call: AgentCall<Flags>, targets: Map<string, string[]>, flags: Flags): Promise<string[]> {
  return change(call, targets, (items = [], services) => services.reduce((all, name) => withItem(all, name, flags), items))
}

async function importAtPort(call: AgentCall<Flags>, targets: Map<string, string[]>, at: HostPort): Promise<void> {
  const { flags, args, client } = call
  if (/[*,]/.test(args.join())) throw new UserError('A port leads to one service. Write it as: isthmus import SERVICE@PEER --listen PORT')
  const [peer, [service]] = [...targets][0]!
  if ((await new KnownNames(client).peerings())?.includes(peer) === false)
    throw new UserError(`There is no peer ${peer}. "isthmus peering list" shows the names, and "isthmus accept FILE" adds one.`)
  if (!flags.for) await refuseCuttingOff(call, peer)
  await withPort(call, service!, peer, at, () => allow(call, targets, { ...flags, for: [hostService, ...(flags.for ?? [])] }))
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
  const isNamed = (service: string, peer: string) =>
    targets.has(peer) && (flags.peer !== undefined || targets.get(peer)!.some(each => isSameName(each, service)))
  const ports = dropsHost ? (await readPorts(client)).filter(each => isNamed(each.DestinationName, each.DestinationPeer ?? '')) : []
  const diff = await change(call, targets, (items, services, peer) => {
    if (items === undefined && peer !== '*' && peerings?.includes(peer) === false)
      throw new UserError(`There is no peering ${peer}, so nothing was withdrawn; "isthmus peering list" shows the names`)
    if (items === undefined && (!flags.peer || flags.for || flags.host))
      throw new UserError(
        `${peer} has no imports, so nothing was withdrawn: without an entry for it or for *, every local service may call it. ` +
          'To allow only some: isthmus import SERVICE@PEER --for SERVICE. To allow none: isthmus unimport --peer PEER',
      )
    const chosen = (items ?? []).filter(item => flags.peer ?? services.some(name => isSameName(name, item.Name)))
    // Offboarding a peer removes its imports, but leaves their ports.
    const hasPort = (name: string) => ports.some(each => each.DestinationPeer === peer && isSameName(each.DestinationName, name))
    demandListed(
      chosen,
      services.filter(name => !hasPort(name)),
      peer,
      flags,
    )
    const kept = (items ?? []).flatMap(item => (chosen.includes(item) ? withoutParts(item, flags) : item))
    stillAllowed.set(peer, coveredBy(kept, chosen, peer))
    return kept
  })
  if (ports.length > 0) await closePorts(call, ports)
  else if (diff.length === 0 && flags.format !== 'json')
    say(call.context, 'Nothing is imported from that peer, so no local service may call it.')
  printNotes(call.context, await known.peeringNotes([...targets.keys()].filter(each => each !== '*')))
  const isEnforced = client.accessHeaders.every(each => readAccessHeader(each)?.IsEnforced !== false)
  const open = [...stillAllowed.values()].flat()
  if (isEnforced && open.length === 0) return
  printAccessHeaders(call, client.accessHeaders.splice(0))
  if (isEnforced)
    throw new UserError(`A wider import still lets ${open.join(', and ')}. Replace it with narrower ones; "isthmus import" lists them.`)
  throw new UserError('The change is stored, but a proxy named above has not confirmed it, so its calls may still pass. Stop that proxy.')
}

/** Lists the calls that the command removed from the imports, but that a remaining item, such as a wildcard, still allows. */
function coveredBy(kept: readonly Item[], changed: readonly Item[], peer: string): string[] {
  const entries = [entryOf(peer, kept)]
  return changed.flatMap(({ Name, Callers }) =>
    Callers.filter(caller => !kept.some(each => each.Name === Name && each.Callers.includes(caller)))
      .filter(caller => mayImport(entries, caller, Name, peer))
      .map(caller => `${caller} call ${Name}@${peer}`),
  )
}

function entryOf(name: string, items: readonly Partial<Item>[] | null): ImportedServices {
  const services = (items ?? []).map(({ Name = '', Callers, Hosts }) => ({ name: Name, callers: Callers ?? [], hosts: Hosts ?? [] }))
  return { kind: 'imported-services', name, services, createIndex: 0, modifyIndex: 0 }
}

/** Throws if the command names a service, caller or host that the imports do not list, so that a typo does not look like a revocation. */
function demandListed(chosen: readonly Item[], services: readonly string[], peer: string, flags: Flags): void {
  const [missing] = [
    ...services.filter(name => !chosen.some(item => isSameName(item.Name, name))).map(name => `service ${name}`),
    ...(flags.for ?? []).filter(name => !chosen.some(item => item.Callers.includes(name))).map(name => `such caller ${name}`),
    ...(flags.host ?? []).filter(host => !chosen.some(item => item.Hosts.includes(hostKey(host)))).map(host => `such host ${host}`),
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

function withItem(items: Item[], Name: string, flags: Flags): Item[] {
  const before = items.find(each => isSameName(each.Name, Name))
  const item = {
    Name: before?.Name ?? Name,
    Callers: [...new Set([...(before?.Callers ?? []), ...(flags.for ?? [])])],
    Hosts: [...new Set([...(before?.Hosts ?? []), ...(flags.host ?? []).map(hostKey)])],
  }
  return before ? items.map(each => (each === before ? item : each)) : [...items, item]
}

/**
 * Removes callers and hosts from an item. A host stays unless `--host` names it, because the app would otherwise send its next call to
 * whatever address DNS returns for that host.
 */
function withoutParts(item: Item, flags: Flags): Item[] {
  const Callers = item.Callers.filter(each => (flags.for ? !flags.for.includes(each) : flags.host))
  const Hosts = item.Hosts.filter(each => !flags.host?.map(hostKey).includes(each))
  return Callers.length + Hosts.length === 0 ? [] : [{ ...item, Callers, Hosts }]
}

/** Edits the entry of each peer, prints the differences, and returns them. */
async function change({ client, flags, context }: AgentCall<Flags>, targets: Map<string, string[]>, edit: Edit): Promise<string[]> {
  const Diff: string[] = []
  const listing = client.json<{ Name: string; Services: Partial<Item>[] | null }[]>('GET', '/v1/config/imported-services')
  const entries = (await doing('reading the imports', listing)).map(each => entryOf(each.Name, each.Services))
  for (const [peer, services] of targets) {
    let lines: string[] = []
    const write = editEntry<{ Services: Partial<Item>[] | null }>(client, 'imported-services', peer, entry => {
      const stored = (entry.Services ?? []).map(({ Name = '', Callers, Hosts }) => ({ Name, Callers: Callers ?? [], Hosts: Hosts ?? [] }))
      const before = 'ModifyIndex' in entry ? stored : undefined
      const Services = edit(before, services, peer)
      // The agent validates the entry too, but a dry run never sends it to the agent.
      const next = entryOf(peer, Services)
      const problem = checkImportedServices(next) ?? hostConflict([...entries.filter(each => each.name !== peer), next], [])
      if (problem !== undefined) throw new UserError(`Nothing was changed: ${problem.replace(/^Services\[\d+\]\./, '')}`)
      const [was, is] = [linesOf(before, peer), linesOf(Services, peer)]
      lines = [
        ...was.filter(each => !is.includes(each)).map(each => `- ${each}`),
        ...is.filter(each => !was.includes(each)).map(each => `+ ${each}`),
      ]
      return lines.length === 0 || flags.dryRun ? undefined : { Services }
    })
    await doing(`changing the imports of ${peer}`, write)
    if (flags.format !== 'json' && lines.length > 0) say(context, lines.join('\n'))
    Diff.push(...lines)
  }
  if (flags.format === 'json') say(context, JSON.stringify({ Diff }))
  else if (flags.dryRun && Diff.length > 0) say(context, 'Dry run: nothing was changed.')
  return Diff
}

function linesOf(items: readonly Item[] | undefined, peer: string): string[] {
  if (items === undefined) return []
  const lines = items.flatMap(({ Name, Callers, Hosts }) => [
    ...Callers.map(caller => `${caller} may call ${Name}@${peer}`),
    ...Hosts.map(host => `${host} leads to ${Name}@${peer}`),
  ])
  return ['only listed calls are allowed', ...lines].map(line => `imported-services/${peer}: ${line}`)
}
