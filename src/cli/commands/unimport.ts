/** `isthmus unimport` never deletes an imported-services entry, because without one, every local service may call the peer. */
import { UserError } from '../../lib/user-error.ts'
import { importCommand, importListsOf, mayImport } from '../../mesh/authorization/imports.ts'
import { hostService } from '../../mesh/catalog/single-host.ts'
import { emptyImports, type ImportedService } from '../../mesh/config/imported-services.ts'
import { hostKey } from '../../mesh/names/imported-hosts.ts'
import { isSameName, nameKey } from '../../mesh/names/service-name.ts'
import { coveringImports, withExceptions, withoutParts } from '../../mesh/sharing/import-items.ts'
import { readAccessHeader, type AccessReport } from '../../wire/access-report.ts'
import { printAccess } from '../access-report.ts'
import type { AgentCall } from '../command.ts'
import { KnownNames, printNotes } from '../known-names.ts'
import { ImportEntries, targetsOf, unconfirmedText, type ImportFlags } from './import-entries.ts'
import { closePortsOf, servicesWithPorts } from './import-ports.ts'

/** The imports and ports that one run of `isthmus unimport` removes for one peer. */
interface Withdrawal {
  peer: string
  /** The services named on the command line. Empty with `--peer`, which stands for all services of the peer. */
  services: string[]
  /** The named services that have a port. */
  ports: string[]
  /** The chosen items of the peer's own entry. */
  own: ImportedService[]
  /** The imports from all peers that cover the services. */
  covering: ImportedService[]
}

export async function unimport(call: AgentCall<ImportFlags>): Promise<void> {
  const { flags, args, client } = call
  // Reject an empty flag value, as from an unset shell variable, because it would remove more than was meant.
  if (args.length > 0 === (flags.peer !== undefined) || [flags.for, flags.host, flags.peer].some(each => each?.length === 0))
    throw new UserError('Write it as: isthmus unimport SERVICE@PEER... [--for SERVICE] [--host HOST], or: isthmus unimport --peer PEER')
  const targets = flags.peer ? new Map(flags.peer.map(peer => [nameKey(peer), []])) : targetsOf(args)
  const known = new KnownNames(client)
  const [entries, peerings] = await Promise.all([ImportEntries.read(call), known.peerings()])
  const withdrawals: Withdrawal[] = []
  for (const [peer, services] of targets) {
    if (peer !== '*' && !entries.named(peer) && peerings?.includes(peer) === false)
      throw new UserError(`There is no peering ${peer}, so nothing was withdrawn; "isthmus peering list" shows the names`)
    withdrawals.push(await withdrawalOf(call, entries, peer, services))
  }

  await withdraw(entries, withdrawals, flags)
  const unenforced: AccessReport[] = []
  for (const { peer, services } of withdrawals.filter(each => each.ports.length > 0)) {
    const { Diff, Access } = await closePortsOf(call, peer, services)
    entries.print(Diff.filter(line => !entries.diff.includes(line)))
    if (Access?.IsEnforced === false) unenforced.push(Access)
  }
  entries.printEnd(flags.peer && !flags.for ? 'Nothing is imported from that peer, so no local service may call it.' : 'Already withdrawn.')
  printNotes(call.context, await known.peeringNotes([...targets.keys()].filter(each => each !== '*')))

  const reports = [...client.accessHeaders.splice(0).flatMap(each => readAccessHeader(each) ?? []), ...unenforced]
  // The imports were reported while their ports were still open.
  const stale = withdrawals.flatMap(({ peer, ports }) => ports.map(service => importCommand(hostService, { service, peer })))
  for (const report of reports) report.Refused &&= report.Refused.filter(({ Advice }) => !stale.some(each => Advice?.endsWith(each)))
  printAccess(call, reports)
  if (!reports.every(each => each.IsEnforced)) throw new UserError(unconfirmedText)
  const open = new Set(withdrawals.flatMap(each => stillAllowed(entries, each, flags)))
  if (open.size > 0)
    throw new UserError(
      `A wider import still lets ${[...open].join(', and ')}. Replace it with narrower ones; "isthmus import" lists them.`,
    )
}

