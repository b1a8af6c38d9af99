/** Opens the local ports of `isthmus import --listen`. The agent does the work (agent/operations/apps/README.md). */
import { diffLine } from '../../../mesh/sharing/differences.ts'
import type { ImportTarget } from '../../../mesh/sharing/import-items.ts'
import { portsPath } from '../../../wire/sharing/apps.ts'
import { printAccess } from '../../access-report.ts'
import { type AgentCall, checkFormat, say } from '../../command.ts'
import { hostOperation } from '../../host-operation.ts'
import { printNotes } from '../../known-names.ts'
import type { ImportFlags } from './import-requests.ts'

/** Returns false if a proxy has not confirmed the change. */
export async function openPort(call: AgentCall<ImportFlags>, targets: readonly ImportTarget[]): Promise<boolean> {
  const { flags, context } = call
  const format = checkFormat(flags.format)
  const result = await hostOperation(call, '--listen', 'PUT', portsPath, {
    Service: targets.flatMap(each => each.services).join(),
    Peer: targets.map(each => each.peer).join(),
    Listen: flags.listen,
    Callers: flags.for,
    Hosts: flags.host,
    AllowedOrigins: flags.allowOrigin,
    DryRun: flags.dryRun,
  })
  const { Diff, Changes, Port, URL, Warnings, Access } = result
  const addresses = URL ? [`For a browser: ${URL}`, `For programs: ${Port}`] : [Port]
  // The last line names the new port, so the differences leave it out.
  const others = Changes?.filter(each => each.Kind !== 'port' || each.Action === 'remove' || each.Origin).map(diffLine) ?? Diff
  const lines = flags.dryRun ? [...Diff, 'Dry run: nothing was changed.'] : [...others, ...addresses]
  say(context, format === 'json' ? JSON.stringify(result) : lines.join('\n'))
  printNotes(context, Warnings)
  if (Access) printAccess(call, [Access])
  return Access?.IsEnforced !== false
}
