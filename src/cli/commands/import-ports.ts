/** Opens and closes the local ports of `isthmus import --listen`. Each is an upstream of the service `host`. */
import { isIP } from 'node:net'
import { InvalidArgumentError } from 'commander'
import { apiPath } from '../../api-client/api-path.ts'
import { ipv4Loopback } from '../../lib/dial/loopback.ts'
import { hostPort, isLoopbackHost, type HostPort } from '../../lib/net/address.ts'
import { visible } from '../../lib/text/escaped-text.ts'
import { UserError } from '../../lib/user-error.ts'
import { importCommand } from '../../mesh/authorization/imports.ts'
import { holdPortKey, hostService } from '../../mesh/catalog/single-host.ts'
import { isSameName, nameKey } from '../../mesh/names/service-name.ts'
import { checkListenable, parseHostPort } from '../address.ts'
import { parsePort, say, type AgentCall } from '../command.ts'
import { isMissing, printNotes } from '../known-names.ts'
import { demandLocalAgent, ManagedService, type UpstreamView } from '../managed-service.ts'
import { connectError, poll } from '../poll.ts'
import { readImports } from './import-list.ts'
import { listeningAddresses } from '../../lib/dial/listeners.ts'
import { isSameAddress } from '../../lib/net/own-addresses.ts'

type PortCall = AgentCall<{ dryRun?: boolean; format: string }>

export function parseListen(text: string): HostPort {
  const { host, port } = text.includes(':')
    ? parseHostPort(text.replace(/^localhost:/, `${ipv4Loopback}:`))
    : { host: ipv4Loopback, port: text }
  if (isIP(host) === 0) throw new InvalidArgumentError('write a port, or an IP address and a port, such as 0.0.0.0:8080.')
  return { host, port: parsePort(String(port)) }
}

/** Throws if other services may call the peer now, because the first import from a peer refuses every call that it does not list. */
export async function refuseCuttingOff({ client }: AgentCall, peer: string): Promise<void> {
  if (!(await isMissing(client, apiPath`/v1/config/imported-services/${peer}`))) return
  const commands = (await readImports(client))
    .filter(
      row => row.Peer === peer && row.Caller !== hostService && row.Consent !== 'refused' && ['active', 'unknown'].includes(row.Share),
    )
    .map(row => `  ${visible(importCommand(row.Caller, { service: row.Service, peer }))}\n`)
  if (commands.length > 0)
    throw new UserError(
      `Nothing was changed: other services may call ${peer} now, and the first import would cut them off. To keep their calls, first run:\n${commands.join('')}If only this port is to call ${peer}, add: --for ${hostService}`,
    )
}

/** Opens the port, or moves the service's present one, and then calls `allow`. If either fails, the former state is restored. */
export async function withPort<T>(call: PortCall, service: string, peer: string, at: HostPort, allow: () => Promise<T>): Promise<T> {
  const { client, flags, context } = call
  demandLocalAgent(client, '--listen')
  const host = new ManagedService(client, hostService)
  if (await host.isTaken())
    throw new UserError(`--listen needs the service name ${hostService}, but another service has it. Rename that one.`)
  const isTarget = (each: UpstreamView) => isSameName(each.DestinationName, service) && each.DestinationPeer === peer
  const read = () => readPorts(client)
  const before = await read()
  const holder = before.find(each => each.LocalBindPort === at.port && (isTarget(each) || each.LocalBindAddress === at.host))
  if (holder && !isTarget(holder)) throw new UserError(`${portLine(holder)} already. Choose another port for --listen.`)
  await checkListenable(holder ? { ...at, port: 0 } : at, '--listen')
  if (flags.dryRun) return allow()
  const upstream = {
    DestinationName: nameKey(service),
    DestinationPeer: peer,
    LocalBindAddress: at.host,
    LocalBindPort: at.port,
    Config: { [holdPortKey]: true },
  }
  const put = async (own: UpstreamView[]) => host.write({ Upstreams: [...(await read()).filter(each => !isTarget(each)), ...own] })
  try {
    await host.awaitSidecar(async () => {
      // Registrations have no check-and-set, so the port is added again if a concurrent command has overwritten it.
      if ((await read()).some(each => portLine(each) === portLine(upstream))) return isOpen(upstream)
      await put([upstream])
      return false
    })
    const result = await allow()
    const closed = before.filter(each => isTarget(each) && portLine(each) !== portLine(upstream))
    if (flags.format !== 'json') say(context, [...closed.map(each => `- ${portLine(each)}`), portLine(upstream)].join('\n'))
    if (!isLoopbackHost(at.host))
      printNotes(context, [
        `anyone who reaches ${hostPort(at.host, at.port)} can call ${service}@${peer} as this cluster, without credentials`,
      ])
    return result
  } catch (error) {
    await put(before.filter(isTarget)).catch(() => undefined)
    throw error
  }
}

export async function readPorts(client: AgentCall['client']): Promise<UpstreamView[]> {
  return (await new ManagedService(client, hostService).read())?.Upstreams ?? []
}

export async function closePorts({ client, flags, context }: PortCall, closing: readonly UpstreamView[]): Promise<void> {
  const Upstreams = (await readPorts(client)).filter(each => !closing.map(portLine).includes(portLine(each)))
  if (!flags.dryRun) await new ManagedService(client, hostService).write({ Upstreams })
  for (const each of closing) {
    if (!flags.dryRun && !(await poll(async () => !(await isOpen(each)))))
      throw new UserError(`The change is stored, but port ${each.LocalBindPort} is still open. To find the cause: isthmus check`)
    if (flags.format !== 'json') say(context, `- ${portLine(each)}`)
  }
}

/** Connects only where the system does not list its listeners, because a connection counts as a call. */
async function isOpen({ LocalBindAddress: host = ipv4Loopback, LocalBindPort: port }: UpstreamView): Promise<boolean> {
  if (process.platform === 'linux') return (await listeningAddresses(port)).some(each => isSameAddress(each, host))
  return (await connectError({ host, port })) === undefined
}

export function portLine({ LocalBindAddress = ipv4Loopback, LocalBindPort, DestinationName, DestinationPeer }: UpstreamView): string {
  return `${hostPort(LocalBindAddress, LocalBindPort)} leads to ${DestinationName}@${DestinationPeer}`
}
