/** `isthmus gateway`: registers a gateway of any kind, runs it, and deregisters it on a normal exit. */
import { randomUUID } from 'node:crypto'
import { existsSync } from 'node:fs'
import { isIP } from 'node:net'
import { basename, join } from 'node:path'
import { InvalidArgumentError, Option, type Command } from 'commander'
import { hostPort, splitHostPort, type HostPort } from '../../../lib/net/address.ts'
import { parseNetwork } from '../../../lib/net/network.ts'
import { encode } from '../../../lib/shape.ts'
import { UserError } from '../../../lib/user-error.ts'
import type { CheckDefinition } from '../../../mesh/catalog/check.ts'
import { isEdgeKind } from '../../../mesh/snapshot/edge-listener.ts'
import { restartMetaKey } from '../../../mesh/catalog/gateway-restarts.ts'
import { isAnyAddress } from '../../../mesh/catalog/registration.ts'
import { ServiceDefinition } from '../../../mesh/catalog/service.ts'
import { cachedProxies } from '../../../proxy/control/cache.ts'
import { checkListenable, parseHostPort } from '../../address.ts'
import type { AgentClient } from '../../../api-client/client.ts'
import { agentCommand } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { withJoinFlag } from '../../service-flags.ts'
import { inheritsSockets, runProxy, withProxyFlags, type ProxyFlags } from '../../process/proxy-process.ts'
import { AgentRegistration } from '../../../registration/agent-registration.ts'
import { addressOf, chooseRegistration, isElsewhere, withGatewayFeatures } from '../../../registration/choose.ts'
import type { Registration } from '../../../registration/registration.ts'

export const gatewayKinds = ['mesh', 'ingress', 'api', 'terminating'] as const
const checkNames = { mesh: 'Mesh', ingress: 'Ingress', api: 'API', terminating: 'Terminating' } as const

interface GatewayFlags extends ProxyFlags {
  address?: HostPort
  wanAddress?: HostPort
  kind: (typeof gatewayKinds)[number]
  name?: string
  lanOnWan?: boolean
  service?: string
  node?: string
  dnsServer?: string[]
  proxyProtocolFrom?: string[]
  httpAddr?: string
  join?: string
}

export function registerGateway(program: Command, context: CliContext): void {
  const command = agentCommand<GatewayFlags>(program, 'gateway', 'Register and run a gateway', context, async ({ client, flags }) => {
    const { address, service, lanOnWan = false, proxyProtocolFrom } = flags
    const kind = `${flags.kind}-gateway` as const
    if (kind !== 'mesh-gateway' && (flags.wanAddress !== undefined || lanOnWan))
      throw new UserError('--wan-address and --lan-on-wan are for --kind mesh')
    if (isAnyAddress(flags.wanAddress?.host ?? ''))
      throw new UserError(`peers cannot dial ${flags.wanAddress!.host}: give --wan-address the public name or address of this gateway`)
    if (kind !== 'terminating-gateway' && flags.dnsServer !== undefined) throw new UserError('--dns-server is for --kind terminating')
    if (kind === 'terminating-gateway' && proxyProtocolFrom)
      throw new UserError('--proxy-protocol-from is for --kind mesh, ingress and api')
    if ((address === undefined) === (service === undefined)) throw new UserError('give either --address HOST:PORT or --service FILE')
    const registration =
      service === undefined
        ? await fromFlags(flags, client)
        : await chooseRegistration({ file: service, kind, inherits: inheritsSockets() }, { ...flags, address: undefined }, client, context)
    // Without a server, a host that returns cannot announce its gateway, so partners and cached snapshots must still list it.
    if (registration instanceof AgentRegistration) registration.staysRegistered = service !== undefined && isFileOfUp(service)
    await runProxy(flags, {
      name: `gateway ${registration.proxyId}${address ? ` on ${hostPort(address.host, address.port)}` : ''}`,
      registration,
      async begin(inherited) {
        // Check the port before registering. A second gateway with this name would replace the first one's registration, and remove it on
        // exit.
        if (address && !inherited.has('gateway lan')) await checkListenable(address, '--address')
      },
      tookOver() {
        if (kind === 'mesh-gateway') registration.addMeta?.({ [restartMetaKey]: randomUUID() })
      },
      async start(sockets, admin, logger) {
        // The data plane is imported only in this function, so that other commands start faster.
        const { proxyId, agent, report } = registration
        const { cacheDir, cachedPlan } = flags
        const onUnknown = () => registration.again()
        const options = { proxyId, agent, admin, cacheDir, cachedPlan, remembersCluster: true, sockets, logger, report, onUnknown }
        if (isEdgeKind(kind))
          return (await import('../../../proxy/edge-gateway.ts')).startEdgeGateway({ ...options, kind, proxyProtocolFrom })
        if (kind === 'terminating-gateway')
          return (await import('../../../proxy/terminating-gateway.ts')).startTerminatingGateway({
            ...options,
            dnsServers: flags.dnsServer,
          })
        return (await import('../../../proxy/mesh-gateway.ts')).startGateway({ ...options, lanOnWan, proxyProtocolFrom })
      },
    })
  })
  withProxyFlags(
    withJoinFlag(command)
      .addOption(
        new Option('--kind <kind>', 'mesh: between clusters; api, ingress: into the mesh; terminating: out of it')
          .choices(gatewayKinds)
          .default('mesh'),
      )
      .option(
        '--address <host:port>',
        'listen address within the cluster, or 0.0.0.0:PORT if the address of the host may change; for ingress and api, the port serves health checks',
        parseHostPort,
      )
      .option('--wan-address <host:port>', 'address for peers; default: --address', parseHostPort)
      .option('--name <name>', 'name and id of the service; default: KIND-gateway')
      .option('--service <file>', 'file that defines the gateway as a service, instead of --address')
      .option('--node <name>', 'run agentless under this node name; a gateway with a remote agent is always agentless')
      .option(
        '--dns-server <ip[:port]>',
        'terminating: DNS server for linked services; repeatable; default: the system resolver',
        addDnsServer,
      )
      .option(
        '--proxy-protocol-from <cidr>',
        'accept the PROXY protocol from load balancers in these networks; comma-separated or repeated',
        addNetworks,
      )
      .option('--lan-on-wan', 'serve internal and imported names on the WAN address too'),
  )
}

