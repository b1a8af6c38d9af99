/** `isthmus import` and `isthmus unimport`: decide which local services may call a peer's services, and under which host names. */
import type { Command } from 'commander'
import { UserError } from '../../../lib/user-error.ts'
import { formPostAt } from '../../../mesh/match/allowed-origin.ts'
import { readImportTargets } from '../../../mesh/sharing/import-items.ts'
import { agentCommand, commaSeparated, withFormat, type AgentCall } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { KnownNames, printNotes } from '../../known-names.ts'
import { listImports, unsharedNotes } from './import-list.ts'
import { demandNoOrigins } from './import-origins.ts'
import { openPort } from './import-ports.ts'
import { type ImportFlags, namedServices, printImportResult, requestImports, unconfirmedText } from './import-requests.ts'
import { unimport } from './unimport.ts'
import { reportNames } from '../up/names/import-names.ts'

const dryRun = ['--dry-run', 'show the changes without making them'] as const

export function registerImport(program: Command, context: CliContext): void {
  const summary = "Let your services call a peer's, or list who can and on which terms"
  const add = agentCommand<ImportFlags>(program, 'import', summary, context, call => addImports(withFormPosts(call)))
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
    .option(
      '--allow-form-post <path>',
      "admit the form posts of all sites at this exact path, for single sign-on; repeatable; --allow-origin '' removes all",
      commaSeparated,
    )
    .option('--for <caller>', "a local service or edge gateway that may call, or '*' for all; comma-separated or repeated", commaSeparated)
    .option(
      '--host <host>',
      "a host name that leads to the service, HOST:PORT for only one of its ports, or a pattern such as '{service}.west.example'; repeatable",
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

/** The agent stores the paths of form posts in the list of origins. */
function withFormPosts(call: AgentCall<ImportFlags>): AgentCall<ImportFlags> {
  const { allowFormPost: paths, allowOrigin } = call.flags
  if (paths === undefined) return call
  if (paths.length === 0 || allowOrigin?.length === 0)
    throw new UserError(
      "To remove the paths of form posts, use --allow-origin '' alone. It removes the origins too; then add those that stay.",
    )
  return { ...call, flags: { ...call.flags, allowOrigin: [...(allowOrigin ?? []), ...paths.map(formPostAt)] } }
}

async function addImports(call: AgentCall<ImportFlags>): Promise<void> {
  const { flags, args, client, context } = call
  const given = flags.for ?? flags.host ?? flags.listen ?? flags.allowOrigin
  if ((given ?? flags.allPeers ?? flags.dryRun) === undefined) return listImports(call)
  const targets = readImportTargets(namedServices(args))
  const ofPeers = targets.filter(each => each.peer !== '*')
  const peers = ofPeers.map(each => each.peer)
  const known = new KnownNames(client)
  if (flags.allPeers && !given && targets.length > 0 && ofPeers.length === targets.length) {
    await storeImports(call, 'There is no such exception')
    return printNotes(context, await known.peeringNotes(peers))
  }
  if (flags.allPeers && (flags.host ?? flags.listen) !== undefined)
    throw new UserError('A host name or a port leads to one peer. Leave out --all-peers, and name that peer: SERVICE@PEER')
  if (flags.allPeers && (!given || targets.length === 0 || ofPeers.length > 0))
    throw new UserError(
      "Write it as: isthmus import 'SERVICE@*' --for CALLER --all-peers, where the caller of this host's programs is host. To undo unimport for one peer: isthmus import SERVICE@PEER --all-peers",
    )
  if (args.length === 0 || !given || flags.for?.length === 0 || flags.host?.length === 0)
    throw new UserError(
      'Write it as: isthmus import SERVICE@PEER... --for SERVICE [--host HOST], or: isthmus import SERVICE@PEER --listen PORT',
    )
  const ifUnchanged = flags.for || flags.host ? 'Already imported' : 'Nothing was changed'
  const isEnforced = flags.listen === undefined ? await storeImports(call, ifUnchanged) : await openPort(call, targets)
  printNotes(context, [...(await known.serviceNotes(flags.for ?? [], { onlyTypos: true })), ...(await known.peeringNotes(peers))])
  for (const { peer, services } of ofPeers) printNotes(context, await unsharedNotes(client, peer, services))
  if (!flags.dryRun && (flags.for ?? flags.host ?? flags.listen)) await reportNames(call, targets)
  if (flags.allowOrigin?.length !== 0 || flags.dryRun) return
  await demandNoOrigins(call, targets)
  if (!isEnforced) throw new UserError(unconfirmedText)
}

/** Returns false if a proxy has not confirmed the change. */
async function storeImports(call: AgentCall<ImportFlags>, ifUnchanged: string): Promise<boolean> {
  const { flags } = call
  const result = await requestImports(call, 'PUT', { AllowedOrigins: flags.allowOrigin, AllPeers: flags.allPeers })
  printImportResult(call, result, `${ifUnchanged}. To see the imports: isthmus import${call.sameAgent}`)
  return result.Access?.IsEnforced !== false
}
