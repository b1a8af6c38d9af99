/** `isthmus resolve`: prints this host's address for a peer's service, or the service that a port, an address or a name leads to. */
import { isIP } from 'node:net'
import type { Command } from 'commander'
import type { AgentClient } from '../../../../api-client/client.ts'
import { hostOfUrl, hostPort, isLoopbackHost, splitHostPort, type HostPort } from '../../../../lib/net/address.ts'
import { visible } from '../../../../lib/text/escaped-text.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { portOfUrl } from '../../../../mesh/catalog/app-url.ts'
import { hostService } from '../../../../mesh/catalog/single-host.ts'
import { siteUrl } from '../../../../mesh/names/partner-sites.ts'
import { nameKey, shown } from '../../../../mesh/names/service-name.ts'
import { hostOf, parseMeshName } from '../../../../mesh/plan/mesh-names.ts'
import { isVirtualAddress } from '../../../../mesh/plan/virtual-address.ts'
import type { UpstreamName } from '../../../../mesh/snapshot/snapshot.ts'
import type { ResolvedName } from '../../../../wire/sharing/resolved-name.ts'
import { agentCommand, checkFormat, say, withFormat, type AgentCall } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import { demandOwnAgent, runWithPort } from '../../../host-operation.ts'
import { printNotes } from '../../../known-names.ts'
import {
  callableName,
  demandKnown,
  describeHost,
  importAdvice,
  nameAtPort,
  nameOf,
  portLines,
  portsAt,
  portTo,
  readLocalPorts,
  type LocalPort,
} from './lookup.ts'

const usage = 'Write SERVICE@PEER, a port, a virtual address or a host name; "isthmus status" lists them'

interface Answer {
  name: UpstreamName
  port: LocalPort | undefined
  /** The line that the text format prints; for a name with ports, one line for each. */
  text: string | string[]
  /** Set if the answer needed the server's description of the service. */
  details?: ResolvedName
  /** The service's name, on a host with `up --dns`. */
  host?: string
}

export function registerResolve(program: Command, context: CliContext): void {
  const summary = "Print this host's address for a peer's service, or the service behind an address"
  withFormat(agentCommand(program, 'resolve', summary, context, print)).argument(
    '<target>',
    'SERVICE@PEER; or a port, ADDRESS:PORT, a virtual address, a mesh name, an imported host name or a URL',
  )
}

async function print(call: AgentCall<{ format: string }>): Promise<void> {
  const { client, flags, args, context } = call
  const format = checkFormat(flags.format)
  demandOwnAgent(client, 'isthmus resolve')
  const { name, port, host = '', text, details } = await answer(nameKey(args[0]!), call)
  if (format === 'pretty') {
    say(context, [text].flat().map(visible).join('\n'))
    if (port && port.caller !== hostService && !details && !host)
      printNotes(context, [`this port makes its calls as ${visible(port.caller)}`])
    return
  }
  const service = details ?? (await describeHost(client, hostOf(name)))
  const URL = port && siteUrl({ ...name, protocol: service?.Protocol }, { address: port.host, port: port.port })
  const Caller = port?.caller ?? (host && hostService)
  say(context, JSON.stringify({ ...service, Address: port?.host ?? host, Port: port?.port ?? 0, Caller, URL }))
}

async function answer(target: string, call: AgentCall): Promise<Answer> {
  const { client } = call
  const ports = await readLocalPorts(client)
  const [, service, peer] = /^([^@/\s]+)@([^@/.\s]+)$/.exec(target) ?? []
  if (service && peer) return addressOf({ service, peer }, ports, call)
  const at = parseAddress(target)
  const isOfHost = at.host === '' || isLoopbackHost(at.host) || (isIP(at.host) !== 0 && !isVirtualAddress(at.host))
  return isOfHost ? serviceAt(at, ports, client) : serviceNamed(at, ports, call)
}

/** The host is empty for a bare port, and the port is 0 for a bare host. */
function parseAddress(target: string): HostPort {
  if (/^[a-z][a-z\d+]*:\/\//.test(target) && URL.canParse(target)) return { host: hostOfUrl(target), port: portOfUrl(target) ?? 0 }
  const found = splitHostPort(/^\d+$/.test(target) ? `:${target}` : target)
  if (found) return found
  if (/^\d*$|[^\w.-]/.test(target)) throw new UserError(`${JSON.stringify(target)} cannot be resolved. ${usage}`)
  return { host: target, port: 0 }
}

async function addressOf(name: UpstreamName, ports: readonly LocalPort[], call: AgentCall): Promise<Answer> {
  const { client } = call
  const port = portTo(name, ports)
  // The name comes first, so that opening a port does not change what scripts get. A port also works without the names.
  const host = await callableName(call, name).catch((error: unknown) => (port ? undefined : Promise.reject(error)))
  if (host) return { name, port, host, text: host }
  if (port) return { name, port, text: hostPort(port.host, port.port) }
  const wasFiltered = client.wasFiltered
  const details = await describeHost(client, hostOf(name))
  if (details) demandKnown(details, call)
  const advice =
    (await importAdvice(name, call)) ??
    `${shown(name)} has no registered port on this host. To give a program one, as a local service that may call it: ${runWithPort('CALLER', shown(name), 'PORT', call.sameAgent)}`
  throw new UserError(advice + hiddenPortsText(wasFiltered))
}

function serviceAt(at: HostPort, ports: readonly LocalPort[], client: AgentClient): Answer {
  if (at.port === 0) throw new UserError(`${at.host} is not a virtual address, so it needs a port. ${usage}`)
  const found = portsAt(at, ports)
  const [port] = found
  const asked = at.host === '' ? `Port ${at.port}` : hostPort(at.host, at.port)
  if (port === undefined)
    throw new UserError(
      `${asked} leads to no service on this host. To list the ports: isthmus status${hiddenPortsText(client.wasFiltered)}`,
    )
  if (found.some(each => shown(each.target) !== shown(port.target))) {
    const commands = found.map(each => `\n  isthmus resolve ${hostPort(each.host, each.port)}`)
    throw new UserError(`${asked} leads to several services. Name its address:${commands.join('')}`)
  }
  return { name: port.target, port, text: shown(port.target) }
}

async function serviceNamed(at: HostPort, ports: readonly LocalPort[], call: AgentCall): Promise<Answer> {
  const { host } = at
  const found = await describeHost(call.client, host)
  if (found === undefined) throw new UserError(`${host} is neither a name nor a virtual address of a service. ${usage}`)
  if (found.Ports && at.port === 0) return { name: nameOf(found), port: undefined, text: portLines(found), details: found }
  const details = found.Ports ? (await describeHost(call.client, hostOf(nameAtPort(found, at.port))))! : found
  const name = nameOf(details)
  const port = portTo(name, ports)
  // Anyone can make up a mesh name, whereas an imported host or a port stays assigned while the peer does not share the service.
  if (port === undefined && parseMeshName(host) !== undefined) demandKnown(details, call)
  return { name, port, text: shown(name), details }
}

function hiddenPortsText(wasFiltered: boolean): string {
  return wasFiltered ? '\nThe token may not read all sidecars of this host, so their ports are hidden.' : ''
}