/** True for the gateway's file in a data directory of `isthmus up`. A new flag would turn the hot restart of an upgrade into a restart. */
function isFileOfUp(path: string): boolean {
  return basename(path) === 'gateway.json' && existsSync(join(path, '..', 'agent.d', '00-up.json'))
}

function addNetworks(text: string, before: string[] = []): string[] {
  const words = text.split(',').map(word => word.trim())
  const networks = words.map(word => (isIP(word) === 0 ? word : `${word}/${isIP(word) === 6 ? 128 : 32}`))
  if (!networks.every(parseNetwork)) throw new InvalidArgumentError('Write IP addresses or networks: 10.0.0.7 or 10.0.0.0/24,fd00::/64.')
  return [...before, ...networks]
}

function addDnsServer(text: string, before: string[] = []): string[] {
  const at = isIP(text) === 0 ? splitHostPort(text) : { host: text, port: 53 }
  if (at === undefined || isIP(at.host) === 0 || at.host.includes('%') || at.port < 1 || at.port > 65_535)
    throw new InvalidArgumentError('Write an IP address, with a port if that is not 53: 10.0.0.2, 10.0.0.2:5353 or [fd00::2]:5353.')
  return [...before, hostPort(at.host, at.port)]
}

export function gatewayDefinition(
  of: GatewayFlags['kind'],
  name: string,
  { host, port }: HostPort,
  wanAddress?: HostPort,
): ServiceDefinition {
  const kind = `${of}-gateway` as const
  const lan = { address: host, port }
  const isWildcard = isAnyAddress(host)
  // This check reports the gateway's health to the catalog. A gateway that disappeared without deregistering is removed after 6 hours.
  const check: CheckDefinition = {
    name: `${checkNames[of]} Gateway Listening`,
    tcp: hostPort(isWildcard ? '127.0.0.1' : host, port),
    intervalMs: 2000,
    timeoutMs: 1000,
    deregisterCriticalServiceAfterMs: 6 * 3_600_000,
  }
  const wan = wanAddress ? { address: wanAddress.host, port: wanAddress.port } : lan
  if (isWildcard) {
    // A service without an address advertises the current address of its node.
    const proxy = { mode: '', meshGateway: {}, expose: {}, config: { bind_address: host } }
    return { kind, id: name, name, port, proxy, ...(wanAddress && { taggedAddresses: { wan } }), check }
  }
  return {
    kind,
    id: name,
    name,
    ...lan,
    ...(kind === 'mesh-gateway' && { taggedAddresses: { lan, wan } }),
    check,
  }
}

async function fromFlags(flags: GatewayFlags, client: AgentClient): Promise<Registration> {
  const { kind, name = `${kind}-gateway`, address, wanAddress, cacheDir, node } = flags
  const definition = withGatewayFeatures(gatewayDefinition(kind, name, address!, wanAddress))
  if ((node ?? flags.join) !== undefined || isElsewhere(client)) {
    const { NodeRegistration } = await import('../../../registration/node-registration.ts')
    return new NodeRegistration({
      definition,
      server: client.endpoint,
      node,
      cacheDir,
      address: definition.address,
      addressOfAgent: () => addressOf(client),
    })
  }
  const isKept = cacheDir !== undefined && cachedProxies(cacheDir).some(each => each.proxyId === name)
  return new AgentRegistration({
    client,
    serviceId: name,
    proxyId: name,
    app: undefined,
    body: encode(ServiceDefinition, definition) as object,
    isKept,
  })
}
