/** Turns the target of `isthmus load` into the URL to which the requests are sent. */
import type { Command } from 'commander'
import { hostOfUrl, hostPort, isLoopbackHost, type HostPort } from '../../../../lib/net/address.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { hostOf, parseMeshName } from '../../../../mesh/plan/mesh-names.ts'
import { isVirtualAddress } from '../../../../mesh/plan/virtual-address.ts'
import type { UpstreamName } from '../../../../mesh/snapshot/snapshot.ts'
import type { AgentCall } from '../../../command.ts'
import { connectError } from '../../../poll.ts'
import { callableName, describeHost, nameAtPort } from '../../sharing/resolve/lookup.ts'
import type { Flags } from './flags.ts'
import { openServicePort } from './service-port.ts'

export interface Destination {
  url: URL
  /** The target's URL as it was given, if the requests go to another address. It supplies the Host header. */
  given?: URL
  /** The protocol of the service. Empty if it is not known. */
  protocol: string
  close(): Promise<void>
}

/** The caller must close the destination. */
export async function openDestination(call: AgentCall<Flags>, command: Command): Promise<Destination> {
  const { flags, args } = call
  if ((args[0] === undefined) === (flags.url === undefined))
    throw new UserError('Name one target: isthmus load SERVICE@PEER[/PATH], or: isthmus load http://HOST:PORT/PATH')
  const [, service, peer = '', path = ''] = /^([^@/?:\s]+)(?:@([^@/?:.\s]+))?([/?].*)?$/.exec(args[0] ?? '') ?? []
  if (service !== undefined) return openService((peer === '' && parseMeshName(service)) || { service, peer }, path, call, command)
  const url = parseUrl(flags.url ?? args[0]!)
  const host = hostOfUrl(url)
  const direct = { url, protocol: '', close: () => Promise.resolve() }
  if (flags.as === undefined && !parseMeshName(host) && !isVirtualAddress(host)) return direct
  try {
    const name = await serviceAt({ host, port: Number(url.port || 80) }, call)
    // With `up --dns`, the URL works as it is, and must have the identity that curl would get.
    if (flags.as === undefined && (await callableName(call, name)))
      return { ...direct, protocol: (await describeHost(call.client, hostOf(name)))?.Protocol ?? '' }
    return { ...(await openService(name, url.pathname + url.search, call, command)), given: url }
  } catch (error) {
    // Behind a transparent proxy, the URL also works without access to an agent.
    if (flags.as === undefined && (await connectError({ host, port: Number(url.port || 80) })) === undefined) return direct
    throw error
  }
}

async function serviceAt({ host, port }: HostPort, { client }: AgentCall): Promise<UpstreamName> {
  const name = parseMeshName(host)
  // Only the plain names of this partition can list ports.
  if (name?.peer) return name
  const found = isLoopbackHost(host) ? undefined : await describeHost(client, host)
  if (found) return nameAtPort(found, port)
  throw new UserError(
    isVirtualAddress(host)
      ? `${host} is not the virtual address of a service. Write SERVICE@PEER; "isthmus status" lists them`
      : `--as needs SERVICE@PEER as the target, or a URL with the name of a service; ${host} is none`,
  )
}

async function openService(name: UpstreamName, path: string, call: AgentCall<Flags>, command: Command): Promise<Destination> {
  const port = await openServicePort(name, path, call, command)
  return { url: new URL(`http://${hostPort(port.host, port.port)}${path}`), protocol: port.protocol, close: () => port.close() }
}

function parseUrl(text: string): URL {
  if (/^https:/i.test(text)) throw new UserError(`${text}: the ports of the mesh speak plain HTTP, and add TLS themselves; write http://`)
  if (!/^http:/i.test(text) || !URL.canParse(text))
    throw new UserError(`${text} is not a URL; write SERVICE@PEER, or for example http://127.0.0.1:9191/`)
  return new URL(text)
}
