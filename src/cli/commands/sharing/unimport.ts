/** `isthmus unimport`: withdraws imports, and fails if the named calls may still pass. */
import { UserError } from '../../../lib/user-error.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { readImportTargets } from '../../../mesh/sharing/import-items.ts'
import type { AgentCall } from '../../command.ts'
import { KnownNames, printNotes } from '../../known-names.ts'
import { type ImportFlags, namedServices, printImportResult, requestImports, unconfirmedText } from './import-requests.ts'

export async function unimport(call: AgentCall<ImportFlags>): Promise<void> {
  const { flags, args, client } = call
  // Reject an empty flag value, as from an unset shell variable, because it would remove more than was meant.
  if (args.length > 0 === (flags.peer !== undefined) || [flags.for, flags.host, flags.peer].some(each => each?.length === 0))
    throw new UserError('Write it as: isthmus unimport SERVICE@PEER... [--for SERVICE] [--host HOST], or: isthmus unimport --peer PEER')
  const targets = flags.peer?.map(peer => ({ peer: nameKey(peer), services: [] })) ?? readImportTargets(namedServices(args))
  const result = await requestImports(call, 'DELETE', { Peers: flags.peer })
  const ifUnchanged =
    flags.peer && !flags.for ? 'Nothing is imported from that peer, so no local service may call it.' : 'Already withdrawn.'
  printImportResult(call, result, ifUnchanged)
  printNotes(call.context, await new KnownNames(client).peeringNotes(targets.map(each => each.peer).filter(each => each !== '*')))
  if (result.Access?.IsEnforced === false) throw new UserError(unconfirmedText)
  const open = new Set(result.StillAllowed?.map(({ Caller, Service, Peer }) => `${Caller} call ${Service}@${Peer}`))
  if (open.size > 0)
    throw new UserError(
      `A wider import still lets ${[...open].join(', and ')}. Replace it with narrower ones; "isthmus import" lists them.`,
    )
}