function isNamed(services: readonly string[], name: string): boolean {
  return services.length === 0 || services.some(each => isSameName(each, name))
}

/** Throws if the command names a service, caller or host that the imports do not list, so that a typo does not look like a revocation. */
async function withdrawalOf(call: AgentCall<ImportFlags>, entries: ImportEntries, peer: string, services: string[]): Promise<Withdrawal> {
  const { flags } = call
  const dropsHost = flags.for ? flags.for.includes(hostService) : !flags.host
  const ports = dropsHost ? (await servicesWithPorts(call, peer)).filter(name => isNamed(services, name)) : []
  const entry = entries.named(peer)
  const own: ImportedService[] = [...(entry?.services ?? []), ...(entry?.allPeers ?? [])].filter(item => isNamed(services, item.name))
  const covering = peer === '*' || (flags.host && !flags.for) ? [] : coveringImports(entries.named('*'), services)
  if (!entry && covering.length === 0 && !closesPeer(flags))
    throw new UserError(
      `${peer} has no imports, so nothing was withdrawn: without an entry for it or for *, every local service may call it. ` +
        'To allow only some: isthmus import SERVICE@PEER --for SERVICE. To allow none: isthmus unimport --peer PEER',
    )
  const chosen = [...own, ...covering]
  // A port stays held if its import is removed in another way.
  const hasService = (name: string) => ports.includes(nameKey(name)) || chosen.some(item => isSameName(item.name, name))
  const hasCaller = (name: string) => chosen.some(item => item.callers.includes(name)) || covering.some(item => item.callers.includes('*'))
  const [missing] = [
    ...services.filter(name => !hasService(name)).map(name => `service ${name}`),
    ...(flags.for ?? []).filter(name => !hasCaller(name)).map(name => `such caller ${name}`),
    ...(flags.host ?? []).filter(host => !own.some(item => item.hosts?.includes(hostKey(host)))).map(host => `such host ${host}`),
  ]
  if (missing)
    throw new UserError(
      `The imports of ${peer} list no ${missing}, so nothing was withdrawn there, and a wildcard may still allow it; "isthmus import" lists them`,
    )
  return { peer, services, ports, own, covering }
}

function closesPeer(flags: ImportFlags): boolean {
  return flags.peer !== undefined && !flags.for && !flags.host
}

async function withdraw(entries: ImportEntries, withdrawals: readonly Withdrawal[], flags: ImportFlags): Promise<void> {
  // The exceptions come first, or the reports of the other writes would name the imports from all peers as still open.
  const excepted = withdrawals.filter(each => each.covering.length > 0)
  if (excepted.length > 0)
    await entries.edit(
      '*',
      common => common && excepted.reduce((all, { peer, services }) => withExceptions(all, { peer, services, callers: flags.for }), common),
    )
  for (const { peer, services } of withdrawals) {
    const without = (items: readonly ImportedService[] = []) =>
      items.flatMap(item => (isNamed(services, item.name) ? withoutParts(item, { callers: flags.for, hosts: flags.host }) : item))
    await entries.edit(peer, stored => {
      // A new entry ends all imports of `*` for the peer.
      if (!stored) return closesPeer(flags) ? emptyImports(peer) : undefined
      return { ...stored, services: without(stored.services), allPeers: without(stored.allPeers) }
    })
  }
}

/** Lists the calls that the command was to end, but that a remaining item, such as a wildcard, still allows. */
function stillAllowed(entries: ImportEntries, { peer, services, own, covering }: Withdrawal, flags: ImportFlags): string[] {
  if (flags.host && !flags.for) return []
  const remaining = importListsOf(entries.all, peer).flatMap(list => list.items)
  const withdrawn = [...own, ...covering].filter(item => item.callers.length > 0)
  // A service that had only hosts or origins was to be closed for every caller.
  const others = services
    .filter(name => !withdrawn.some(item => isSameName(item.name, name)))
    .map(name => ({ name, callers: remaining.flatMap(item => item.callers) }))
  return [...withdrawn, ...(services.length === 0 ? remaining : others)].flatMap(({ name, callers }) =>
    (flags.for ?? callers).filter(caller => mayImport(entries.all, caller, name, peer)).map(caller => `${caller} call ${name}@${peer}`),
  )
}
