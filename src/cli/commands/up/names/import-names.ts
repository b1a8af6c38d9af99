/** Gives `import`, `resolve` and `load` the names of a host with `up --dns`. */
import { messageOf } from '../../../../lib/errors.ts'
import { visible } from '../../../../lib/text/escaped-text.ts'
import { listed } from '../../../../lib/text/listed.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { coversService } from '../../../../mesh/names/imported-hosts.ts'
import { hostWideNames } from '../../../../wire/imports.ts'
import { type AgentCall, say } from '../../../command.ts'
import { printNotes } from '../../../known-names.ts'
import { poll } from '../../../poll.ts'
import { readImports } from '../../import-list.ts'
import { hostOfClient } from '../host.ts'
import { nameProblems } from './name-problems.ts'

/** The services by peer. */
type Targets = ReadonlyMap<string, readonly string[]>

const waitMs = 5000

/**
 * Returns the names of the services in `targets` that are imported for this host's programs, each mesh name before its imported hosts. It
 * waits until they work, because a program that looked one up earlier would get its public address, and throws if they do not.
 */
export async function awaitNames({ client, context }: AgentCall, targets: Targets): Promise<string[]> {
  const host = hostOfClient(client, context)
  if (!host?.settings.dns?.isHostWide) return []
  const isNamed = (service: string, peer: string) =>
    [...(targets.get(peer) ?? []), ...(targets.get('*') ?? [])].some(each => coversService(each, service))
  const rows = (await readImports(client)).filter(row => isNamed(row.Service, row.Peer) && hostWideNames(row).length > 0)
  if (rows.length === 0) return []
  let problems: Awaited<ReturnType<typeof nameProblems>> = []
  if (await poll(async () => (problems = await nameProblems(host, rows, 'isthmus up')).length === 0, waitMs))
    return [...new Set(rows.flatMap(hostWideNames))]
  throw new UserError(problems.flatMap(each => [each.Text, each.Advice]).join('\n'))
}

/** Prints the names of new imports. With `hasPort`, names that do not work are only a warning. */
export async function reportNames(call: AgentCall<{ format: string }>, targets: Targets, hasPort: boolean): Promise<void> {
  const names = await awaitNames(call, targets).catch((error: unknown) => {
    if (!hasPort) throw new UserError(`The import is stored, but cannot be called by name. ${messageOf(error)}`, 1, { cause: error })
    printNotes(call.context, [messageOf(error)])
    return []
  })
  // The line of a port stays the last, for scripts that read it.
  if (names.length > 0 && !hasPort && call.flags.format !== 'json')
    say(call.context, visible(`Programs of this host can call, at any port: ${listed(names, 5)}`))
}
