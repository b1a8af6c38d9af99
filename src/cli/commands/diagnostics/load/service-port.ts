/** Finds the local port through which `isthmus load` calls a service, or opens one with a client-only sidecar. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import type { Command } from 'commander'
import { ipv4Loopback } from '../../../../lib/dial/loopback.ts'
import { messageOf } from '../../../../lib/errors.ts'
import { hostPort, type HostPort } from '../../../../lib/net/address.ts'
import { visible } from '../../../../lib/text/escaped-text.ts'
import { shellWord } from '../../../../lib/text/shell-word.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { hostService } from '../../../../mesh/catalog/single-host.ts'
import { nameKey, shown } from '../../../../mesh/names/service-name.ts'
import { hostOf } from '../../../../mesh/plan/mesh-names.ts'
import { names } from '../../../../mesh/snapshot/resource-names.ts'
import type { UpstreamName } from '../../../../mesh/snapshot/snapshot.ts'
import type { AgentCall } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import { isAgentHere } from '../../../host-operation.ts'
import { connectionHeading } from '../../../http-flags.ts'
import { printNotes } from '../../../known-names.ts'
import { callableName, demandKnown, describeHost, importAdvice, portTo, readLocalPorts } from '../../sharing/resolve/lookup.ts'

export interface ServicePort extends HostPort {
  /** The protocol of the service. Empty if it is not known yet. */
  protocol: string
  close(): Promise<void>
}

/** `path` is only used in advice. The caller must close the port. */
export async function openServicePort(
  name: UpstreamName,
  path: string,
  call: AgentCall<{ as?: string }>,
  command: Command,
): Promise<ServicePort> {
  const { client, flags, context, sameAgent } = call
  const ports = isAgentHere(client) ? await readLocalPorts(client) : []
  const port = portTo(name, flags.as === undefined ? ports : ports.filter(each => each.caller === flags.as))
  const service = await describeHost(client, hostOf(name)).catch((error: unknown) => {
    if (port === undefined) throw error
    const url = shellWord(`http://${hostPort(port.host, port.port)}${path}`)
    throw new UserError(`Cannot check that ${shown(name)} speaks HTTP: ${messageOf(error)}\nIf it does, run: isthmus load ${url}`)
  })
  if (service) demandKnown(service, call)
  if (service?.Protocol === 'tcp')
    throw new UserError(
      `${shown(name)} is a tcp service, and this command sends only HTTP and gRPC. Use a load generator for its protocol, such as pgbench, at the address of: isthmus resolve ${shellWord(shown(name))}${sameAgent}`,
    )
  const protocol = service?.Protocol ?? ''
  if (port) {
    if (flags.as === undefined && port.caller !== hostService) printNotes(context, [`calling as ${visible(port.caller)}, through its port`])
    return { host: port.host, port: port.port, protocol, close: () => Promise.resolve() }
  }
  if (flags.as !== undefined) return { protocol, ...(await startSidecar(name, [`--as=${flags.as}`, ...connectionFlags(command)], context)) }
  const host = await callableName(call, name)
  if (host) return { host, port: 80, protocol, close: () => Promise.resolve() }
  const absence = (await importAdvice(name, call)) ?? `${shown(name)} has no port on this host.`
  throw new UserError(`${absence}\nTo call without a port, add --as CALLER, with a local service that may call it.`)
}

function connectionFlags(command: Command): string[] {
  return command.options
    .filter(option => option.helpGroupHeading === connectionHeading)
    .flatMap(option => {
      const value = command.getOptionValue(option.attributeName()) as string | true | undefined
      return value === undefined ? [] : value === true ? option.long! : `${option.long}=${value}`
    })
}

/**
 * Starts `isthmus run` with a program that prints the upstream's port, and exits when its input closes. The sidecar therefore also ends if
 * this process is killed. It has a process of its own, because the generator would otherwise wait for it, and distort the latency.
 */
async function startSidecar(name: UpstreamName, flags: string[], context: CliContext): Promise<Omit<ServicePort, 'protocol'>> {
  const { portVariable } = await import('../../../process/child-environment.ts')
  const variable = portVariable(nameKey(names.of(name)))
  const holder = [process.execPath, '-e', `console.log(process.env[${JSON.stringify(variable)}]); process.stdin.resume()`]
  const args = [process.argv[1]!, 'run', ...flags, `--upstream=${shown(name)}`, '--', ...holder]
  // The sidecar is detached from the terminal, so that it still serves the open requests after Ctrl-C.
  const child = spawn(process.execPath, args, { env: context.env, detached: true })
  child.stderr.setEncoding('utf8').on('data', (text: string) => context.stderr.write(text))
  const closed = once(child, 'close')
  const [output] = await Promise.race([once(child.stdout, 'data'), closed.then(() => [])])
  if (output === undefined) throw new UserError('No request was sent, because the sidecar did not start.')
  return {
    host: ipv4Loopback,
    port: Number(String(output)),
    async close() {
      child.stdin.destroy()
      await closed
    },
  }
}
