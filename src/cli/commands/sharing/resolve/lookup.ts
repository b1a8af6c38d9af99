/**
 * Looks services up for `isthmus resolve` and `isthmus load`. Ports come from the registrations of this host's agent, so they are never
 * those of another host, and need no server.
 */
import type { AgentClient } from '../../../../api-client/client.ts'
import { AnswerError, doing } from '../../../../api-client/errors.ts'
import { coversAddress } from '../../../../lib/dial/listeners.ts'
import { ipv4Loopback } from '../../../../lib/dial/loopback.ts'
import type { HostPort } from '../../../../lib/net/address.ts'
import { isOwnAddress } from '../../../../lib/net/own-addresses.ts'
import { shellWord } from '../../../../lib/text/shell-word.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { twinAddress } from '../../../../mesh/catalog/managed-service.ts'
import { hostService } from '../../../../mesh/catalog/single-host.ts'
import { otherPartition, partitionOf } from '../../../../mesh/names/partition-name.ts'
import { isSameName, nameKey, shown } from '../../../../mesh/names/service-name.ts'
import type { UpstreamName } from '../../../../mesh/snapshot/snapshot.ts'
import { resolvePath, type ResolvedName } from '../../../../wire/sharing/resolved-name.ts'
import type { Wire } from '../../../../lib/wire-form.ts'
import type { Upstream } from '../../../../mesh/catalog/service.ts'
import type { AgentService } from '../../../../wire/api/agent.ts'
import type { AgentCall } from '../../../command.ts'
import { servesAppsAndPorts } from '../../../host-operation.ts'
import { hostOfClient } from '../../up/host.ts'
import { awaitNames } from '../../up/names/import-names.ts'

/** A port of this host that leads to a service. `host` is the address to dial, and never a wildcard address. */
export interface LocalPort extends HostPort {
  target: UpstreamName
  /** The service whose identity the calls through this port have. */
  caller: string
  /** The addresses that the port is bound to. */
  bound: string[]
}

/** Lists the ports of `import --listen` first, because they are meant for every program of the host, and then other sidecars' upstreams. */
export async function readLocalPorts(client: AgentClient): Promise<LocalPort[]> {
  const listing = client.json('GET', '/v1/agent/services')
  const ports = Object.values(await doing('reading the ports of this host', listing)).flatMap(service =>
    (service.Proxy?.Upstreams ?? [])
      .filter(each => each.LocalBindPort && each.DestinationType !== 'prepared_query')
      .map(each => localPort(each, service)),
  )
  return [...ports.filter(each => each.caller === hostService), ...ports.filter(each => each.caller !== hostService)]
}

function localPort(upstream: Wire<typeof Upstream>, { Proxy, Partition }: AgentService): LocalPort {
  const address = upstream.LocalBindAddress || ipv4Loopback
  const partition = otherPartition(upstream.DestinationPartition, partitionOf(Partition))
  return {
    host: address === '0.0.0.0' || address === '::' ? ipv4Loopback : address,
    port: upstream.LocalBindPort!,
    target: { service: nameKey(upstream.DestinationName), peer: upstream.DestinationPeer ?? '', partition },
    caller: Proxy?.DestinationServiceName ?? '',
    bound: [address, twinAddress({ localBindAddress: address, config: upstream.Config ?? {} }) ?? []].flat(),
  }
}

export function portTo(name: UpstreamName, ports: readonly LocalPort[]): LocalPort | undefined {
  return ports.find(({ target }) => isSameName(shown(target), shown(name)))
}

/** Finds the ports that a connection to this address may reach. An empty `host` stands for any address. */
export function portsAt({ host, port }: HostPort, ports: readonly LocalPort[]): LocalPort[] {
  const addresses = host === 'localhost' ? [ipv4Loopback, '::1'] : [host]
  const isReached = (bound: string) => addresses.some(each => coversAddress(bound, each) && isOwnAddress(each))
  return ports.filter(each => each.port === port && (host === '' || each.bound.some(isReached)))
}

/** Asks a server for the service behind a mesh name, an imported host name or a virtual address. Undefined if the host is none of these. */
export async function describeHost(client: AgentClient, host: string): Promise<ResolvedName | undefined> {
  try {
    return await client.json('GET', resolvePath, { query: { host } })
  } catch (error) {
    if (!(error instanceof AnswerError) || error.status !== 404) throw error
    if (error.body !== undefined) return undefined
    throw new UserError('This lookup needs a server of this release. Upgrade it; on a host of "isthmus up", repeat that command.')
  }
}

/** Returns the service that a connection to this port of a host reaches. Throws if the host lists ports, but not this one. */
export function nameAtPort(found: ResolvedName, port: number): UpstreamName {
  if (!found.Ports) return nameOf(found)
  const listed = found.Ports.find(each => each.Port === port)
  if (listed) return nameOf(listed)
  throw new UserError([`${found.Name} refuses calls to port ${port}. It has these ports:`, ...portLines(found)].join('\n  '))
}

export function portLines({ Name, Ports = [] }: Pick<ResolvedName, 'Name' | 'Ports'>): string[] {
  return Ports.map(each => `${Name}:${each.Port} ${shown(nameOf(each))}`)
}

export function nameOf({ Service, Peer, Partition }: Pick<ResolvedName, 'Service' | 'Peer' | 'Partition'>): UpstreamName {
  return { service: Service, peer: Peer, partition: Partition }
}

/** Throws if the cluster does not know the service. */
export function demandKnown(found: ResolvedName, { sameAgent }: AgentCall): void {
  if (found.Problem === undefined) return
  const next = found.Peer === '' ? 'the services: isthmus catalog services' : "your partners' services: isthmus import"
  throw new UserError(`Cannot find ${shown(nameOf(found))}: ${found.Problem}. To list ${next}${sameAgent}`)
}

/** Returns the name at which the programs of a host with `up --dns` can call a peer's service, at any port. */
export async function callableName(call: AgentCall, { service, peer }: UpstreamName): Promise<string | undefined> {
  return (await awaitNames(call, [{ peer, services: [service] }]))[0]
}

/** Says that a service has no address on this host, and names the command that gives it one. Undefined if this host has no such command. */
export async function importAdvice(name: UpstreamName, { client, context, sameAgent }: AgentCall): Promise<string | undefined> {
  if (name.peer === '' || !(await servesAppsAndPorts(client))) return undefined
  const command = `isthmus import ${shellWord(shown(name))}`
  return hostOfClient(client, context)?.settings.dns?.isHostWide
    ? `${shown(name)} is not shared with this host, or not imported for it. To import it: ${command} --for ${hostService}${sameAgent}`
    : `${shown(name)} has no port on this host. To open one: ${command} --listen auto${sameAgent}`
}
