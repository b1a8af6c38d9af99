/** `isthmus connect envoy`: starts an Envoy as a sidecar or a mesh gateway, or prints its bootstrap. The flags are Consul's. */
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Option, type Command } from 'commander'
import { encode } from '../lib/shape.ts'
import { ServiceDefinition } from '../mesh/service.ts'
import { parseHostPort, type HostPort } from './address.ts'
import { Child } from './child.ts'
import type { AgentClient } from './client.ts'
import { agentCommand, doing, say } from './command.ts'
import { CliError, type CliContext } from './context.ts'
import { gatewayDefinition } from './gateway.ts'
import { proxyIdOf } from './sidecar.ts'

interface EnvoyFlags {
  sidecarFor?: string
  proxyId?: string
  gateway?: string
  meshGateway?: boolean
  register?: boolean
  service?: string
  address?: HostPort
  wanAddress?: HostPort
  adminBind: HostPort
  adminAccessLogPath?: string
  grpcAddr?: string
  envoyBinary: string
  bootstrap?: boolean
  centralConfig: boolean
}

interface Registered {
  Kind?: string
  Service: string
  Proxy?: { DestinationServiceName?: string; Config?: Record<string, unknown> }
}

interface AgentSelf {
  Config: { Datacenter: string }
  xDS?: { Ports: { Plaintext: number } }
}

export function registerEnvoy(connect: Command, context: CliContext): void {
  agentCommand<EnvoyFlags>(connect, 'envoy', 'Run an Envoy as a sidecar or a mesh gateway', context, async ({ client, flags, args }) => {
    const text = JSON.stringify(await bootstrapFor(await chooseProxy(flags, client, context), flags, client, context), undefined, 2)
    if (flags.bootstrap) say(context, text)
    else await runEnvoy(text, [flags.envoyBinary, ...args], context)
  })
    .argument('[envoy-flags...]', 'after --: further flags of Envoy')
    .option('--sidecar-for <service-id>', 'id of a registered service')
    .option('--proxy-id <id>', 'id of the proxy')
    .addOption(new Option('--gateway <kind>', 'run a gateway').choices(['mesh']))
    .option('--mesh-gateway', 'the same as --gateway mesh')
    .option('--register', 'register the gateway first; it stays registered')
    .option('--service <name>', 'name of the gateway; default: mesh-gateway')
    .option('--address <host:port>', 'with --register: address on which the gateway listens', parseHostPort)
    .option('--wan-address <host:port>', 'with --register: address for peers; default: --address', parseHostPort)
    .addOption(
      new Option('--admin-bind <host:port>', "address of Envoy's admin server")
        .argParser(parseHostPort)
        .default({ host: '127.0.0.1', port: 19_000 }, '127.0.0.1:19000'),
    )
    .option('--admin-access-log-path <file>', 'where the admin server logs its requests')
    .option('--grpc-addr <host:port>', "the agent's ports.grpc; default: $CONSUL_GRPC_ADDR, or as the agent says")
    .option('--envoy-binary <file>', 'the program', 'envoy')
    .option('--bootstrap', 'print the bootstrap, with the token, instead of running Envoy')
    .option('--no-central-config', 'leave out the Config of proxy-defaults')
    .option('--envoy-version <version>', 'has no effect: all versions get the same')
    .option('--ignore-envoy-compatibility', 'has no effect')
    .option('--omit-deprecated-tags', 'has no effect: there are none')
}

async function chooseProxy(flags: EnvoyFlags, client: AgentClient, { env }: CliContext): Promise<string> {
  const {
    proxyId = env['CONNECT_PROXY_ID'],
    sidecarFor = env['CONNECT_SIDECAR_FOR'],
    service: name = 'mesh-gateway',
    address,
    wanAddress,
  } = flags
  if (flags.gateway === undefined && !flags.meshGateway) {
    if (flags.register) throw new CliError('--register is for --gateway mesh; register a service with isthmus services register')
    if (!proxyId && !sidecarFor) throw new CliError('give --sidecar-for SERVICE_ID, --proxy-id PROXY_ID or --gateway mesh')
    return proxyId || proxyIdOf(client, { for: sidecarFor! })
  }
  const id = proxyId || name
  if (!flags.register) return id
  if (address === undefined) throw new CliError('--register needs --address HOST:PORT')
  const body = encode(ServiceDefinition, { ...gatewayDefinition('mesh', name, address, wanAddress), id }) as object
  await doing('registering the gateway', client.call('PUT', '/v1/agent/service/register', { body }))
  return id
}

