/** Declares the gateway flags of `connect envoy`, and registers the gateway that they describe. */
import { Option, type Command } from 'commander'
import { doing } from '../../../../api-client/errors.ts'
import { hostPort, splitHostPort, type HostPort } from '../../../../lib/net/address.ts'
import { parseDuration } from '../../../../lib/duration.ts'
import { encode } from '../../../../lib/shape.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { isAnyAddress } from '../../../../mesh/catalog/registration.ts'
import { ServiceDefinition } from '../../../../mesh/catalog/service.ts'
import type { AgentClient } from '../../../../api-client/client.ts'
import { gatewayDefinition, gatewayKinds } from '../gateway.ts'

type Kind = (typeof gatewayKinds)[number]

export interface EnvoyGatewayFlags {
  gateway?: Kind
  meshGateway?: boolean
  register?: boolean
  service?: string
  address?: string
  wanAddress?: string
  bindAddress?: string[]
  deregisterAfterCritical: string
  exposeServers?: boolean
}

/** The default port of a gateway, as in Consul. */
const usualPort = 8443

export function withGatewayFlags(command: Command): void {
  command
    .addOption(new Option('--gateway <kind>', 'run a gateway').choices(gatewayKinds))
    .option('--mesh-gateway', 'the same as --gateway mesh')
    .option('--register', 'register the gateway first; it stays registered')
    .option('--service <name>', 'name of the gateway; default: KIND-gateway')
    .option('--address <host:port>', `with --register: its address, or a template; default: that of the node, port ${usualPort}`)
    .option('--wan-address <host:port>', 'with --register: address for peers; default: --address')
    .option('--bind-address <name=host:port>', 'with --register: listen here instead; repeatable', (each, all?: string[]) => [
      ...(all ?? []),
      each,
    ])
    .option('--deregister-after-critical <duration>', 'with --register: deregister the gateway after it has been critical this long', '6h')
    .option('--expose-servers', 'unsupported: requires WAN federation')
}

export function gatewayKindOf({ gateway, meshGateway, exposeServers }: EnvoyGatewayFlags): Kind | undefined {
  if (exposeServers) throw new UserError('--expose-servers is for WAN federation; connect the clusters by a peering, and leave it out')
  if (meshGateway && gateway !== undefined && gateway !== 'mesh') throw new UserError('give either --mesh-gateway or --gateway')
  return meshGateway ? 'mesh' : gateway
}

/** Registers the gateway with the agent, and returns its service ID. */
export async function registerEnvoyGateway(
  kind: Kind,
  proxyId: string | undefined,
  flags: EnvoyGatewayFlags,
  client: AgentClient,
): Promise<string> {
  const { service: name = `${kind}-gateway`, bindAddress = [] } = flags
  const id = proxyId || name
  if (kind !== 'mesh' && flags.wanAddress !== undefined) throw new UserError('--wan-address is for --gateway mesh')
  const afterMs = parseDuration(flags.deregisterAfterCritical)
  if (afterMs === undefined) throw new UserError('--deregister-after-critical must be a duration, such as 6h')
  const lan = await addressOf(flags.address ?? '', '--address')
  if (lan.host === '') lan.host = (await doing('asking for the address of the node', client.json('GET', '/v1/agent/self'))).Member.Addr
  const wan = flags.wanAddress === undefined ? undefined : await addressOf(flags.wanAddress, '--wan-address')
  const binds = await Promise.all(bindAddress.map(bindOf))
  const definition = gatewayDefinition(kind, name, lan, wan && { ...wan, host: wan.host || lan.host })
  // The health check dials the gateway's bind address, which behind NAT differs from its advertised address.
  const own = binds.length === 1 && (kind === 'mesh' || kind === 'terminating') ? binds[0]![1] : undefined
  const tcp = own ? hostPort(isAnyAddress(own.address) ? '127.0.0.1' : own.address, own.port) : definition.check!.tcp!
  const check = { ...definition.check, tcp, deregisterCriticalServiceAfterMs: afterMs }
  const Proxy =
    binds.length > 0
      ? { Config: { envoy_gateway_no_default_bind: true, envoy_gateway_bind_addresses: Object.fromEntries(binds) } }
      : undefined
  const body = { ...(encode(ServiceDefinition, { ...definition, id, check }) as object), Proxy }
  await doing('registering the gateway', client.call('PUT', '/v1/agent/service/register', { body }))
  return id
}

async function bindOf(text: string): Promise<[name: string, place: { address: string; port: number }]> {
  const [, name, address] = /^([^=]+)=(.+)$/.exec(text) ?? []
  if (name === undefined) throw new UserError(`--bind-address ${text}: write NAME=HOST:PORT`)
  const { host, port } = await addressOf(address!, '--bind-address')
  return [name, { address: host || '0.0.0.0', port }]
}

/** Parses `HOST:PORT` or an address template. The host and the port may each be left out. */
async function addressOf(given: string, flag: string): Promise<HostPort> {
  const text = given.includes('{{') ? await filledIn(given, flag) : given
  const found = splitHostPort(text) ?? (/^[\w.-]*$/.test(text) ? { host: text, port: usualPort } : undefined)
  if (found === undefined || found.port < 1 || found.port > 65_535) throw new UserError(`${flag} ${given}: write HOST:PORT`)
  return found
}

async function filledIn(template: string, flag: string): Promise<string> {
  const { expandAddressTemplate } = await import('../../../../agent/config/address-template.ts')
  const { hostAddresses, readHostNetwork } = await import('../../../../lib/net/host-network.ts')
  const text = expandAddressTemplate(template, flag, () => hostAddresses(readHostNetwork()))
  if (/^(?::\d+)?$/.test(text)) throw new UserError(`${flag} ${template}: this host has no such address`)
  return text
}
