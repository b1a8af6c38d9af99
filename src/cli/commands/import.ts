/** `isthmus import` and `isthmus unimport`: decide which local services may call a peer's services, and under which host names. */
import type { Command } from 'commander'
import { listed } from '../../lib/text/listed.ts'
import { UserError } from '../../lib/user-error.ts'
import { exceptionsOf, mayImport, reopenCommand } from '../../mesh/authorization/imports.ts'
import { emptyImports, type ImportedService, type ImportException } from '../../mesh/config/imported-services.ts'
import { validOrigin } from '../../mesh/match/allowed-origin.ts'
import { coversService, servicesOverlap } from '../../mesh/names/imported-hosts.ts'
import { coveringImports, withImport, withOrigins } from '../../mesh/sharing/import-items.ts'
import { readAccessHeader } from '../../wire/access-report.ts'
import { agentCommand, commaSeparated, withFormat, type AgentCall } from '../command.ts'
import type { CliContext } from '../context.ts'
import { KnownNames, printNotes } from '../known-names.ts'
import { ImportEntries, targetsOf, unconfirmedText, type ImportFlags, type Targets } from './import-entries.ts'
import { listImports, unsharedNotes } from './import-list.ts'
import { demandImported, demandNoOrigins } from './import-origins.ts'
import { openPort } from './import-ports.ts'
import { unimport } from './unimport.ts'
import { reportNames } from './up/names/import-names.ts'

const dryRun = ['--dry-run', 'show the changes without making them'] as const

export function registerImport(program: Command, context: CliContext): void {
  const summary = "Let your services call a peer's, or list who can and on which terms"
  const add = agentCommand<ImportFlags>(program, 'import', summary, context, addImports)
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
    .option(
      '--all-peers',
      'with SERVICE@*: import from every present and future peer, even one with imports of its own; with SERVICE@PEER: undo unimport for that peer',
    )
    .option(...dryRun)

  const remove = agentCommand<ImportFlags>(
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
    .option('--peer <name>', "refuse all calls to this peer; '*' withdraws all imports from '*'", commaSeparated)
    .option(...dryRun)
}

async function addImports(call: AgentCall<ImportFlags>): Promise<void> {
  const { flags, args, client, context } = call
  const given = flags.for ?? flags.host ?? flags.listen ?? flags.allowOrigin
  if ((given ?? flags.allPeers ?? flags.dryRun) === undefined) return listImports(call)
  const targets = targetsOf(args)
  if (flags.allPeers && !given && targets.size > 0 && !targets.has('*')) return endExceptions(call, targets)
  if (flags.allPeers && (flags.host ?? flags.listen) !== undefined)
    throw new UserError('A host name or a port leads to one peer. Leave out --all-peers, and name that peer: SERVICE@PEER')
  if (flags.allPeers && (!given || targets.size > 1 || !targets.has('*')))
    throw new UserError(
      "Write it as: isthmus import 'SERVICE@*' --for CALLER --all-peers, where the caller of this host's programs is host. To undo unimport for one peer: isthmus import SERVICE@PEER --all-peers",
    )
  if (args.length === 0 || !given || flags.for?.length === 0 || flags.host?.length === 0)
    throw new UserError(
      'Write it as: isthmus import SERVICE@PEER... --for SERVICE [--host HOST], or: isthmus import SERVICE@PEER --listen PORT',
    )
  const isEnforced = flags.listen === undefined ? await storeImports(call, targets) : await openPort(call, targets)
  const known = new KnownNames(client)
  const peers = [...targets.keys()].filter(each => each !== '*')
  printNotes(context, [...(await known.serviceNotes(flags.for ?? [], { onlyTypos: true })), ...(await known.peeringNotes(peers))])
  for (const peer of peers) printNotes(context, await unsharedNotes(client, peer, targets.get(peer)!))
  if (!flags.dryRun && (flags.for ?? flags.host ?? flags.listen)) await reportNames(call, targets)
  if (flags.allowOrigin?.length !== 0 || flags.dryRun) return
  await demandNoOrigins(client, (await ImportEntries.read(call)).all, targets)
  if (!isEnforced) throw new UserError(unconfirmedText)
}

/** Returns false if a proxy has not confirmed the change. */
async function storeImports(call: AgentCall<ImportFlags>, targets: Targets): Promise<boolean> {
  const { flags, client, context } = call
  const origins = flags.allowOrigin?.map(validOrigin)
  const isOnlyOrigins = !flags.for && !flags.host
  const entries = await ImportEntries.read(call)
  const list = flags.allPeers ? 'allPeers' : 'services'
  if (isOnlyOrigins && origins?.length)
    for (const [peer, services] of targets) for (const service of services) demandImported(entries.all, service, peer, flags)
  const added = (items: ImportedService[], name: string) => {
    const imported = withImport(items, name, { callers: flags.for, hosts: flags.host })
    return origins ? withOrigins(imported, name, origins) : imported
  }
  for (const [peer, services] of targets)
    await entries.edit(peer, stored => {
      // Removing origins must not create an entry, which would refuse the calls that it does not list.
      if (!stored && isOnlyOrigins && origins?.length === 0) return undefined
      return { ...(stored ?? emptyImports(peer)), [list]: services.reduce(added, stored?.[list] ?? []) }
    })
  entries.printEnd(`${isOnlyOrigins ? 'Nothing was changed' : 'Already imported'}. To see the imports: isthmus import`)
  const isSkipped = (peer: string) =>
    flags.for?.some(caller => targets.get('*')?.some(service => !mayImport(entries.all, caller, service, peer)))
  const skipped = flags.allPeers ? [] : entries.all.map(each => each.name).filter(peer => peer !== '*' && isSkipped(peer))
  if (skipped.length > 0)
    printNotes(context, [`this does not apply to peers with imports of their own (${listed(skipped, 5)}); to cover them, add --all-peers`])
  const staying = entries.named('*')?.exceptions?.filter(({ name }) => targets.get('*')?.some(each => servicesOverlap(each, name))) ?? []
  if (staying[0]) {
    const names = listed(staying.map(({ name, peer }) => `${name}@${peer}`))
    printNotes(context, [`these exceptions stay: ${names}; to end one: ${reopenCommand(staying[0])}`])
  }
  return client.accessHeaders.every(each => readAccessHeader(each)?.IsEnforced !== false)
}

/** Lets the imports from all peers apply again to the named services. */
async function endExceptions(call: AgentCall<ImportFlags>, targets: Targets): Promise<void> {
  const entries = await ImportEntries.read(call)
  const isEnded = ({ name, peer }: ImportException) => targets.get(peer)?.some(each => coversService(each, name))
  for (const [peer, services] of targets) {
    const exceptions = exceptionsOf(entries.all, peer)
    const wider = exceptions.find(each => !isEnded(each) && services.some(name => coversService(each.name, name)))
    if (wider) throw new UserError(`Nothing was changed: the exception is for ${wider.name}@${peer}. To end it: ${reopenCommand(wider)}`)
    if (!exceptions.some(isEnded) && coveringImports(entries.named('*'), services).length === 0)
      throw new UserError(
        `Nothing was changed: ${services.join(', ')} is not imported from all peers. To import it: isthmus import 'SERVICE@*' --for CALLER --all-peers`,
      )
  }
  await entries.edit('*', stored => stored && { ...stored, exceptions: stored.exceptions?.filter(each => !isEnded(each)) })
  entries.printEnd('There is no such exception. To see the imports: isthmus import')
  printNotes(call.context, await new KnownNames(call.client).peeringNotes([...targets.keys()]))
}