async function bootstrapFor(proxyId: string, flags: EnvoyFlags, client: AgentClient, { env }: CliContext): Promise<object> {
  const registered = await doing(
    `reading the proxy ${proxyId}`,
    client.json<Registered>('GET', `/v1/agent/service/${encodeURIComponent(proxyId)}`),
  )
  if (registered.Kind !== 'connect-proxy' && registered.Kind !== 'mesh-gateway')
    throw new CliError(`${proxyId} is no sidecar and no mesh gateway; an Envoy can be only these`)
  const defaults = flags.centralConfig ? await client.call('GET', '/v1/config/proxy-defaults/global', {}, [404]) : undefined
  const central = defaults?.status === 200 ? (client.parse(defaults.body) as { Config?: object }).Config : undefined
  // The token of a service may not read the agent.
  const self = await client.json<AgentSelf>('GET', '/v1/agent/self').catch(() => undefined)
  const [datacenter = ''] = self ? [self.Config.Datacenter] : await client.json<string[]>('GET', '/v1/catalog/datacenters')
  const placeOf = ({ host, port }: HostPort) => ({ address: host === 'localhost' ? '127.0.0.1' : host, port })
  const { bootstrapOf } = await import('../mesh/envoy/bootstrap.ts')
  return bootstrapOf({
    proxyId,
    service: registered.Proxy?.DestinationServiceName || registered.Service,
    datacenter,
    token: client.token ?? '',
    agent: placeOf(grpcAddress(flags.grpcAddr ?? env['CONSUL_GRPC_ADDR'], self, client)),
    admin: placeOf(flags.adminBind),
    adminLog: flags.adminAccessLogPath,
    config: { ...central, ...registered.Proxy?.Config },
    env,
  })
}

function grpcAddress(given: string | undefined, self: AgentSelf | undefined, client: AgentClient): HostPort {
  if (given && /^(?:https|unix):/.test(given))
    throw new CliError(`${given}: Envoys are served only at ports.grpc of the agent, over TCP and without TLS`)
  if (given) return parseHostPort(given.replace(/^http:\/\//, ''))
  const port = self === undefined ? 8502 : (self.xDS?.Ports.Plaintext ?? -1)
  if (port < 0) throw new CliError('the agent serves no Envoys: set ports { grpc = 8502 } in its configuration, and restart it')
  const { url } = client.endpoint
  return { host: url.startsWith('unix:') ? '127.0.0.1' : new URL(url).hostname.replace(/^\[|\]$/g, ''), port }
}

/** The bootstrap has the token, so it is in a file that only this user can read, and not among the arguments. */
async function runEnvoy(bootstrap: string, [program, ...more]: readonly string[], context: CliContext): Promise<void> {
  const folder = mkdtempSync(join(tmpdir(), 'isthmus-envoy-'))
  const file = join(folder, 'bootstrap.json')
  writeFileSync(file, bootstrap, { mode: 0o600 })
  const restartsHot = more.some(each => /^--(?:disable-hot-restart|restart-epoch|base-id|parent-shutdown-time-s)/.test(each))
  // By default, Envoy takes minutes to ask the callers of a replaced listener to connect again.
  const drains = more.some(each => each.startsWith('--drain-strategy')) ? [] : ['--drain-strategy', 'immediate']
  const envoy = new Child(
    [program!, '--config-path', file, ...(restartsHot ? [] : ['--disable-hot-restart']), ...drains, ...more],
    { shell: false, env: {}, stdin: 'ignore' },
    context,
  )
  envoy.guard()
  const passOn = (signal: NodeJS.Signals) => envoy.kill(signal)
  for (const signal of passedOn) process.on(signal, passOn)
  const { code, problem } = await envoy.exited
  for (const signal of passedOn) process.off(signal, passOn)
  rmSync(folder, { recursive: true, force: true })
  if (problem !== undefined)
    throw new CliError(code === 127 ? `${problem}; install Envoy, or name it by --envoy-binary` : `Envoy has ended: ${problem}`, code)
}

const passedOn = ['SIGTERM', 'SIGINT', 'SIGHUP', 'SIGUSR1'] as const
