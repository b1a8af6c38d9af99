/** Gives `import`, `resolve` and `load` the names of a host with `up --dns`. */
import { messageOf } from '../../../../lib/errors.ts'
import { visible } from '../../../../lib/text/escaped-text.ts'
import { listed } from '../../../../lib/text/listed.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { hostService } from '../../../../mesh/catalog/single-host.ts'
import { coversService, splitHost } from '../../../../mesh/names/imported-hosts.ts'
import type { ImportTarget } from '../../../../mesh/sharing/import-items.ts'
import { hostWideNames, isShared } from '../../../../wire/sharing/imports.ts'
import type { StatusProblem } from '../../../../wire/views/status.ts'
import { type AgentCall, say } from '../../../command.ts'
import { printNotes } from '../../../known-names.ts'
import { poll } from '../../../poll.ts'
import type { ImportFlags } from '../../sharing/import-requests.ts'
import { readImports } from '../../sharing/import-list.ts'
import { hostOfClient } from '../host.ts'
import { nameProblems } from './name-problems.ts'

const waitMs = 5000

/**
 * Returns the names of the services in `targets` that are shared, and imported for this host's programs, each mesh name before its imported hosts. It
 * waits until they work, because a program that looked one up earlier would get its public address, and throws if they do not.
 */
export async function awaitNames({ client, context }: AgentCall, targets: readonly ImportTarget[]): Promise<string[]> {
  const host = hostOfClient(client, context)
  if (!host?.settings.dns?.isHostWide) return []
  const isNamed = (service: string, peer: string) =>
    targets.some(target => [peer, '*'].includes(target.peer) && target.services.some(each => coversService(each, service)))
  const rows = (await readImports(client)).filter(row => isNamed(row.Service, row.Peer) && hostWideNames(row).length > 0)
  if (rows.length === 0) return []
  let problems: StatusProblem[] = []
  if (await poll(async () => (problems = await nameProblems(host, rows, 'isthmus up')).length === 0, waitMs))
    return [...new Set(rows.filter(isShared).flatMap(hostWideNames))]
  throw new UserError(problems.flatMap(each => [each.Text, each.Advice]).join('\n'))
}

/** Prints the names of new imports. With a port, names that do not work are only a warning. */
export async function reportNames(call: AgentCall<ImportFlags>, targets: readonly ImportTarget[]): Promise<void> {
  const { flags, client, context } = call
  const hasPort = flags.listen !== undefined
  const host = hostOfClient(client, context)
  if (flags.host && (hasPort || flags.for?.includes(hostService)) && host && !host.settings.dns?.isHostWide)
    printNotes(context, [`this host's programs resolve ${listed(flags.host, 5)} outside the mesh, until you run as root: isthmus up --dns`])
  const names = await awaitNames(call, targets).catch((error: unknown) => {
    if (!hasPort) throw new UserError(`The import is stored, but cannot be called by name. ${messageOf(error)}`, 1, { cause: error })
    printNotes(context, [messageOf(error)])
    return []
  })
  // The line of a port stays the last, for scripts that read it.
  if (hasPort || flags.format === 'json') return
  const { true: atAnyPort, false: atOnePort } = Object.groupBy(names, each => `${splitHost(each).port === undefined}`)
  if (atAnyPort) say(context, visible(`Programs of this host can call, at any port: ${listed(atAnyPort, 5)}`))
  if (atOnePort) say(context, visible(`They can also call: ${listed(atOnePort, 5)}`))
}
