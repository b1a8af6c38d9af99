/** Opens and closes the local ports of `isthmus import --listen`. The agent does the work (agent/apps/README.md). */
import { AnswerError, doing } from '../../api-client/errors.ts'
import { type PortResult, portsPath } from '../../wire/apps.ts'
import { printAccess } from '../access-report.ts'
import { type AgentCall, checkFormat, say } from '../command.ts'
import { hostOperation } from '../host-operation.ts'
import { printNotes } from '../known-names.ts'
import type { ImportFlags, Targets } from './import-entries.ts'

/** Returns false if a proxy has not confirmed the change. */
export async function openPort(call: AgentCall<ImportFlags>, targets: Targets): Promise<boolean> {
  const { flags, context } = call
  const format = checkFormat(flags.format)
  const result = await hostOperation<PortResult>(call, '--listen', 'PUT', portsPath, {
    Service: [...targets.values()].join(),
    Peer: [...targets.keys()].join(),
    Listen: flags.listen,
    Callers: flags.for,
    Hosts: flags.host,
    AllowedOrigins: flags.allowOrigin,
    DryRun: flags.dryRun,
  })
  const { Diff, Port, URL, Warnings, Access } = result
  const addresses = [...(URL ? [`For a browser: ${URL}`] : []), Port]
  const lines = flags.dryRun ? [...Diff, 'Dry run: nothing was changed.'] : [...Diff.filter(line => line !== `+ ${Port}`), ...addresses]
  say(context, format === 'json' ? JSON.stringify(result) : lines.join('\n'))
  printNotes(context, Warnings)
  if (Access) printAccess(call, [Access])
  return Access?.IsEnforced !== false
}

/** Returns the services of a peer that have a port. A server of an earlier release, or a token that may only read, finds none. */
export async function servicesWithPorts({ client }: AgentCall, Peer: string): Promise<string[]> {
  try {
    return (await client.json<PortResult>('DELETE', portsPath, { body: { Peer, DryRun: true } })).Closed ?? []
  } catch (error) {
    if (error instanceof AnswerError && error.status < 500) return []
    throw error
  }
}

export function closePortsOf({ client, flags }: AgentCall<ImportFlags>, Peer: string, Services: string[]): Promise<PortResult> {
  return doing(
    `closing the ports to ${Peer}`,
    client.json<PortResult>('DELETE', portsPath, { body: { Peer, Services, DryRun: flags.dryRun } }),
  )
}
